set -f
umask 077
verb=$1 dir=$2 tag=$3
shift 3
case $dir in */*) ;; *) dir=./$dir ;; esac
if [ -L "$dir" ] && [ -d "$dir" ]; then dir=$(cd -P -- "$dir" && pwd -P) || exit 1; fi
new=$dir.new-$tag old=$dir.old-$tag gone=$dir.gone-$tag
set5="ca.crt node.crt node.key client.root.crt client.root.key"
fail() { printf '%s\n' "$1" >&2; exit 1; }
pairs() { for stem in node client.root; do emit "Q$stem"; pair "$1/$stem.crt" "$1/$stem.key"; done; }
file() { printf 'F%s:' "$1" && dd bs=65536 count=1 2>/dev/null < "$2" && printf '\0'; }
mode() { set -- $(ls -ldn -- "$1" 2>/dev/null); printf '%s' "$1"; }
owner() { set -- $(ls -ldn -- "$1" 2>/dev/null); printf '%s' "$3:$4"; }
finish() {
  if [ -d "$new/old" ]; then
    if [ -d "$old" ]; then rm -rf -- "$new/old"; else mv -- "$new/old" "$old"; fi || fail "$old cannot be made"
  fi
  if [ ! -d "$dir" ]; then
    mkdir -m 700 -- "$dir" || fail "$dir cannot be made"
    read -r want < "$new/commit"
    [ -z "$want" ] || chown "$want" "$dir" || fail "$dir cannot be given to $want"
  fi
  [ ! -e "$new/drop" ] || rm -f -- "$dir/ca.key" || fail "$dir/ca.key cannot be removed"
  for name in $set5 ca.key; do
    [ ! -e "$new/$name" ] || mv -f -- "$new/$name" "$dir/$name" || fail "$dir/$name cannot be replaced"
  done
  rm -rf -- "$new" || fail "$new cannot be removed"
}
# Syncs only the file systems of these paths if sync supports that, because the disk of a node may have much
# to write.
flush() { sync -f -- "$@" 2>/dev/null || sync; }
space() { readlink /proc/self/ns/pid 2>/dev/null; }
alone() {
  tries=60
  while read -r pid where 2>/dev/null < "$new/pid"; do
    if [ "$where" = "$(space)" ]; then
      [ "$pid" != "$$" ] && tr '\0' ' ' 2>/dev/null < "/proc/$pid/cmdline" | grep -qF -- "$tag" || break
    else
      # The earlier run is in another pid namespace, and cannot be seen. Assume that it runs for up to a
      # minute.
      [ -n "$(find "$new/pid" -mmin -1 2>/dev/null)" ] || break
    fi
    [ "$tries" -gt 0 ] || fail "an earlier run (process $pid) still works in $new; try again when it has ended"
    tries=$((tries - 1))
    sleep 1
  done
}
recover() {
  alone
  if [ -e "$new/commit" ]; then finish; elif [ -e "$new" ]; then rm -rf -- "$new"; fi || fail "$new is in the way"
  rm -rf -- "$gone" || fail "$gone cannot be removed"
}
# Succeeds if the operation created a directory: it is `$made` or below it.
ours() { case $1 in "$made"|"$made"/*) [ -n "$made" ] ;; *) false ;; esac; }
case $verb in
  look)
    made=$1 path=$dir missing=
    while ours "$path" && [ ! -d "$path" ]; do path=${path%/*}; done
    if ours "$path" && inside=$(ls -A -- "$path" 2>/dev/null) && [ -z "$inside" ]; then emit "L$path"; fi
    path=$dir
    while [ -n "$path" ] && [ ! -e "$path" ] && [ ! -L "$path" ]; do missing=$path path=${path%/*}; done
    [ -z "$missing" ] || emit "M$missing"
    if [ -e "$new/commit" ]; then emit Jhalf; elif [ -e "$old" ]; then emit Jinstalled; else emit Juntouched; fi
    for path in "$new" "$gone"; do [ ! -e "$path" ] || emit "L$path"; done
    if [ -d "$dir" ] && ! [ -x "$dir" ]; then emit D; fi
    for name in $set5 ca.key; do
      [ ! -f "$dir/$name" ] || emit "P$(mode "$dir/$name") $name"
    done
    for name in ca.crt node.crt client.root.crt; do
      [ ! -f "$dir/$name" ] || file "$name" "$dir/$name" || exit 1
    done
    pairs "$dir" ;;
  stage)
    how=$1 want=$2 keep=$3 program=$4 life=$5 archive=$6
    shift 6
    recover
    parent=${dir%/*}
    [ -d "$parent/" ] || (umask 022 && mkdir -p -- "$parent") || fail "$parent cannot be made"
    [ -n "$want" ] || [ ! -d "$dir" ] || want=$(owner "$dir")
    mkdir -m 700 -- "$new" || fail "$new cannot be made"
    trap 'rm -rf -- "$new"' EXIT
    trap 'exit 129' HUP
    trap 'exit 130' INT
    trap 'exit 141' PIPE
    trap 'exit 143' TERM
    echo "$$ $(space)" > "$new/pid" || exit 1
    if [ "$how" = issue ]; then
      out=
      while IFS= read -r line; do
        case $line in
          "file ca.crt"|"file node.crt"|"file node.key"|"file client.root.crt"|"file client.root.key") out=$new/${line#file } ;;
          *) [ -n "$out" ] && printf '%s\n' "$line" >> "$out" || fail "a file cannot be written to $new" ;;
        esac
      done
    else
      cat > "$new/$archive" && (cd -- "$new" && tar -xzmf "$archive" && rm -f -- "$archive") ||
        fail "the archive cannot be extracted to $new"
      run_kwbase "$program" cert create-node "--certs-dir=$new" "--ca-key=$new/ca.key" "--lifetime=$life" -- "$@" >&2 || exit 1
      run_kwbase "$program" cert create-client "--certs-dir=$new" "--ca-key=$new/ca.key" "--lifetime=$life" -- root >&2 || exit 1
      [ "$keep" = yes ] || rm -f -- "$new/ca.key" || fail "$new/ca.key cannot be removed"
    fi
    for name in $set5 ca.key; do
      [ -e "$new/$name" ] || continue
      case $name in *.key) chmod 600 -- "$new/$name" ;; *) chmod 644 -- "$new/$name" ;; esac || exit 1
      [ -z "$want" ] || chown "$want" "$new/$name" ||
        fail "$new/$name cannot be given to $want: reach the host as root or as that user, or name another owner"
    done
    printf '%s\n' "$want" > "$new/owner" || exit 1
    for name in ca.crt node.crt client.root.crt; do file "$name" "$new/$name" || exit 1; done
    pairs "$new"
    rm -f -- "$new/pid"
    trap - EXIT ;;
  commit)
    drop=$1 fresh=$2
    [ -e "$new/owner" ] || fail "nothing is staged in $new"
    echo "$$ $(space)" > "$new/pid" || exit 1
    for name in $set5 ca.key; do
      [ "$fresh" = no ] && [ -e "$dir/$name" ] || continue
      [ "$name" != ca.key ] || [ -e "$new/$name" ] || [ "$drop" = yes ] || continue
      [ -d "$new/old" ] || mkdir -m 700 -- "$new/old" || exit 1
      cp -p -- "$dir/$name" "$new/old/$name" || fail "a copy of $dir/$name cannot be made"
    done
    [ "$drop" != yes ] || : > "$new/drop" || exit 1
    flush "$new"
    mv -- "$new/owner" "$new/commit" || exit 1
    finish
    flush "$dir" "${dir%/*}/" ;;
  restore)
    fresh=$1 keep=$2 made=$3
    alone
    # Do not finish the commit first: whatever made it fail would then prevent the restore too.
    if [ -e "$new/commit" ] && [ -d "$new/old" ] && [ ! -d "$old" ]; then mv -- "$new/old" "$old" || fail "$old cannot be made"; fi
    rm -f -- "$new/commit" && rm -rf -- "$new" "$gone" || fail "$new or $gone cannot be removed"
    if [ -d "$old" ]; then
      for name in $set5 ca.key; do
        if [ -e "$old/$name" ]; then
          cp -p -- "$old/$name" "$dir/.$name.$tag" && mv -f -- "$dir/.$name.$tag" "$dir/$name" ||
            fail "$dir/$name cannot be put back from $old"
        elif [ "$name" != ca.key ] || [ "$keep" = yes ]; then
          rm -f -- "$dir/$name" || fail "$dir/$name cannot be removed"
        fi
      done
      mv -- "$old" "$gone" && rm -rf -- "$gone" || fail "$old cannot be removed"
    elif [ "$fresh" = yes ] && [ -d "$dir" ]; then
      for name in $set5; do rm -f -- "$dir/$name" || fail "$dir/$name cannot be removed"; done
      [ "$keep" != yes ] || rm -f -- "$dir/ca.key" || fail "$dir/ca.key cannot be removed"
    fi
    # Remove the directories that the operation created, unless other files were put there.
    path=$dir
    while ours "$path"; do
      [ ! -d "$path" ] || rmdir -- "$path" 2>/dev/null || break
      path=${path%/*}
    done ;;
  clean) recover ;;
  put)
    [ -d "$dir" ] || fail "$dir is no directory"
    cat > "$dir/.$1.$tag" && [ "$(wc -c < "$dir/.$1.$tag")" -eq "$2" ] && mv -f -- "$dir/.$1.$tag" "$dir/$1" || { rm -f -- "$dir/.$1.$tag"; fail "$dir/$1 cannot be written"; } ;;
  remove)
    rm -f -- "$dir/.$1.$tag" || fail "$dir/.$1.$tag cannot be removed"
    [ "$2" = half ] || rm -f -- "$dir/$1" || fail "$dir/$1 cannot be removed" ;;
esac || exit 1
emit E
