# Prints `survives`, `system`, `user` or `killed`. Follows logind.conf(5), and assumes KillUserProcesses=yes if that setting cannot be read.
at_logout() (
  login=$(sed -n 's,.*/user-\([0-9]*\)\.slice/session-[^/]*\.scope.*,\1,p' /proc/self/cgroup 2>/dev/null | head -n 1)
  [ -n "$login" ] || { echo survives; exit; }
  name=\"$(id -un "$login")\"
  ask() { busctl --timeout=5 get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager "$1" 2>/dev/null; }
  case "$(ask KillExcludeUsers),$login" in *"$name"* | 'as 0,0') echo survives; exit ;; esac
  case $(ask KillOnlyUsers) in
  *"$name"*) ;;
  'as 0' | '') [ "$(ask KillUserProcesses)" != 'b false' ] || { echo survives; exit; } ;;
  *) echo survives; exit ;;
  esac
  if [ "$(id -u)" = 0 ]; then echo system
  elif [ -e "/var/lib/systemd/linger/$(id -un)" ]; then echo user
  else echo killed; fi
)
