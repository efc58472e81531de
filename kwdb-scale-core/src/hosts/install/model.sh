# Reads the installation of a member. The first argument selects what is read. Only the archive of an image is ever written.
readable() { [ -r "$1" ] || fail "$1 cannot be read; set sudo = true for the host"; }
# An expression of `find` that reports what only root can enter or read, and the other directories that are not public.
closed='( -uid 0 ( -type d ! -perm -001 ( -gid 0 -o ! -perm -010 ) -o -type f ! -perm -004 ( -gid 0 -o ! -perm -040 ) )
  -printf Kroot-only\040%p\0 -o -type d ! -perm -001 -printf Kprivate\040%p\0 )'
# Reports a path as closed if it is, or if a directory above it or above its target is.
# shellcheck disable=SC2086
report_closed() {
  file=$1
  set --
  for dir in "$file" "$(readlink -f -- "$file")"; do
    while [ "${dir#/}" != "$dir" ]; do set -- "$@" "$dir"; dir=${dir%/*}; done
  done
  [ $# -gt 0 ] || return 0
  for kind in $(find -H "$@" -maxdepth 0 $closed | tr '\0' '\n' | sed -n 's|^\(K[a-z-]*\) /.*|\1|p'); do emit "$kind $file"; done
}
text() { readable "$2"; report_closed "$2"; emit "$1$(stat -L -c %a -- "$2") $2"; tr -d '\000' <"$2"; printf '\0'; }
# Lists the directory of the programs. The arguments are an expression of `find`.
list_top() {
  find -H "$top" -mindepth 1 "$@" || fail "$top cannot be read; set sudo = true for the host"
  report_closed "$top"
  emit "Ktop $top"
  emit "Kreal-top $(readlink -f -- "$top")"
  grep -hs "^$top/" /etc/ld.so.conf.d/*.conf | while IFS= read -r path; do emit "N$path"; done
}
verb=$1
shift
case $verb in
service)
  show() { systemctl show -p "$1" -- "$unit" | sed -n "s/^$1=//p"; }
  unit=$1
  [ "$(show NeedDaemonReload)" != yes ] || fail "$unit was changed on disk; run systemctl daemon-reload"
  [ -n "$(show FragmentPath)" ] || fail "there is no unit $unit"
  text U "$(show FragmentPath)"
  # Drop-ins for all services belong to the system.
  for path in $(show DropInPaths); do case $path in */"$(show Id)".d/*) text U "$path" ;; esac; done
  # systemd 237 prints this property as EnvironmentFile.
  for path in $(systemctl show -p EnvironmentFiles -- "$unit" | sed -e 's/^EnvironmentFiles\{0,1\}=//' -e 's/ (ignore_errors=[a-z]*)$//'); do
    if [ -e "$path" ]; then text V "$path"; elif [ -d "${path%/*}" ] && [ ! -x "${path%/*}" ]; then readable "$path"; fi
  done
  scripts=${compose_file%/*}
  case "$(show WorkingDirectory) $(show ExecStart)" in
  *"$scripts"*docker[-\ ]compose*)
    text C "$compose_file"
    [ ! -e "$scripts/kaiwudb_env" ] || text W "$scripts/kaiwudb_env"
    for path in "$scripts"/.env "$scripts"/compose.y*ml "$scripts"/*compose.override.y*ml; do [ ! -e "$path" ] || emit "Kcompose-other $path"; done
    image=$(docker inspect --type container -f '{{.Image}}' kaiwudb-container) &&
      image=$(docker image inspect -f '{{.Id}} {{.Size}}' "$image") || fail "the image of kaiwudb-container is unknown"
    emit "Kimage $image"
    room
    ;;
  esac
  emit "Kmaps $(cat /proc/sys/vm/max_map_count)"
  user=$(show User) group=$(show Group)
  emit "Kuser $(id -un -- "${user:-0}")"
  emit "Kgroup $(getent group "${group:-$(id -g -- "${user:-0}")}" | cut -d: -f1)"
  emit "Khome $(getent passwd "${user:-0}" | cut -d: -f6)"
  ;;
files)
  # Then the user's home and the node's data directories.
  named=$1 home=$2 program=$1
  shift 2
  [ ! -L "$named" ] || { program=$(readlink -f -- "$named"); emit "L$named"; emit "$program"; }
  bin=${program%/*}
  top=${bin%/bin}
  # Directories with data or secrets, and files that are logs, keys, archives, dumps or copies.
  count=$#
  for path; do set -- "$@" -path "${path%/}" -o; done
  shift "$count"
  for name in log logs certs data 'kwbase-data*' 'backup*' extern .ssh '*.log' '*.log.*' '*.out' '*.key' '*.pk8' '*.pem' '*.p12' \
    '*.pfx' '*.jks' '*.crt' '*.tar' '*.tar.*' '*.tgz' '*.gz' '*.zip' '*.deb' '*.rpm' '*.sql' '*.csv' '*.bak' '*~' '*_history' \
    core 'core.[0-9]*' 'core-*' deploy.cfg; do
    set -- "$@" -iname "$name" -o
  done
  # shellcheck disable=SC2086
  set -- \( "$@" -type d -exec test -e {}/CURRENT -o -e {}/kwbase.start_mode \; \) -prune -o $closed -false -o \
    -type f -size -128 -exec grep -qIs -e '^-----BEGIN .*PRIVATE KEY' {} \; -o \
    -type f -name 'kw-*.sh' -o \
    -type f ! -readable -printf 'R%p\0' -o -type f -printf 'F%m %s %p\0' -o \( -type b -o -type c \) -printf 'B%p\0' -o \
    -type l -printf 'L%p\0' -exec readlink -mz {} \;
  case $top in
  /kaiwudb) in_image "$named" || list_top "$@" ;;
  '' | /usr | /usr/local | /opt | /srv | /root | "$home")
    # Other software shares this directory.
    for path in "$program" "$top"/lib/libkwdbts2.so "$top"/lib/libcommon.so; do
      [ ! -e "$path" ] || { report_closed "$path"; find "$path" "$@"; } || exit 1
    done
    ;;
  *) list_top "$@" ;;
  esac
  find /usr/bin /usr/local/bin /usr/lib /usr/lib64 -maxdepth 1 -type l \( -lname "$bin/*" -o -lname "$top/lib*" \
    -o -lname '/etc/kaiwudb/*' \) -printf 'S%p\0%l\0' 2>/dev/null
  [ ! -d /etc/kaiwudb ] || [ -x /etc/kaiwudb ] || readable /etc/kaiwudb/info
  for path in "$bin"/kw-*.sh /etc/kaiwudb/script/*.sh /etc/kaiwudb/info/* /etc/kaiwudb/info/.version; do
    [ ! -f "$path" ] || text T "$path"
  done
  ;;
sum)
  for path; do sum=$(sum "$path") || exit 1; emit "H$sum"; done
  ;;
fingerprint)
  found=$(fingerprint "$1") || fail "image $1 cannot be inspected"
  emit "I$found"
  ;;
save)
  # An archive of an id has no tags, so loading it moves none.
  if [ ! -e "$1" ]; then
    (umask 077 && docker save "$2" >"$1.$$") && mv -- "$1.$$" "$1" || { rm -f -- "$1.$$"; fail "image $2 cannot be saved to $1"; }
  fi
  ;;
size)
  size=$(stat -c %s -- "$1") || exit 1
  emit "Z$size"
  ;;
discard)
  rm -f -- "$1" "$1".[0-9]* || exit 1
  ;;
esac
emit E
