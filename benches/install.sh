#!/bin/bash
# Measures how long `--install` takes to copy 1 GiB, and its memory, beside tar through two ssh.
#
#   FLEET_IMAGE=$PWD/target/tmp/fleet-image benches/install.sh target/release/kwscale [RUNS]
#
# Needs root, and the image of kwscale/tests/e2e/fleet. The nodes are simulated.
set -euo pipefail
kwscale=$(readlink -f "$1") runs=${2:-3} scripts=$(dirname "$(readlink -f "$0")")/../kwscale/tests/e2e/fleet
FLEET_DIR=$(mktemp -d)
export FLEET_DIR
shared=$FLEET_DIR/shared
fleet() { "$scripts/fleet.sh" "$@"; }
retry() { for _ in $(seq 60); do "$@" >/dev/null 2>&1 && return; sleep 1; done; return 1; }
trap 'fleet down; rm -rf --one-file-system "$FLEET_DIR"' EXIT

install -d -m 755 "$shared"
install "$kwscale" "$shared/kwbase"
install "$scripts/member.sh" "$shared"
echo small >"$shared/library"
install /dev/stdin "$shared/program" <<'SCRIPT'
#!/bin/sh
KWDB_SCALE_SIM_PROGRAM=$0 KWDB_SCALE_SIM_ROLE=kwbase KWDB_SCALE_SIM_LAB=/run/kwdb-lab exec /run/kwdb-lab/kwbase "$@"
SCRIPT
# Runs on the operator's machine. The copy lasts from its first action to the one after it, and includes the checksums and the sync.
install /dev/stdin "$shared/measure" <<'SCRIPT'
#!/bin/bash
set -eu
since() { awk "BEGIN { printf \"%.1f\", $EPOCHREALTIME - $1 }"; }
start=$EPOCHREALTIME
ssh db1 sudo tar -C /usr/local -c kaiwudb | ssh db4 'sudo tar -C /opt -x && sudo sync -f /opt'
tar=$(since "$start")
ssh db4 'sudo rm -r /opt/kaiwudb; sync'
kwscale plan scale-out db4 --install=db1 --certificates issue --wait-healthy 1m -o plan.json >/dev/null 2>&1
exec 3< <(exec kwscale apply plan.json --yes 2>&1)
pid=$!
while read -r line <&3; do
  case $line in
    'copy programs (1 of'*) start=$EPOCHREALTIME ;;
    'set up the service'*)
      echo "tar $tar s, kwscale $(since "$start") s, $(awk '/^VmHWM/ { print int($2 / 1024) }' "/proc/$pid/status") MiB"
      kill -KILL "$pid"
      break
      ;;
  esac
done
kwscale resume --undo --yes >/dev/null 2>&1
sync
SCRIPT

fleet up
for host in db1 db2 db3; do fleet run $host 'sh /run/kwdb-lab/member.sh'; done
printf '{"port":0,"token":"t","speed":1.0,"seed":1,"cluster_id":"00000000-0000-4000-8000-000000000001","ends_with_owner":true,%s,%s}' \
  "\"ca\":\"$(awk '{ printf "%s\\n", $0 }' "$shared/certs/ca.crt")\"" "\"hub\":{\"dir\":\"$shared\",\"seen_as\":\"/run/kwdb-lab\"}" >"$FLEET_DIR/twin.json"
# The simulator ends when this script closes its standard input.
exec 4> >(KWDB_SCALE_SIM_ROLE=lab KWDB_SCALE_SIM_LAB=$FLEET_DIR exec "$kwscale")
retry test -e "$FLEET_DIR/twin.addr"
for host in db1 db2 db3; do
  fleet run $host 'touch /etc/kaiwudb/script/kaiwudb_env; systemctl daemon-reload; systemctl start kaiwudb'
  [ $host != db1 ] || retry fleet run db1 'kwbase init --certs-dir=/run/kwdb-lab/certs --host=127.0.0.1'
  retry fleet run $host kw-status
done
fleet run db1 'head -c 1G /dev/urandom >/usr/local/kaiwudb/lib/libkwdbts2.so; sync'
fleet run adm 'ln -s /run/kwdb-lab/kwbase /usr/bin/kwscale; cd /run/kwdb-lab/certs; install -d -o ops ~ops/certs; install -o ops -m 600 ca.crt client.root.* ~ops/certs'
fleet ssh adm 'kwscale init --seed 10.77.5.11:26257 --certs certs >/dev/null 2>&1
  printf "%s\n" "[[host]]" "name = \"db4\"" "advertise_addr = \"10.77.5.14:26257\"" >>cluster.toml'
for _ in $(seq "$runs"); do fleet ssh adm /run/kwdb-lab/measure; done
