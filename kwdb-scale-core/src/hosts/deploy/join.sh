# Saves the certificates, the unit, the compose file and MODE, runs deploy.sh join, and restores them if the
# node fails to start. It runs detached, until the node has joined, has died, or has not answered for ten
# minutes.
#
# Arguments: the install directory; IP:PORT to join; tls or empty; the directory of the archive; the root of
# the tree; keep or empty (keeps the CA key and the archive); terminal or empty; the output file; the seconds
# after which the caller no longer reads that file; the command that asks the new node for its status; then
# more members to add to the unit.
dir=$1 addr=$2 secure=$3 ca=$4 top=$5 keep=$6 terminal=$7 output=$8 read_for=$9
shift 9
status=$1
shift
tree "$top"
began=$(date +%s)

keep_aside() {
  $root sh -c 'umask 077 && mkdir "$1" && cp -a "$2" "$1/service" && cp -a "$3" "$1/MODE" &&
    if [ -e "$5" ]; then cp -a "$5" "$1/compose"; fi &&
    if [ -d "$4" ]; then cp -a "$4" "$1/certs"; fi && : >"$1/complete"' sh "$kept" "$service" "$mode" "$certs" "$compose"
}
# Restore the backup of an interrupted join. Only root can read it.
if $root test -e "$kept/complete"; then
  put_back || { echo "kwdb-scale failed what an earlier join kept in $kept could not be put back"; exit 96; }
fi
$root rm -rf "$kept"
keep_aside || {
  $root rm -rf "$kept"
  echo "kwdb-scale failed the certificates and the unit could not be kept aside in $kept"
  exit 96
}

# deploy.sh prompts for the directory of the archive, which is answered on standard input. It reads nothing
# else.
export dir addr
run='exec "$dir/deploy.sh" join --addr "$addr"'
[ -z "$secure" ] || run="$run --tls"
before=$(unit ExecMainStartTimestampMonotonic)
# Succeeds if the process of the unit has started since then. systemd may print nothing during a reload, and
# prints 0 for a unit that it has unloaded. Neither counts as a start.
started() {
  at=$(unit ExecMainStartTimestampMonotonic)
  [ "${at:-0}" != 0 ] && [ "$at" != "$before" ]
}
container= old=
if in_container; then
  container=yes
  old=$(box '{{.Id}}')
fi
# Succeeds if the node has died. With restart: on-failure, docker keeps restarting the container while the
# unit stays active, so a restart counts. An older container is recognised by its id, which changes with the
# compose file.
ended() {
  [ "$(unit MainPID)" != 0 ] || return 0
  [ -n "$container" ] || return 1
  case $(box '{{.Id}} {{.RestartCount}}') in '' | "$old "* | *' 0') return 1 ;; esac
  # A node that answers after a restart has not failed.
  ! eval "$status" >/dev/null 2>&1
}
# With a terminal, sudo passes pending input to its own commands. So the answer is sent only after the prompt.
answer() {
  left=240
  while [ -n "$secure" ] && [ $left -gt 0 ] && ! grep -q -e 'where the CA is stored' -e '^kwdb-scale exit' "$output"; do
    left=$((left - 1))
    sleep 0.5
  done
  printf '%s\n' "$ca"
}
if [ -n "$terminal" ]; then
  # deploy.sh runs docker exec -it, which needs a terminal.
  answer | script -qec "$run" /dev/null &
else
  printf '%s\n' "$ca" | sh -c "$run" &
fi
script=$!
# deploy.sh would poll a dead node for ten more minutes, so it is killed.
dead=
while kill -0 "$script" 2>/dev/null; do
  if started && ended; then
    dead=yes
    end_runs "$dir" join
    kill "$script" 2>/dev/null
    break
  fi
  sleep 1
done
wait "$script"
# Start a new line, because a killed script or a prompt leaves its last line unfinished.
printf '\nkwdb-scale exit %s\n' $?

# The result of deploy.sh is not trusted. Ask the node if it is in a cluster, and systemd if it runs.
joined= tries=0
while [ -z "$dead" ]; do
  main=$(unit MainPID)
  if [ "${main:-0}" = 0 ] || ended; then dead=yes; break; fi
  if eval "$status" >/dev/null 2>&1; then joined=yes; break; fi
  tries=$((tries + 1))
  [ "$tries" -le 300 ] || break
  sleep 2
done
# The certificates are issued, so the private key of the CA and its archive are no longer needed.
if [ -z "$dead" ] && [ -n "$secure" ] && [ -z "$keep" ]; then
  $root rm -f "$certs/ca.key" "$ca/kaiwudb_certs.tar.gz"
fi
if [ "$joined" = yes ]; then
  others_back
  $root rm -rf "$kept" "${service}q" "${compose}q"
  for more do
    if [ -n "$container" ]; then $root sed -i "s|.*/kaiwudb/bin/kwbase.*|& --join $more|" "$compose"
    else $root sed -i "s|^ExecStart=.*|& --join $more|" "$service"; fi
  done
  [ $# = 0 ] || $root systemctl daemon-reload
  # After a power cut, the old unit would start the node without these members. An old sync lacks -f.
  $root sync -f -- "$service" "$mode" 2>/dev/null || sync
elif [ -n "$dead" ]; then
  if started; then echo 'kwdb-scale died'; fi
  $root journalctl -u kaiwudb -n 12 -o cat 2>/dev/null | sed 's/^/kwdb-scale log /'
  if [ -n "$container" ] && started; then
    $root systemctl stop kaiwudb
    [ "$(box '{{.Id}}')" = "$old" ] || docker rm kaiwudb-container >/dev/null
  fi
  put_back || echo "kwdb-scale failed certificates, unit and MODE could not be put back from $kept"
fi
if [ "$joined" = yes ] || [ $(($(date +%s) - began)) -gt "$read_for" ]; then rm -f "$output"; fi
[ "$joined" = yes ]
