set -f
umask 077
verb=$1 tag=$2 key=$3 ca=$4
shift 4
temp=${TMPDIR:-/tmp}
file() { printf 'F%s:' "$1" && dd bs=65536 count=1 2>/dev/null < "$2" && printf '\0'; }
work() {
  dir=$(mktemp -d "$temp/kwdb-scale-$tag.XXXXXX") || exit 1
  trap 'rm -rf -- "$dir"' EXIT
  trap 'exit 129' HUP
  trap 'exit 130' INT
  # A write after the connection is lost must not kill the script before it has cleaned up.
  trap 'exit 141' PIPE
  trap 'exit 143' TERM
}
case $verb in
  authority)
    [ ! -f "$ca" ] || file ca.crt "$ca" || exit 1
    if [ -f "$key" ] && [ -r "$key" ]; then emit +; else emit -; fi
    ! mode=$(stat -L -c %a -- "$key" 2>/dev/null) || emit "M$mode"
    pair "$ca" "$key"
    version "$1" ;;
  issue)
    program=$1 life=$2 user=$3
    shift 3
    work
    cp -- "$ca" "$dir/ca.crt" || exit 1
    run_kwbase "$program" cert create-node "--certs-dir=$dir" "--ca-key=$key" "--lifetime=$life" -- "$@" >&2 || exit 1
    run_kwbase "$program" cert create-client "--certs-dir=$dir" "--ca-key=$key" "--lifetime=$life" -- "$user" >&2 || exit 1
    for name in ca.crt node.crt node.key "client.$user.crt" "client.$user.key"; do
      file "$name" "$dir/$name" || exit 1
    done ;;
  archive)
    work
    cp -- "$key" "$dir/ca.key" && cp -- "$ca" "$dir/ca.crt" || exit 1
    cd -- "$dir" && chmod 600 ca.key && chmod 644 ca.crt || exit 1
    tar -czf "$1" ./ca.key ./ca.crt || exit 1
    printf A && base64 < "$1" && printf '\0' ;;
  left)
    set +f
    for path in "$temp/kwdb-scale-$tag."*; do
      if [ -e "$path" ] || [ -L "$path" ]; then emit "L$path"; fi
    done ;;
  clean)
    set +f
    for path in "$temp/kwdb-scale-$tag."*; do rm -rf -- "$path" || exit 1; done ;;
esac || exit 1
emit E
