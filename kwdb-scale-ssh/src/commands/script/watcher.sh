
(
trap '' TERM HUP INT
HELDc=0
while [ $c -lt "$3" ] && kill -0 $$ 2>/dev/null; do sleep 1; c=$((c+1)); done
if kill -0 $$; then
t=$$; [ "$_kwdb_g" = 0 ] || t=-$_kwdb_g
kill -TERM $t; sleep 1; kill -KILL $t
fi
) </dev/null >/dev/null 2>&1 &
