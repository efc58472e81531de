# Prints the id of the cluster that answers at the addresses. Otherwise it prints nothing, or a question mark and the
# reason why it cannot ask. Arguments: the program, the directory of certificates (may be empty), the number of
# addresses that must agree, and the addresses.
program=$1 certs=$2 needed=$3
shift 3

cannot_ask() { echo "?$1"; exit 0; }

# A silent address must leave time for the next.
time_limit='timeout 3' drop=
if in_image "$program"; then
  kwbase() { run_kwbase "$program" "$@"; }
else
  program=$(command -v "$program") || cannot_ask program
  drop_to_owner_of "$program"
  kwbase() { $time_limit $drop "$program" "$@"; }
fi

security=--insecure
if [ -n "$certs" ]; then
  # Without these, kwbase would ask for a password.
  for file in "$certs/client.root.crt" "$certs/client.root.key"; do
    if [ ! -e "$file" ] && [ -x "$certs" ]; then cannot_ask certificate; fi
    [ -r "$file" ] || cannot_ask login
    [ -z "$drop" ] || $drop test -r "$file" || cannot_ask owner
  done
  security=--certs-dir=$certs
fi

first=
for address do
  id=$(kwbase sql "$security" "--host=$address" --format=csv -e 'SELECT kwdb_internal.cluster_id()' |
    grep -E -x -m 1 '[0-9a-f-]{36}') || continue
  [ "$id" = "${first:=$id}" ] || exit 0
  needed=$((needed - 1))
  if [ "$needed" = 0 ]; then echo "$id"; exit 0; fi
done
