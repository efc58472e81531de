# Prints the end of a file that may belong to the node's user, or nothing.
tail -n 200 -- "$1" 2>/dev/null || sudo -n tail -n 200 -- "$1" 2>/dev/null </dev/null || true
