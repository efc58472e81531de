# Sets drop to a prefix that runs the program $1 as its owner, who could otherwise make root run anything. Stays
# root if setpriv is missing, or if the owner cannot reach the file, as below /root.
drop_to_owner_of() {
  drop=
  if [ ! -O "$1" ] && [ "$(id -u)" = 0 ]; then
    drop=$(stat -L -c 'setpriv --reuid=%u --regid=%g --clear-groups' -- "$1" 2>/dev/null)
    $drop test -e "$1" 2>/dev/null || drop=
  fi
}
