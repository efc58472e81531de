holders "$1" | while IFS= read -r text; do emit "H$text"; done
shift
[ $# = 0 ] || emit "O$(bound "$@" 2>/dev/null)"
emit E
