# Arguments 1 to 3: systemd, container or pid; the name of the unit or container, or the store of the process; the engine, or where
# the store is, for `holders`.
kind=$1 name=$2 engine=$3
shift 3
root= stores=
[ "$(id -u)" = 0 ] || root='sudo -n'

# One line for the reader, whatever is in it.
say() { printf 'kwdb-scale %s\n' "$(printf '%s' "$*" | tr '\n\r\t' '   ' | cut -c 1-4000)"; }
end() { say end; exit 0; }

# A property of the unit.
unit() { systemctl show -p "$1" "$name" 2>/dev/null | sed -n "s/^$1=//p"; }

# A field of the container, or why the engine does not report it. Engines warn before they answer.
inside() (
  said=$($as "$engine" inspect --type container -f "$1" "$name" 2>&1 </dev/null)
  code=$?
  printf '%s\n' "$said" | tail -n 1
  exit "$code"
)
# A rootless container is its user's, and whoever is in docker's group needs nobody else: root is asked for what the
# user's own engine does not have.
as=
[ "$kind" != container ] || [ -z "$root" ] || inside '{{.Id}}' >/dev/null || as=$root

# The node that holds the lock of the store.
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

# The process of the node's owner: a number, 0 for none, - when there is no such unit or container, ? and the reason
# when that is unclear.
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
    # Only this: a socket or a file of the engine's own may be missing, too.
    case $p in *[Nn]'o such container'* | *[Nn]'o such object'*) echo -; return ;; esac
    [ "$code" != 127 ] || p="there is no program $engine; check engine"
    [ -n "$p" ] || p="$engine ended with $code"
  fi
  case $p in *[!0-9]*) echo "? $p" ;; *) echo "$p" ;; esac
}

# Its state, where it has no process: 'down' when it is at rest.
state() {
  [ "$kind" != pid ] || { echo down; return; }
  if [ "$kind" = systemd ]; then s=$(unit ActiveState); else s=$(inside '{{.State.Status}}'); fi
  case $s in
  inactive | failed) [ "$kind" != systemd ] || s=down ;;
  created | configured | initialized | exited | stopped | dead) [ "$kind" = systemd ] || s=down ;;
  esac
  echo "$s"
}
