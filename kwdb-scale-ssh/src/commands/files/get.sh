if [ ! -e "$1" ]; then
if absent "$1"; then echo absent; exit 0; fi
# Either the file was just created, or a parent directory is inaccessible.
[ -e "$1" ] || { echo denied; exit 0; }
fi
[ -f "$1" ] || { echo no-file; exit 0; }
[ -r "$1" ] || { echo denied; exit 0; }
z=$(($(wc -c <"$1")))
[ "$z" -le "$2" ] || { echo long; exit 0; }
h=$(head -c "$z" <"$1" | { sum; echo "$h"; })
echo "content $z $h"
head -c "$z" <"$1"
