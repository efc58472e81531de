user=$(users "$1" | head -n 1)
shift
case $user in
'') exec "$@" ;;
unknown*) fail "cannot determine if a process uses the old data: ${user#unknown }; nothing was cleared" ;;
esac
set -- $user
fail "process $2 ($4, of user $3) uses the old data; nothing was cleared"
