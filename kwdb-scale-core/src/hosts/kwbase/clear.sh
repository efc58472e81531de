names() (
  cd "$1" || exit 1
  for name in .[!.]* ..?* *; do
    [ "$name" = lost+found ] && continue
    if [ -e "$name" ] || [ -L "$name" ]; then printf '%s\n' "$name"; fi
  done
)
look() {
  [ -e "$1" ] || [ -L "$1" ] || return 0
  case $1 in *"
"*) fail "$1 has a line break in its name; clear it by hand" ;; esac
  [ ! -L "$1" ] || fail "$1 is a link; clear it by hand"
  [ -d "$1" ] || fail "$1 is no directory; clear it by hand"
  real=$(cd -P -- "$1" && pwd -P && printf x) || fail "$1 cannot be entered"
  [ "$real" = "$1
x" ] || fail "$1 leads to another place; name the place itself"
  [ -r /proc/self/mountinfo ] || fail "what is mounted below $1 cannot be seen (/proc/self/mountinfo)"
  top=$1 aside=$2
  mounts "$1" mounted
  if [ -n "$2" ]; then movable "$1" "$2"; fi
  [ -n "$(names "$1")" ] || return 0
  sum=$(names "$1" | sort | sha256sum) || fail "what $1 holds cannot be compared (sha256sum)"
  [ "${sum%% *}" = "$3" ] || fail "$1 does not hold what the consent was given for; make another plan"
}
mounted() {
  [ "$1" = "$top" ] || fail "something is mounted at $1; unmount it first"
  [ -z "$aside" ] || immovable "$1"
}
immovable() {
  fail "$1 is a mount point and cannot be moved; clear it by hand, or have it deleted"
}
movable() {
  if [ -e "$2" ] || [ -L "$2" ]; then fail "$2 is there already; move it away"; fi
  here=$(stat -c %d -- "$1") && above=$(stat -c %d -- "${1%/*}/") || fail "$1 cannot be looked at"
  [ "$here" = "$above" ] || immovable "$1"
}
clear_one() {
  if [ -n "$2" ]; then
    if [ -d "$1" ]; then
      mv -- "$1" "$2" || fail "$1 cannot be moved to $2"
    fi
    # The start expects the directory, so create an empty one with the same owner and mode.
    if [ ! -e "$1" ] && [ -d "$2" ]; then
      mkdir -- "$1" && chmod "$(stat -c %a -- "$2")" "$1" && chown "$(stat -c %u:%g -- "$2")" "$1" ||
        fail "$1 was moved to $2, and cannot be made anew"
    fi
    say "C$1 was moved to $2"
  elif [ -d "$1" ]; then
    # The consent does not list lost+found. -delete cannot be combined with -prune, so directories are removed afterwards.
    (
      cd "$1" &&
        find . -xdev -path ./lost+found -prune -o ! -type d -exec rm -f -- {} + &&
        find . -mindepth 1 -maxdepth 1 ! -name lost+found -exec sh -c 'find "$@" -xdev -type d -delete' sh {} +
    ) || fail "$1 cannot be cleared in full"
    say "Cwhat was in $1 is deleted"
  fi
}
# Syncs only the file system of the directory if sync supports that, because the disk of another node may have
# much to write.
flush() {
  [ ! -d "$1" ] || sync -f -- "$1" 2>/dev/null || sync
}
each() {
  what=$1
  shift
  while [ $# -ge 3 ]; do
    "$what" "$1" "$2" "$3"
    shift 3
  done
}
each look "$@"
each clear_one "$@"
each flush "$@"
say E
