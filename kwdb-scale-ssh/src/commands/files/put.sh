set -C
case $1 in */*) d=${1%/*}/ ;; *) d=./ ;; esac
[ -d "$d" ] || { if absent "$d"; then echo no-directory; else echo no-entry; fi; exit 0; }
[ -d "$1" ] && { echo directory; exit 0; }
# These tests follow symlinks. A dangling link is replaced, like a link to a file.
[ ! -e "$1" ] || [ -f "$1" ] || { echo no-file; exit 0; }
umask 077
t=$d.$6.tmp
trap 'rm -f -- "$t"' EXIT
# Use true, not the colon builtin, whose failed redirection would exit the shell before it reports the error.
# Trap PIPE, so that a write to a lost connection does not kill the script before it cleans up.
trap 'exit 1' HUP INT TERM PIPE
true >"$t" && dd bs=64k conv=fsync,notrunc status=none of="$t" || { echo not-written; exit 0; }
sum <"$t"; w=$5
[ "$h" != - ] || { h=$(($(wc -c <"$t"))) w=$4; }
[ "$h" = "$w" ] || { echo differs; exit 0; }
# A replaced file keeps its owner, who may be the only one that can read it.
o=$3
[ -n "$o" ] || [ ! -f "$1" ] || o=$(stat -L -c %u:%g -- "$1") || { echo not-owned; exit 0; }
if [ -n "$o" ]; then chown -- "$o" "$t" || { echo not-owned; exit 0; }; fi
chmod "$2" "$t" || { echo not-written; exit 0; }
mv -f -- "$t" "$1" || { echo not-replaced; exit 0; }
trap - EXIT
sync "$d" || sync || { echo not-synced; exit 0; }
echo written
