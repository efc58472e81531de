_kwdb_g=
if [ "$2" = $$ ]; then
if kill -0 "-$2" 2>/dev/null; then _kwdb_g=$2; fi
else
[ -r /proc/$$/stat ] && read -r _kwdb_g </proc/$$/stat && _kwdb_g=${_kwdb_g##*) } && _kwdb_g=${_kwdb_g#* * } && _kwdb_g=${_kwdb_g%% *}
[ -n "$_kwdb_g" ] || _kwdb_g=$(ps -o pgid= -p $$ 2>/dev/null | tr -d ' ')
fi
[ "$_kwdb_g" = "$2" ] || [ "$_kwdb_g" = $$ ] || _kwdb_g=0
