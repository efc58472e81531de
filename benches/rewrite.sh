#!/bin/bash
# Measures what `rewrite-rows` costs the nodes.
#
#   kwscale lab up --dir lab --nodes 3 --kwbase /path/to/kwbase
#   benches/rewrite.sh target/debug/kwscale lab gaps
#
# Needs psql, and a new lab of three real nodes, whose node n3 it makes lose rows:
#
#   gaps      1 % of a million rows, in two places.
#   emptied   all rows of 200 small tables, or of $TABLES. `rows.sh` can then use the cured lab.
set -euo pipefail
if [ $# != 3 ] || [[ ! $3 =~ ^(gaps|emptied)$ ]]; then
  echo "usage: $0 KWSCALE LAB gaps|emptied" >&2
  exit 2
fi
kwscale=$1 lab=$2 loss=$3
store=$lab/nodes/n3/store
export KWSCALE_CLUSTER=$lab/cluster.toml
follower_reads=kv.kvserver.qps_ts_follower_read_threshold

in_lab() { "$kwscale" lab "$1" --dir "$lab" "${@:2}"; }
sql() { psql -XqAt -v ON_ERROR_STOP=1 "postgresql://root@$gateway/defaultdb?sslmode=disable" "$@"; }
from_json() { python3 -c "import json, sys; found = json.load(sys.stdin); print($1)"; }

await() {
  local until=$((SECONDS + 1800))
  until "$@" >/dev/null 2>&1; do
    [ "$SECONDS" -lt "$until" ] || { echo "not in time: $*" >&2; return 1; }
    sleep 1
  done
}

create_table() {
  sql -c "CREATE TABLE plant.$1 (ts TIMESTAMP NOT NULL, v FLOAT8) TAGS (id INT NOT NULL) PRIMARY TAGS (id)"
}

# Writes the readings of 100 devices. Arguments: the table, the first minute and the last one.
write_minutes() {
  awk -v table="$1" -v first="$2" -v last="$3" 'BEGIN {
    for (minute = first; minute <= last; minute++) {
      if ((minute - first) % 50 == 0) printf ";\nINSERT INTO plant.%s VALUES ", table; else printf ","
      for (id = 1; id <= 100; id++) printf "(%d000, %d.5, %d)%s", 1760000000 + minute * 60, minute, id, id < 100 ? "," : ""
    }
    print ";"
  }' | sql
}

count_checkpoints() { grep -ac 'Checkpoint Complete' "$store/logs/TsEngine.log" || true; }
has_checkpoints() { [ "$(count_checkpoints)" -ge "$1" ]; }
await_flush() { await has_checkpoints $(($(count_checkpoints) + 2)); }

# Each new table leaves a job behind, which would be counted as our cost. KWDB's job `TS TXN` never ends.
has_no_jobs() {
  [ "$(sql -c "SELECT count(*) FROM kwdb_internal.jobs WHERE status = 'running' AND job_type != 'TS TXN'")" = 0 ]
}

while_n3_is_off() {
  in_lab kill n3
  "$@"
  in_lab restart n3
  await "$kwscale" ok-to-stop n1
}

restore_older_files() {
  rm -r "$store/tsdb"
  mv "$store.older" "$store/tsdb"
}

empty_version_files() { truncate -c -s 0 "$store"/tsdb/vg_*/TSVERSION-*; }

processor_seconds() {
  local file
  for file in "$lab"/nodes/*/pid; do cat "/proc/$(cat "$file")/stat"; done |
    awk -v tick="$(getconf CLK_TCK)" '{ sum += $14 + $15 } END { printf "%d", sum / tick }'
}

measure_command() {
  local before began result cost rounds written trust=()
  # These losses are not those of a power cut. Earlier releases, which are measured too, trust every node.
  [[ $("$kwscale" rewrite-rows --help) != *--trust* ]] || trust=(--trust "n1,n2")

  began=$SECONDS
  before=$(processor_seconds)
  result=$("$kwscale" rewrite-rows --yes --format json "${trust[@]}")
  cost=$(($(processor_seconds) - before))

  rounds=$(from_json 'max(table["rounds"] for table in found["tables"])' <<<"$result")
  written=$(from_json 'sum(table["rows_written"] for table in found["tables"])' <<<"$result")
  echo "rewrite-rows: $written rows written, $rounds rounds, $cost processor seconds, $((SECONDS - began)) s"
}

# Arguments: the table, and its expected count and sum. Follower reads make each query read random replicas.
check_values() {
  local found
  for _ in $(seq 10); do
    found=$(sql -c "SELECT count(v), sum(v)::INT8 FROM plant.$1")
    [ "$found" = "$2|$3" ] || { echo "the count and the sum of $1 are $found, not $2|$3" >&2; return 1; }
  done
}

gaps() {
  create_table meters
  write_minutes meters 0 2999
  write_minutes meters 3050 9949
  await_flush
  while_n3_is_off cp -a --sparse=always "$store/tsdb" "$store.older"

  write_minutes meters 3000 3049
  write_minutes meters 9950 9999
  await_flush
  while_n3_is_off restore_older_files

  measure_command

  sql -c "SET CLUSTER SETTING $follower_reads = 0.000001"
  check_values meters 1000000 5000000000
}

emptied() {
  local tables
  tables=$(seq -f t%g "${TABLES:-200}")
  for table in $tables; do create_table "$table"; done
  for table in $tables; do write_minutes "$table" 1 1; done
  await has_no_jobs
  await_flush
  while_n3_is_off empty_version_files

  measure_command

  sql -c "SET CLUSTER SETTING $follower_reads = 0.000001"
  for table in $tables; do check_values "$table" 100 150; done
}

gateway=$("$kwscale" status --format json | from_json 'found["gateway"]')
sql -c "SET CLUSTER SETTING ts.wal.checkpoint_interval = '5s'" \
  -c 'SET CLUSTER SETTING kv.allocator.ts_consider_rebalance.enabled = false' -c 'CREATE TS DATABASE plant'
# A node takes up the new interval of its checkpoints when it starts.
while_n3_is_off true

"$loss"
sql -c "RESET CLUSTER SETTING $follower_reads"
