# Arguments 1 to 3: the kind of owner (systemd, container or pid); the name of the unit or container, or for
# pid the store; the container engine, or for pid the argument of `holders`.
kind=$1 name=$2 engine=$3
shift 3
root= stores=
[ "$(id -u)" = 0 ] || [ "${may_root:-ask}" != ask ] || root='sudo -n'

# Prints one line of the reply. Line breaks in the text become spaces.
say() { printf 'kwdb-scale %s\n' "$(printf '%s' "$*" | tr '\n\r\t' '   ' | cut -c 1-4000)"; }
end() { say end; exit 0; }

# Makes the links of enabled units survive a power cut. An old sync lacks -f.
sync_units() { sync -f /etc/systemd/system 2>/dev/null || sync; }

# Prints a property of the unit.
unit() { systemctl show -p "$1" "$name" 2>/dev/null | sed -n "s/^$1=//p"; }

# Prints a field of the container, or the error of the engine. Only the last line counts, because engines
# print warnings first.
inside() (
  said=$($as "$engine" inspect --type container -f "$1" "$name" 2>&1 </dev/null)
  code=$?
  printf '%s\n' "$said" | tail -n 1
  exit "$code"
)
# Use sudo only if the login cannot inspect the container itself. A rootless container is invisible to root,
# and a member of the group docker needs no sudo.
as=
[ "$kind" != container ] || [ -z "$root" ] || inside '{{.Id}}' >/dev/null || as=$root

# Prints the pid of the node that holds the lock of the store, 0 for none, or the reason why it is unknown.
process() (
  said=$(holders "$engine")
  set -- $(printf '%s\n' "$said" | sed -n 's/^node \([0-9]*\) .*/\1/p')
  case $# in
  0) case $said in *'unknown '*) echo "${said#*unknown }" ;; *) echo 0 ;; esac ;;
  1) echo "$1" ;;
  *) echo "several nodes run on $name: $*" ;;
  esac
)

# The node of a unit that is active without a main process, as with Type=oneshot and RemainAfterExit. It is in the unit's control group,
# unless the unit started it in a container or a login session. Then only its store identifies it.
adopted() (
  group=$(unit ControlGroup)
  found=
  for file in $([ -z "$group" ] || grep -lsF ":$group" /proc/[0-9]*/cgroup); do
    p=${file%/cgroup}
    [ "$(role "${p##*/}")" != node ] || found="$found ${p##*/}"
  done
  held=$([ -z "$stores" ] || holders "$stores" | sed -n 's/^node \([0-9]*\) .*/\1/p' | head -n 1)
  case "$found " in *" $held "*) [ -z "$held" ] || found=$held ;; esac
  if [ -z "$found" ] && [ -n "$held" ]; then
    found=$held
    if grep -qs '\.service$' "/proc/$held/cgroup" && ! cmp -s "/proc/$held/cgroup" "/proc/$$/cgroup"; then
      found="process $held holds the node's store, and belongs to another unit: correct the host's owner"
    fi
  fi
  case $found in '') echo 0 ;; ' '*) set -- $found && echo "$1" ;; *) echo "$found" ;; esac
)

# Prints the pid of the node: a number, 0 for none, - if there is no such unit or container, or ? and the
# reason if it is unknown.
pid() {
  if [ "$kind" = pid ]; then
    p=$(process)
  elif [ "$kind" = systemd ]; then
    loaded=$(unit LoadState)
    [ "$loaded" != not-found ] || { echo -; return; }
    p=$(unit MainPID)
    case $p in
    '' | *[!0-9]*) p='systemctl does not report it' ;;
    0) [ "$(unit ActiveState)" != active ] || p=$(adopted) ;;
    esac
  else
    p=$(inside '{{.State.Pid}}')
    code=$?
    # Match only these messages: other errors also say that a socket or a file of the engine is missing.
    case $p in *[Nn]'o such container'* | *[Nn]'o such object'*) echo -; return ;; esac
    [ "$code" != 127 ] || p="there is no program $engine; check engine"
    [ -n "$p" ] || p="$engine ended with $code"
  fi
  case $p in *[!0-9]*) echo "? $p" ;; *) echo "$p" ;; esac
}

# Prints the state of an owner that has no process: down if it is stopped, else the state as systemd or the
# engine names it.
state() {
  [ "$kind" != pid ] || { echo down; return; }
  if [ "$kind" = systemd ]; then s=$(unit ActiveState); else s=$(inside '{{.State.Status}}'); fi
  case $s in
  inactive | failed) [ "$kind" != systemd ] || s=down ;;
  created | configured | initialized | exited | stopped | dead) [ "$kind" = systemd ] || s=down ;;
  esac
  echo "$s"
}
