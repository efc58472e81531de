# Prints a line for each name in the arguments: the name, and the output of getent for it. Prints
# none for a name whose lookup did not end, or if the host has no getent.
for name do
  (
    found=$(bound getent ahosts "$name" 2>/dev/null </dev/null)
    # getent exits with 2 for an unknown name.
    case $? in 0 | 2) echo "kwdb-scale $name $(printf '%s\n' "$found" | tr '\n' ' ')" ;; esac
  ) &
done
wait
