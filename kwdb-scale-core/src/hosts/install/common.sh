# Definitions for the scripts of both hosts.
PATH=$PATH:/usr/sbin:/sbin:/usr/local/bin
fail() { printf '%s\n' "$1" >&2; exit 1; }
# Prints the SHA-256 of a file. openssl uses the processor's instructions for it.
sum() { digest=$(openssl dgst -sha256 -r <"$1" 2>/dev/null || sha256sum <"$1") && echo "${digest%% *}"; }
# Reports the room for the archive of an image.
room() { emit "Kfree $(($(stat -f -c '%a * %S' /var/lib)))"; }
