sees_all() {
  [ -r /proc/1/cmdline ] || return 1
  [ -O /proc/1 ] && grep -qs ' /proc .* - proc .*hidepid=' /proc/self/mountinfo || return 0
  case $(sed -n 's/^CapEff:.*\(.\)....$/\1/p' /proc/self/status) in [89a-f]) ;; *) return 1 ;; esac
}
