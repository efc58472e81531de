# Arguments: the node id, its address, the commands that read its status and its replica count from a
# remaining member, the grace period in seconds, the argument of `holders` for its stores (may be empty), and
# the command that drains it.
id=$1 address=$2 status=$3 count=$4 grace=$5 stores=$6 drain=$7

# Prints the address that a process advertises. Its host and its port each come from --advertise-addr, or else from
# --listen-addr.
advertised() {
  tr '\0=' '\n\n' 2>/dev/null <"/proc/$1/cmdline" | awk '
    flag != "" {
      if (match($0, /:[0-9]+$/)) port[flag] = substr($0, RSTART + 1)
      sub(/:[0-9]*$/, "")
      host[flag] = $0
    }
    { flag = /^--(advertise|listen)-addr$/ ? substr($0, 3, 1) : "" }
    END { print (host["a"] != "" ? host["a"] : host["l"]) ":" (port["a"] != "" ? port["a"] : port["l"] != "" ? port["l"] : 26257) }'
}

# Succeeds if the process's command line gives the node's address, or the address is one of this machine's.
ours() {
  at=$(lower "$address")
  case " $(lower "$(tr '\0' ' ' <"/proc/$1/cmdline" 2>/dev/null)") " in *[=\ ]"$at"[\ ]*) return 0 ;; esac
  # The process may be a start script. `holds_the_stores` checks that it runs the holder.
  for p in "$1" $([ -z "$stores" ] || holders "$stores" | sed -n 's/^node \([0-9]*\) .*/\1/p'); do
    [ "$(lower "$(advertised "$p")")" != "$at" ] || return 0
  done
  h=${at%:*}
  [ "$h" = "$(lower "$(uname -n)")" ] && return 0
  [ "$h" = "$(lower "$(hostname -f 2>/dev/null)")" ] && return 0
  # Every machine has the loopback addresses, so they prove nothing.
  case $h in 127.* | localhost | '[::1]') return 1 ;; esac
  for a in $(hostname -I 2>/dev/null) $(awk '/\|-- /{ip=$2} /host LOCAL/{print ip}' /proc/net/fib_trie 2>/dev/null); do
    [ "$a" = "$h" ] || [ "[$a]" = "$h" ] && return 0
  done
  return 1
}

# Succeeds if a process is the main process, descends from it, or is in the unit. A process in a container may belong to any unit: the
# kernel does not tell which one has started it.
belongs() (
  if [ "$kind" = systemd ] && ! cmp -s "/proc/$1/cgroup" "/proc/$$/cgroup"; then
    grep -qsF "/${name%.service}.service" "/proc/$1/cgroup" || grep -qsE '[0-9a-f]{64}' "/proc/$1/cgroup" && exit 0
  fi
  p=$1
  while [ "$p" != "$main" ]; do
    p=$(sed -n 's/^PPid:[^0-9]*//p' "/proc/$p/status" 2>/dev/null)
    [ "${p:-0}" != 0 ] || exit 1
  done
)

# Ends the script if the kernel shows that the owner does not run the node which holds the stores. Nodes of one machine share its addresses.
holds_the_stores() {
  held=$(holders "$stores")
  case $held in
  *'node '* | *'unknown '* | *'file system'*) ;;
  *)
    # A store that cannot be seen proves nothing. A node that starts or ends holds no lock for a moment.
    if [ "$(role "$main")" = node ] && [ -n "$(eval "$stores locks" 2>/dev/null </dev/null)" ]; then
      say passing "running process $main, which holds no store of the node"
      end
    fi
    ;;
  esac
  for holder in $(printf '%s\n' "$held" | sed -n 's/^node \([0-9]*\) .*/\1/p'); do
    if belongs "$holder" || [ ! -d "/proc/$holder" ]; then continue; fi
    say refused "process $holder holds the node's store, and $name does not run it: correct the host's owner"
    end
  done
}

# Removes the restart policy of the container. On failure, $said has the error of the engine.
unpolicy() {
  case $policy in '' | no) return 0 ;; esac
  [ -z "$kept" ] || { say kept "$policy"; return 0; }
  said=$($as "$engine" update --restart=no "$name" 2>&1 </dev/null)
}

disable() {
  # With any policy, the engine would start the container of the installer's unit at the next boot.
  case $(unit ExecStart) in
  *docker[-\ ]compose*)
    set -- docker update --restart=no kaiwudb-container
    returns "$4" $root docker
    case $policy,$kept in
    ,* | no,* | unknown,*) ;;
    *,) $root "$@" >/dev/null 2>&1 </dev/null || say failed "it is stopped, but a reboot would bring its container back; run $*" ;;
    *) say kept "$policy" ;;
    esac
    ;;
  esac
  case $(systemctl is-enabled "$name" 2>/dev/null) in
  enabled | enabled-runtime)
    $root systemctl disable "$name" >/dev/null 2>&1 || {
      say failed "it is stopped, and could not be disabled: a reboot would bring it back; run systemctl disable $name"
      end
    }
    sync_units
    ;;
  esac
}

main=$(pid)
case $main in
-) say absent "$kind $name"; end ;;
'?'*) say unclear "its process could not be found: ${main#??}"; end ;;
esac
if [ "$kind" = container ]; then
  returns "$name" $as "$engine"
  [ -z "$again" ] || { say refused "something would start it again: $again"; end; }
fi
if [ "$main" = 0 ]; then
  state=$(state)
  # The node has ended, and left its unit active. A later start of that unit would do nothing.
  if [ "$kind $state" = 'systemd active' ]; then
    survivor_agrees
    said=$($root systemctl stop "$name" 2>&1) || { say failed "its node has ended, but it could not be stopped: $said"; end; }
    state=$(state)
  fi
  [ "$state" = down ] || { say passing "$state just now"; end; }
  say down
  [ -n "$count" ] || end
  if [ "$kind" = systemd ]; then disable
  else unpolicy || say failed "it does not run, and its restart policy could not be set to no: $said"; fi
  end
fi
ours "$main" || {
  say refused "its process does not look like the node at $address: check transport and ssh of the host"
  end
}
[ -z "$stores" ] || holds_the_stores

if [ -z "$count" ] && [ "$kind" = systemd ] && [ -n "$root" ]; then
  said=$(sudo -n -l systemctl stop "$name" 2>&1 </dev/null) || {
    say refused "the login may not run sudo systemctl stop $name without a password${said:+ ($said)}: set sudo = true for the host"
    end
  }
fi
survivor_agrees
[ "$(pid)" = "$main" ] || { say unclear "its process changed from $main while a remaining member was asked"; end; }

# Prints the start time of a process, which detects a reused pid.
born() { sed 's/.*) //' "/proc/$1/stat" 2>/dev/null | cut -d ' ' -f 20; }
birth=$(born "$main")

signal() { kill -TERM "$main" 2>/dev/null || said=$($root kill -TERM "$main" 2>&1); }
if [ "$kind" = systemd ]; then
  # The installer's ExecStop returns at once, so systemd sends a second SIGTERM, on which KWDB exits without draining. The node is
  # empty, so a drain that fails costs only its clients' open transactions.
  eval "$drain" >/dev/null 2>&1 </dev/null
  said=$($root systemctl stop "$name" 2>&1)
elif [ "$kind" = pid ]; then
  signal
  while [ "$grace" -gt 0 ] && [ -d "/proc/$main" ] && [ "$(pid)" = "$main" ]; do
    grace=$((grace - 1))
    sleep 1
  done
  # KWDB drains without a time limit. A second signal ends it at once, which is harmless because it has no
  # replica.
  [ "$(pid)" != "$main" ] || signal
else
  # Done before the stop, so that a failure leaves the node unchanged.
  unpolicy || { say unclear "its restart policy could not be set to no: $said"; end; }
  said=$($as "$engine" stop -t "$grace" "$name" 2>&1 </dev/null)
fi
code=$?
# Succeeds if the process has ended. A unit of systemd-run, or a container with --rm, disappears with it.
gone() {
  now=$(pid)
  [ "$now" = 0 ] || [ "$now" = - ] || return 1
  [ -d "/proc/$main" ] && [ "$(born "$main")" = "$birth" ] || return 0
  # A zombie counts as ended.
  case $(sed -n 's/^State:[^A-Z]*\([A-Z]\).*/\1/p' "/proc/$main/status" 2>/dev/null) in Z | X) return 0 ;; esac
  return 1
}
tries=0
until gone; do
  tries=$((tries + 1))
  [ "$tries" -le 10 ] || {
    say failed "the stop ended with $code ($said), and process $main, or another of it, is still there"
    end
  }
  sleep 0.5
done
say stopped
[ "$kind" != systemd ] || disable
end
