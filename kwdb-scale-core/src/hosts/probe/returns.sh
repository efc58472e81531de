
# Checks if something would restart a container after it is stopped. Arguments: its name, and the command of
# its engine.
#
# Sets `again` to that mechanism and the cure, `policy` to the restart policy, and `kept` if the engine cannot
# change the policy. Podman can since 5.1. Before that, only podman-restart.service applies the policy, at
# boot.
returns() {
  again= kept= box=$1
  shift
  label=$("$@" inspect --type container -f '{{index .Config.Labels "PODMAN_SYSTEMD_UNIT"}}' "$box" 2>/dev/null </dev/null)
  policy=$("$@" inspect --type container -f '{{.HostConfig.RestartPolicy.Name}}' "$box" 2>/dev/null </dev/null) ||
    policy=unknown
  user=
  case "$(id -u) $*" in 0\ * | *' sudo '*) ;; *) user=--user ;; esac
  # podman-compose sets the label even if its unit is not installed.
  case $label in
  '' | '<no value>') ;;
  *)
    case $(systemctl $user show -p LoadState -- "$label" 2>/dev/null </dev/null) in
    *LoadState=not-found*) ;;
    *) again="unit $label owns it; name that unit as the owner of the node (owner = systemd)"; return ;;
    esac
    ;;
  esac
  others="container-$box.service"
  # The installer of KWDB runs its container through a unit.
  [ "$box" != kaiwudb-container ] || others="$others kaiwudb.service"
  case $policy in
  '' | no) ;;
  *) "$@" update --help 2>/dev/null </dev/null | grep -q -e --restart || kept=podman-restart.service ;;
  esac
  for other in $others $kept; do
    case $(systemctl $user is-enabled "$other" 2>/dev/null </dev/null) in
    enabled | enabled-runtime)
      again="unit $other is enabled, and starts it at a boot; name that unit as the owner of the node"
      again="$again (owner = systemd), or disable it"
      [ "$other" = "$kept" ] || return
      again="its restart policy is $policy, which this engine cannot change (podman can from 5.1 on), and $kept"
      again="$again is enabled; disable that, or make the container anew without --restart"
      return
      ;;
    esac
  done
}
