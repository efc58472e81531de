holders "$1" | while IFS= read -r text; do emit "H$text"; done
addresses "$2"
# Report whose store is there, or an empty address if that is unknown.
if [ -r "$3/kwbase.advertise-addr" ]; then emit "B$(line <"$3/kwbase.advertise-addr")"
elif [ -d "$3" ] && { [ ! -r "$3" ] || used "$3"; }; then emit B; fi
shift 3
[ $# = 0 ] || emit "O$(bound "$@" 2>/dev/null)"
emit E
