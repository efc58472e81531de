_kwdb_p=PATH:
case $4 in
*/*) [ -f "$4" ] && [ -x "$4" ] || _kwdb_p= ;;
*) while [ -n "$_kwdb_p" ]; do
_kwdb_d=${_kwdb_p%%:*}
[ -f "${_kwdb_d:-.}/$4" ] && [ -x "${_kwdb_d:-.}/$4" ] && break
_kwdb_p=${_kwdb_p#*:}
done ;;
esac
[ -n "$_kwdb_p" ] || { printf '%s no-program\n' "$1"; exit 0; }
