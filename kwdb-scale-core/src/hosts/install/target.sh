# Changes a new host, as root. Arguments: the action, the unit, the node's user and group, and those of the action.
#
# Each change is written to the record before it is made. So a repeated action knows its own files, and `remove` touches no others. The
# first start of the unit deletes the record.
umask 022
verb=$1 unit=$2 user=$3 group=$4
shift 4
record=/var/lib/kwdb-scale-install.${unit%.service}
part=.kwdb-scale-part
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
# Succeeds if a user other than root can change a file.
is_open() {
  find -H "$1" -maxdepth 0 \( ! -uid 0 -o -perm -002 -o -perm -020 -gid "$(getent group "$group" | cut -d: -f3 | grep . || echo 0)" \) | grep -q .
}
# Runs a command as the node's user. A user or a group that does not exist yet owns nothing.
as_node() {
  timeout 20 chroot --userspec="$(id -u -- "$user" 2>/dev/null || echo 65533):$(getent group "$group" | cut -d: -f3 | grep . || echo 65533)" \
    / "$@" </dev/null
}
# Reports the topmost directory above a path that the node's user cannot enter, and fails if there is one.
reachable() {
  closed=
  for dir in "$1" "$(readlink -m -- "$1")"; do
    while dir=${dir%/*} && [ -n "$dir" ]; do [ ! -d "$dir" ] || as_node test -x "$dir" || closed=$dir; done
    [ -z "$closed" ] || { emit "Kclosed $closed"; return 1; }
  done
}
# Succeeds if the node's user can use a directory. Arguments: its kind and its path.
usable() {
  if [ "$1" = certs ]; then
    as_node sh -c 'cd "$1" && ls >/dev/null && for file in *.crt node.key client.node.key; do [ ! -e "$file" ] || : <"$file"; done' sh "$2"
  else
    as_node sh -c 'cd "$1" && ls >/dev/null && file=$(mktemp .kwdb-scale-XXXXXX) && rm "$file"' sh "$2"
  fi 2>/dev/null
}
has_image() { image_id "$1" >/dev/null 2>&1; }
image_ids() { docker images -aq --no-trunc </dev/null | sort -u; }
# Prints the id of an image that has this fingerprint, and fails if there is none.
find_image() { fingerprints $(image_ids) | sed -n "s/^$1 //p" | head -n 1 | grep .; }

case $verb in
tools)
  for name in sysctl docker docker-compose; do
    for dir in /usr/sbin /sbin /usr/bin /bin /usr/local/sbin /usr/local/bin; do
      [ -f "$dir/$name" ] && [ -x "$dir/$name" ] && ! is_open "$dir/$name" && ! is_open "$dir" || continue
      emit "T$name=$dir/$name"
      [ "$name $1" != 'docker container' ] || ! "$dir/$name" compose version >/dev/null 2>&1 || emit "Tdocker compose=$dir/$name"
      break
    done
  done
  for path in /usr/lib*/docker/cli-plugins/docker-compose /usr/local/lib*/docker/cli-plugins/docker-compose; do
    [ ! -x "$path" ] || is_open "$path" || emit "Tcompose plugin=$path"
  done
  ;;
look)
  ! getent passwd "$user" >/dev/null || ours "user $user" || emit U
  while IFS= read -r path; do
    foreign "$path" || continue
    [ ! -d "$path" ] || emit "D$path"
    if [ -L "$path" ]; then emit "F$path" && emit "=link $(readlink -- "$path")"
    elif [ -f "$path" ]; then emit "F$path" && emit "=$(sum "$path")"
    elif [ ! -d "$path" ]; then emit "F$path" && emit '='; fi
    { [ -L "$path" ] && [ ! -d "$path" ]; } || ! is_open "$path" || emit "W$path"
  done
  ;;
access)
  # Tests what the node's user needs. Each line has a kind and a path. In a plan, directories may be missing, an empty one will be
  # given to that user, and a store with data is refused or cleared.
  when=$1
  [ -n "$group" ] || group=$(systemctl show -p Group -- "$unit" | sed -n 's/^Group=//p' | grep . || id -g -- "$user")
  getent passwd "$user" >/dev/null || emit 'Kno-user'
  # Otherwise every test below would fail, and blame a directory.
  said=$(timeout 20 chroot --userspec=0:0 / true 2>&1 </dev/null) || { emit "Kno-chroot $(printf '%s' "$said" | line)"; emit E; exit 0; }
  while read -r kind path; do
    if [ "$kind" = program ] && in_image "$path"; then
      [ "$(image_id "$(image_tag)" 2>/dev/null)" = "$(sed -n 's/^runs //p' "$record")" ] || emit "Kother-image $(image_tag)"
      continue
    fi
    reachable "$path" || continue
    if [ "$kind" = program ]; then
      [ -e /usr/share/zoneinfo/America/New_York ] || emit 'Kno-zones'
      [ "$when" = plan ] || as_node "$path" version >/dev/null 2>&1 || emit "Kprogram $path"
    elif [ ! -d "$path" ]; then
      [ "$when" = plan ] || emit "Kabsent $path"
    elif [ "$kind" != certs ] && [ ! -w "$path" ]; then
      emit "Kread-only $path"
    elif [ "$when" != plan ] || { [ "$kind" != store ] && ! empty "$path"; }; then
      usable "$kind" "$path" || emit "Kunusable $path"
    fi
  done
  ;;
engine)
  # Arguments: the fingerprint and the tag of the image.
  said=$(timeout 20 docker version 2>&1 >/dev/null) || { emit "Kengine-down $(printf '%s' "$said" | line)"; emit E; exit 0; }
  ! find_image "$1" >/dev/null || emit I
  ! tagged=$(fingerprint "$2") || [ "$tagged" = "$1" ] || emit "Kother-image $2"
  ! docker inspect --type container kaiwudb-container >/dev/null 2>&1 || emit 'Kcontainer'
  case $(systemctl is-enabled docker.service docker.socket 2>/dev/null) in *enabled*) ;; *disabled*) emit 'Kengine-disabled' ;; esac
  emit "Kcores $(timeout 20 docker info -f '{{.NCPU}}' 2>/dev/null || nproc)"
  [ -f /etc/localtime ] || emit 'Kno-localtime'
  room
  ;;
account)
  home=$1
  lock
  getent group "$group" >/dev/null || { note "group $group" && groupadd --system -- "$group"; } || exit 1
  if [ -n "$home" ]; then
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
sum)
  while read -r bytes path; do
    truncate -c -s "$bytes" -- "$path$part" || exit 1
    sync -- "$path$part" &
    sum=$(sum "$path$part") || exit 1
    emit "H$sum"
  done
  wait
  ;;
finish)
  lock
  while read -r mode path; do place "$path" "$mode"; done
  ;;
has-image)
  ! find_image "$1" >/dev/null || emit I
  ;;
load)
  # Arguments: the fingerprint of the image, and the path and the size of its archive. Docker verifies the checksum of each layer.
  lock
  before=$(image_ids)
  ! find_image "$1" >/dev/null || { emit E; exit 0; }
  note "loading $1"
  truncate -c -s "$3" -- "$2$part" && said=$(docker load -q -i "$2$part") || exit 1
  loaded=$(image_id "${said##* }") || exit 1
  case $before in *"$loaded"*) ;; *) note "image $loaded" ;; esac
  [ "$(fingerprint "$loaded")" = "$1" ] || fail "the image that Docker has loaded, $loaded, differs from the model's"
  ;;
discard)
  ! ours "path $1" || rm -f -- "$1$part" || exit 1
  ;;
tag)
  lock
  image=$(find_image "$1") || fail "the model's image was removed since the plan was made; undo the operation, and plan again"
  if ! tagged=$(fingerprint "$2"); then
    note "tag $image $2" && docker tag "$image" "$2" || exit 1
  elif [ "$tagged" != "$1" ]; then
    fail "$2 names another image than the model runs, and is not moved; remove that tag"
  fi
  note "runs $(image_id "$2")"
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
  if in_image "$1"; then
    said=$(time_limit='timeout 60' && run_kwbase "$1" version 2>&1) || fail "$1 version fails in image $(image_tag): $said"
  elif ! said=$(ldconfig 2>&1 && as_node "$1" version 2>&1); then
    missing=$(as_node ldd "$1" 2>/dev/null | sed -n 's/^[[:space:]]*\(.*\) => not found$/\1/p' | sort -u | paste -sd ' ')
    [ -z "$missing" ] || fail "$1 needs libraries that the host lacks: $missing; install their packages"
    fail "$1 version fails as user $user: $said"
  fi
  ;;
reload)
  systemctl daemon-reload || exit 1
  # An old sync lacks -f.
  sync -f -- "$record" 2>/dev/null || sync
  ;;
remove)
  [ -e "$record" ] || { emit E; exit 0; }
  lock
  ! systemctl is-active --quiet -- "$unit" || fail "$unit was started by someone else, so nothing is removed"
  ! grep -q -e '^loading ' -e '^image ' -e '^tag ' "$record" || docker version >/dev/null || fail "start Docker, so that its image can be removed"
  # A load that was interrupted has not recorded the id.
  if loading=$(sed -n 's/^loading //p' "$record" | grep .) && ! grep -q '^image ' "$record" && loaded=$(find_image "$loading"); then
    sed -i "s/^loading .*/image $loaded/" "$record" || exit 1
  fi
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
    tag)
      # Docker deletes an image with its last tag.
      image=${path%% *} tag=${path#* }
      [ "$(image_id "$tag" 2>/dev/null)" = "$image" ] || continue
      { ours "image $image" || [ "$(docker image inspect -f '{{len .RepoTags}}' "$image")" -gt 1 ]; } &&
        docker rmi "$tag" >/dev/null 2>&1 </dev/null || emit "Simage $tag"
      ;;
    image)
      ! has_image "$path" || { [ "$(docker image inspect -f '{{len .RepoTags}}' "$path")" = 0 ] && docker rmi "$path" >/dev/null 2>&1 </dev/null; } ||
        emit "Simage $path"
      ;;
    # Only older versions record this.
    maps) { echo "$path" >/proc/sys/vm/max_map_count; } 2>/dev/null || true ;;
    esac
  done || exit 1
  ldconfig && systemctl daemon-reload && rm -f -- "$record" || exit 1
  ;;
esac
emit E
