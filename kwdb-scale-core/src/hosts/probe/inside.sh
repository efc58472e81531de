left() {
  for path do
    [ -e "$path" ] || [ -L "$path" ] || continue
    lefts=$((lefts + 1))
    [ "$lefts" -le 64 ] || return 0
    emit "Kleft $(stat -c '%a %U' "$path" 2>/dev/null) $path"
  done
}
temporary() {
  for work do
    [ -d "$work" ] && left "$work" "$work"/*.key "$work"/*.tar.gz "$work"/old/*.key
  done
}
mounted() { emit "P$dir${1#"${here%/}"}"; }
entries() (
  cd -P "$1" || exit 1
  [ "$PWD" = "$1" ] || emit "R$PWD"
  if [ -r /proc/self/mountinfo ]; then
    here=$PWD
    emit P
    mounts "$here" mounted
  fi
  if [ -f kwbase.advertise-addr ]; then
    if [ -r kwbase.advertise-addr ]; then emit "B$(line < kwbase.advertise-addr)"; else emit B; fi
  fi
  count=0
  for name in kwbase.start_mode CURRENT STORAGE_VERSION auxiliary logs tsdb raft .[!.]* ..?* *; do
    [ -e "$name" ] || [ -L "$name" ] || continue
    [ "$name" = lost+found ] && continue
    emit "N$name"
    count=$((count + 1))
    [ "$count" -le 20000 ] || { emit M; break; }
  done
)
nearest() {
  near=$1
  while [ ! -e "$near" ]; do
    case $near in */*) ;; *) near=.; break ;; esac
    near=${near%/*}
    [ -n "$near" ] || near=/
  done
}
may_write() {
  nearest "$1"
  [ -z "$2" ] || emit "Krights $(stat -L -c '%a %U %G' "$near" 2>/dev/null) $1"
  if [ ! -d "$near" ]; then emit "Kwrite no $1"; return 0; fi
  if [ -n "$2" ] && [ "$near" = "$1" ] && used "$near"; then
    if [ -w "$near" ] && [ -x "$near" ]; then emit "Kwrite yes $1"; else emit "Kwrite no $1"; fi
    return 0
  fi
  mine=${near%/}/.kwdb-scale-$$
  if (set -C; : > "$mine") 2>/dev/null; then rm -f "$mine"; emit "Kwrite yes $1"; else emit "Kwrite no $1"; fi
}
sum() {
  if command -v sha256sum >/dev/null 2>&1; then set -- "$(sha256sum < "$1" 2>/dev/null)"
  elif command -v openssl >/dev/null 2>&1; then set -- "$(bound openssl dgst -sha256 -r < "$1" 2>/dev/null)"
  else set -- ''; fi
  printf '%s' "${1%% *}"
}
mine=
trap '[ -z "$mine" ] || rm -f "$mine"; exit 1' HUP INT TERM
program=$1 certs=$2 cakey=$3 own_name=$4 stores=$5
shift 5
number=0
for dir do
  number=$((number + 1))
  [ "$number" -le "$stores" ] || break
  if [ -d "$dir" ]; then
    if [ -r "$dir" ] && [ -x "$dir" ]; then emit Sdir; entries "$dir"; else emit Sdenied; fi
    above=${dir%/*}/
    if [ ! -w "$above" ] || [ ! -x "$above" ]; then emit W; fi
  elif [ -e "$dir" ] || [ -L "$dir" ]; then
    emit Sother
  else
    nearest "$dir"
    if [ -d "$near" ] && [ -x "$near" ]; then emit Sabsent; else emit Sdenied; fi
  fi
  for path in "$dir".node-*; do
    if [ -e "$path" ] || [ -L "$path" ]; then emit "A$path"; fi
  done
done
version "$program"
[ "${unit_program:-$program}" = "$program" ] || (version "$unit_program" unit-version)
has_stat=
if stat -c %a / >/dev/null 2>&1; then has_stat=yes; fi
if [ -n "$certs" ]; then
  for file in ca.crt client.root.crt client.root.key; do
    if [ -f "$certs/$file" ] && [ -r "$certs/$file" ]; then emit "C+$file"; else emit "C-$file"; fi
  done
  # Like a file, a dangling link prevents the creation of the directory.
  if [ -L "$certs" ] && [ ! -e "$certs" ]; then emit 'Kcerts file'
  elif [ ! -e "$certs" ]; then
    nearest "$certs"
    if [ -d "$near" ] && [ -x "$near" ]; then emit 'Kcerts absent'; else emit 'Kcerts denied'; fi
  elif [ ! -d "$certs" ]; then emit 'Kcerts file'
  elif [ ! -r "$certs" ] || [ ! -x "$certs" ] || [ -z "$has_stat" ]; then emit 'Kcerts denied'
  else
    emit 'Kcerts there'
    count=0
    for file in "$certs"/*; do
      [ -f "$file" ] || continue
      count=$((count + 1))
      [ "$count" -le 64 ] || break
      emit "Kcert $(stat -L -c '%a %U %s' "$file") ${file##*/}"
      case $file in
      *.crt) [ -r "$file" ] && emit "Kpem $(head -c 16384 "$file" | tr -d '\000')" ;;
      */ca.key) [ -r "$file" ] && emit "Ksum $(sum "$file")" ;;
      esac
      case ${file##*/} in
      ca.crt|node.crt|client.root.crt) pair "$file" "${file%.crt}.key" ;;
      esac
    done
  fi
fi
if [ -n "$has_stat" ]; then
  lefts=0 beside=$certs
  if [ -L "$certs" ] && [ -d "$certs" ]; then beside=$(cd -P -- "$certs" && pwd -P); fi
  [ -z "$beside" ] || temporary "$beside".new-* "$beside".gone-*
  temporary "${TMPDIR:-/tmp}"/kwdb-scale-[0-9]*Z-*.??????
  emit 'Kleft-looked yes'
fi
if [ -n "$cakey" ]; then
  nearest "$cakey"
  if [ -s "$cakey" ] && mode=$(stat -L -c %a "$cakey" 2>/dev/null); then emit "Kcakey-mode $mode"; fi
  if [ -f "$cakey" ] && [ ! -s "$cakey" ]; then emit 'Kcakey absent'
  elif [ -f "$cakey" ] && [ -r "$cakey" ]; then emit "Kcakey there $(sum "$cakey")"
  elif [ "$near" != "$cakey" ] && [ -d "$near" ] && [ -x "$near" ]; then emit 'Kcakey absent'
  else emit 'Kcakey denied'; fi
fi
addresses "$own_name"
# KWDB names its cluster at each start, and at the head of each new log file.
for dir do
  [ -f "$dir/logs/kwbase.log" ] || continue
  id=$(head -c 1000000 "$dir/logs/kwbase.log" 2>/dev/null | sed -n 's/.*\[config\] clusterID: \([0-9a-f-]\{36\}\)$/\1/p' | tail -n 1)
  [ -z "$id" ] || emit "Klogged-cluster $id"
done
# Exports are in `extern` of a store, or in one of the directories that follow the stores in the arguments.
number=0
for dir do
  number=$((number + 1))
  [ "$number" -gt "$stores" ] || dir=$dir/extern
  nearest "$dir"
  if [ ! -d "$near" ]; then emit 'Kexports no'
  elif [ ! -x "$near" ]; then emit 'Kexports denied'
  elif [ "$near" != "$dir" ]; then emit 'Kexports no'
  elif [ ! -r "$dir" ]; then emit 'Kexports denied'
  elif used "$dir"; then emit 'Kexports yes'
  else emit 'Kexports no'; fi
done
for dir do
  nearest "$dir"
  table=$(bound df -Pk -- "$near" 2>/dev/null)
  emit "Kspace ${table##*
}"
done
unmounted /etc/fstab "$@"
# After an error, ext4 on a recent kernel shows emergency_ro instead of ro.
sed -n -E 's/^[^ ]* ([^ ]*) [^ ]* (ro[, ]|[^ ]*,emergency_ro).*/\1/p' /proc/self/mounts 2>/dev/null | while read -r point; do
  unescape "$point"
  emit "Kread-only $plain"
done
case $path in
*/bin/*) may_write "${path%/bin/*}" '' ;;
esac
number=0
for dir do
  number=$((number + 1))
  [ "$number" -le "$stores" ] && may_write "$dir" store
done
[ -z "$certs" ] || may_write "$certs" ''
if [ -r "/proc/$$/limits" ]; then
  while read -r a b c soft hard rest; do
    case "$a $b $c" in
    'Max open files') emit "Ksession-files $soft $hard" ;;
    'Max locked memory') emit "Ksession-memory $soft $hard" ;;
    esac
  done < "/proc/$$/limits"
fi
