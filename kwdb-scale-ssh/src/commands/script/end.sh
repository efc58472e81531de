t=$3; [ "$4" = 0 ] || t=-$4
kill -TERM $t
c=0
while [ $c -lt 10 ] && kill -0 "$3"; do sleep 0.1; c=$((c+1)); done
kill -KILL $t
