#!/bin/bash
# Measures a comparison of all time-series ranges, beside one statement that makes the same counts.
#
#   KWSCALE_CLUSTER=lab/cluster.toml benches/rows.sh target/release/kwscale [RUNS]
#
# Needs psql, and a real, insecure cluster whose replicas are equal. It changes nothing there.
set -euo pipefail
kwscale=$1 runs=${2:-3}

gateway=$("$kwscale" status --format json | python3 -c 'import json, sys; print(json.load(sys.stdin)["gateway"])')
sql() { psql -XqAt -v ON_ERROR_STOP=1 "postgresql://root@$gateway/defaultdb?sslmode=disable" -c "$1"; }
seconds() {
  local start=$EPOCHREALTIME
  "$@" >/dev/null 2>&1 || { echo "failed: $*" >&2; return 1; }
  awk "BEGIN { printf \"%.2f\", $EPOCHREALTIME - $start }"
}

ranges="kwdb_internal.ranges_no_leases WHERE range_type = 'TS_RANGE'"
replicas="(SELECT range_id, unnest(replicas) AS store_id FROM $ranges) JOIN kwdb_internal.kv_store_status USING (store_id)"
echo "$(sql "SELECT count(*) FROM $ranges") ranges"

for _ in $(seq "$runs"); do
  statement=$(seconds sql "SELECT range_id, node_id, get_range_count(range_id, node_id) FROM $replicas")
  with_rows=$(seconds "$kwscale" status --rows)
  without=$(seconds "$kwscale" status)
  awk "BEGIN { pass = $with_rows - $without; printf \"statement %s s, kwscale %.2f s, ratio %.2f\n\", $statement, pass, pass / $statement }"
done
