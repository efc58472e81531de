say() { printf '%s\0' "$1"; }
# Those of the files $2 whose words hold a line of $1. What ended meanwhile is no error.
with() { printf '%s' "$1" | grep -lzxFs -f - $2; }
all=$(printf '%s\n' /proc/[0-9]*/cmdline)
# Where other users' processes are hidden, or grep does not know this, nothing is told.
if ! sees_all || [ -z "$(with "kwdb-scale-look
" "/proc/$$/cmdline")" ]; then
  say U
  say E
  exit 0
fi
found=$all group=
for word in "$@" -; do
  case $word in
  =*) group="$group${word#=}
" ;;
  *)
    [ -z "$group" ] || [ -z "$found" ] || found=$(with "$group" "$found")
    group= ;;
  esac
done
for file in $found; do
  pid=${file#/proc/}
  say "P${pid%/cmdline}
$(head -c 16384 "$file" 2>/dev/null | tr '\000' '\n')"
done
say E
