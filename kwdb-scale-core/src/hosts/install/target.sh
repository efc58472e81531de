# Changes a new host, as root. Arguments: the action, the unit, the node's user and group, and those of the action.
#
# Each change is written to the record before it is made. So a repeated action knows its own files, and `remove` touches no others. The
# first start of the unit deletes the record.
PATH=$PATH:/usr/sbin:/sbin
umask 022
verb=$1 unit=$2 user=$3 group=$4
shift 4
record=/var/lib/kwdb-scale-install.${unit%.service}
part=.kwdb-scale-part
fail() { printf '%s\n' "$1" >&2; exit 1; }
exists() { [ -e "$1" ] || [ -L "$1" ]; }
ours() { grep -qxFs -e "$1" "$record"; }
note() { ours "$1" || printf '%s\n' "$1" >>"$record" || exit 1; }
foreign() { exists "$1" && ! ours "path $1"; }
claim() { ! foreign "$1" || fail "$1 exists, and is not overwritten; move it away"; note "path $1"; }
empty() { ! find -H "$1" -mindepth 1 -maxdepth 1 ! -name lost+found | grep -q .; }
# Gives a finished file its mode and its name. The node's user reads a private file through its group.
place() {
  case $2 in *[0-3]) chgrp -- "$group" "$1$part" ;; esac && chmod "$2" "$1$part" && sync -- "$1$part" && mv -nT -- "$1$part" "$1" || exit 1
  [ ! -e "$1$part" ] || fail "$1 exists, and is not overwritten; move it away"
}
# The script of a run that was killed may still be ending.
lock() { exec 9>>"$record" && flock -w 20 9 || fail "an earlier installation still runs"; }

case $verb in
look)
  ! getent passwd "$user" >/dev/null || ours "user $user" || emit U
  while IFS= read -r path; do
    foreign "$path" || continue
    if [ ! -d "$path" ]; then emit "F$path"; continue; fi
    emit "D$path"
    find -H "$path" -maxdepth 0 \( ! -uid 0 -o -perm -002 -o -perm -020 -gid "$(getent group "$group" | cut -d: -f3 | grep . || echo 0)" \) \
      -printf 'W%p\0'
  done
  ;;
account)
  home=$1
  lock
  if [ -n "$home" ]; then
    getent group "$group" >/dev/null || { note "group $group" && groupadd --system -- "$group"; } || exit 1
    getent passwd "$user" >/dev/null ||
      { note "user $user" && useradd --system -l -M -d "$home" -g "$group" -s "$(command -v nologin || echo /bin/false)" -- "$user"; } || exit 1
  fi
  while read -r kind path; do
    if [ "$kind" = file ]; then
      ! foreign "$path" || claim "$path"
    elif ! foreign "$path"; then
      claim "$path" && mkdir -p -- "$path" || exit 1
      [ "$kind" = root ] || chown -- "$user:$group" "$path" || exit 1
    elif [ "$kind" = data ] && empty "$path" && [ "$(stat -L -c %U -- "$path")" != "$user" ]; then
      note "owner $(stat -L -c %u:%g -- "$path") $path" && chown -- "$user:$group" "$path" || exit 1
    fi
  done
  ;;
begin)
  lock
  for path; do
    claim "$path"
    if exists "$path"; then emit "C$path"; else (umask 077 && : >>"$path$part") || exit 1; fi
  done
  ;;
chunk)
  base64 -d | dd of="$1$part" iflag=fullblock bs="$2" seek="$3" conv=nocreat,notrunc status=none || exit 1
  ;;
finish)
  lock
  while read -r mode bytes sum path; do
    truncate -c -s "$bytes" -- "$path$part" || exit 1
    [ "$(sha256sum <"$path$part")" = "$sum  -" ] || fail "the copy of $path has another checksum than the original"
    place "$path" "$mode"
  done
  ;;
link)
  lock
  while IFS= read -r path && IFS= read -r target; do
    claim "$path"
    [ -L "$path" ] || ln -sT -- "$target" "$path" || exit 1
  done
  ;;
write)
  lock
  claim "$1"
  (umask 077 && cat >"$1$part") && [ "$(wc -c <"$1$part")" -eq "$3" ] && rm -f -- "$1" || fail "$1 cannot be written"
  place "$1" "$2"
  ;;
try)
  lock
  ldconfig || exit 1
  if ! said=$(cd / && timeout 20 runuser -u "$user" -g "$group" -- "$1" version 2>&1); then
    missing=$(runuser -u "$user" -- ldd "$1" 2>/dev/null | sed -n 's/^[[:space:]]*\(.*\) => not found$/\1/p' | sort -u | paste -sd ' ')
    [ -z "$missing" ] || fail "$1 needs libraries that the host lacks: $missing; install their packages"
    fail "$1 version fails as user $user: $said"
  fi
  old=$(cat /proc/sys/vm/max_map_count)
  # A container may not set it. The host's limits are checked afterwards.
  [ "$old" -ge "$2" ] || { note "maps $old" && { echo "$2" >/proc/sys/vm/max_map_count; } 2>/dev/null; }
  ;;
reload)
  systemctl daemon-reload && sync -f -- "$record" || exit 1
  ;;
remove)
  [ -e "$record" ] || { emit E; exit 0; }
  lock
  ! systemctl is-active --quiet -- "$unit" || fail "$unit was started by someone else, so nothing is removed"
  # Installed certificates and the files of a store are not in the record. The directories that hold them stay.
  tac "$record" | while read -r kind path; do
    case $kind in
    path)
      rm -f -- "$path$part"
      if [ -d "$path" ] && [ ! -L "$path" ]; then rmdir -- "$path" 2>/dev/null || emit "S$path"; else rm -f -- "$path" || exit 1; fi
      ;;
    owner) chown -- "${path%% *}" "${path#* }" || exit 1 ;;
    user) ! getent passwd "$path" >/dev/null || userdel -- "$path" || exit 1 ;;
    group) ! getent group "$path" >/dev/null || groupdel -- "$path" || exit 1 ;;
    maps) { echo "$path" >/proc/sys/vm/max_map_count; } 2>/dev/null || true ;;
    esac
  done || exit 1
  ldconfig && systemctl daemon-reload && rm -f -- "$record" || exit 1
  ;;
esac
emit E
