emit() { printf '%s\0' "$1"; }
LC_ALL=C; export LC_ALL
bound_secs=5
if timeout 5 true 2>/dev/null; then bound() { timeout "$bound_secs" "$@"; }; else bound() { "$@"; }; fi
line() { head -n 1 | tr -d '\000'; }
