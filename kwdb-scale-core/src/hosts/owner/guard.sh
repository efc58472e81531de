# Needs the variables id, address, status and count. With an empty count, the script is a trial and changes nothing.

# Host names ignore case.
lower() { printf '%s' "$1" | LC_ALL=C tr A-Z a-z; }

# Reads a CSV table, and prints column $1 of the row of our node. Prints nothing unless there is exactly one
# such row. Columns are counted from the right, because the locality may contain commas.
field() {
  awk -F, -v id="$id" -v name="$1" '
    from == "" && $1 == "id" { for (i = 1; i <= NF; i++) if ($i == name) from = NF - i; next }
    $1 == id && from != "" { rows++; value = $(NF - from) }
    END { if (rows == 1) print value }'
}

# Asks a remaining member through kwbase if the node is decommissioning and empty. Ends the script unless both
# are confirmed.
survivor_agrees() {
  table=$(eval "$status" 2>&1) || { say unasked "a remaining member did not report the status of node $id: $table"; end; }
  where=$(printf '%s\n' "$table" | awk -F, -v id="$id" '$1 == id { print $2 }')
  [ "$(lower "$where")" = "$(lower "$address")" ] || { say refused "a remaining member knows node $id at '$where', not at $address"; end; }
  [ -n "$count" ] || end
  bit=$(printf '%s\n' "$table" | field is_decommissioning)
  [ "$bit" = true ] || { say refused "a remaining member reports that node $id is not marked as decommissioning ('$bit')"; end; }
  table=$(eval "$count" 2>&1) || { say unasked "a remaining member did not count the replicas of node $id: $table"; end; }
  left=$(printf '%s\n' "$table" | field replicas)
  [ "$left" = 0 ] || { say refused "a remaining member counts '$left' replicas on node $id"; end; }
  bit=$(printf '%s\n' "$table" | field is_decommissioning)
  [ "$bit" = true ] || { say refused "by the count node $id is not marked as decommissioning ('$bit')"; end; }
}

