LC_ALL=C; export LC_ALL
say() { printf '%s\0' "$1"; }
fail() { say "F$1"; exit 1; }
