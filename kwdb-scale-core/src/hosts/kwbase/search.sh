say() { printf '%s\0' "$1"; }
# Prints the cmdline files in $2 that have an argument equal to a line of $1. Processes that have ended are
# ignored.
with() { printf '%s' "$1" | grep -lzxFs -f - $2; }
all=$(printf '%s\n' /proc/[0-9]*/cmdline)
# Give up if the processes of other users are hidden, or if grep cannot find even this script.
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
