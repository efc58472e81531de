# Arguments: look, log, enable or start, and the number of seconds for which the process is watched after a
# start.
act=$1 settle=$2

output() {
  if [ "$kind" = systemd ]; then
    # The routine lines of systemd and sudo around each restart would hide the error. KWDB's `[config]` lines can have secrets.
    $root journalctl -u "$name" ${since:+"--since=@$since"} -n 200 -o cat 2>/dev/null </dev/null |
      grep -Ev '^(Starting|Started|Stopped|Failed to start) |: (Scheduled restart|Start request|Failed with result|Consumed) |^pam_|COMMAND=|\[config\]' |
      tail -n 12
  else
    $as "$engine" logs ${since:+"--since=$since"} --tail 12 "$name" 2>&1 </dev/null | grep -vF '[config]'
  fi
}
# Prints the time at which the unit last left the state `inactive`, or at which the container last started.
last_start() {
  [ "$kind" = systemd ] || { inside '{{.State.StartedAt}}' | grep '^[0-9]'; return; }
  began=$(export TZ=UTC && unit InactiveExitTimestamp) && [ -n "$began" ] && date -u -d "$began" +%s 2>/dev/null
}
# A reused host still has the output of its old node.
[ "$act" != log ] || { since=$(last_start); output; exit 0; }
if [ "$act" = enable ]; then
  said=$($root systemctl enable "$name" 2>&1 </dev/null)
  [ "$(systemctl is-enabled "$name" 2>/dev/null)" = enabled ] || say failed "it could not be enabled: $said"
  sync_units
  end
fi

main=$(pid)
case $main in
-) say absent "$kind $name"; end ;;
'?'*) say failed "its process could not be found: ${main#??}"; end ;;
esac
if [ "$act" = look ]; then
  [ "$kind $main $(state)" != 'systemd 0 activating' ] || say restarts yes
  say pid "$main"
  end
fi
since=$(date +%s)
if [ "$kind" = systemd ]; then
  # The node may join from here on, so no undo may remove its installation: see install/target.sh.
  record=/var/lib/kwdb-scale-install.${name%.service}
  [ ! -e "$record" ] || $root rm -f -- "$record"
  said=$($root systemctl start "$name" 2>&1)
else
  said=$($as "$engine" start "$name" 2>&1 </dev/null)
fi
code=$?
# A unit with Restart= would try again for ever, and might join after an undo.
fail() {
  [ "$kind $(state)" != 'systemd activating' ] || $root systemctl stop "$name" >/dev/null 2>&1 </dev/null
  say failed "$1"
  end
}
[ "$code" = 0 ] || fail "the start ended with $code: $said"
# systemd reports a unit of type simple as started even if its process ends at once.
while :; do
  main=$(pid)
  [ "$main" != 0 ] || break
  [ "$settle" -gt 0 ] || break
  settle=$((settle - 1))
  sleep 1
done
case $main in
0 | -)
  # Such a unit may have started its node in a container.
  [ "$kind $(state)" != 'systemd active' ] || { say pid 0; end; }
  fail "its process ended at once: $(output)"
  ;;
'?'*) say failed "it was started, and its process could not be found: ${main#??}"; end ;;
esac
say pid "$main"
end
