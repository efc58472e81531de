# Prints the id of the cluster that answers at the addresses, or nothing. Arguments: the program, the directory of
# certificates (may be empty), the number of addresses that must agree, and the addresses.
program=$1 certs=$2 needed=$3
shift 3

security=--insecure
if [ -n "$certs" ]; then
  # Without these, kwbase would ask for a password.
  if [ ! -r "$certs/client.root.crt" ] || [ ! -r "$certs/client.root.key" ]; then exit 0; fi
  security=--certs-dir=$certs
fi

# A silent address must leave time for the next.
time_limit='timeout 3'
if in_image "$program"; then
  kwbase() { run_kwbase "$program" "$@"; }
else
  program=$(command -v "$program") || exit 0
  drop_to_owner_of "$program"
  kwbase() { $time_limit $drop "$program" "$@"; }
fi

first=
for address do
  id=$(kwbase sql "$security" "--host=$address" --format=csv -e 'SELECT kwdb_internal.cluster_id()' |
    grep -E -x -m 1 '[0-9a-f-]{36}') || continue
  [ "$id" = "${first:=$id}" ] || exit 0
  needed=$((needed - 1))
  if [ "$needed" = 0 ]; then echo "$id"; exit 0; fi
done
