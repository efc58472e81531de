# Lists, reads or writes a piece of a file. Arguments: the action, the path, the offset, the length, and `gzip` or `plain`.
verb=$1 path=$2 start=$3 length=$4 form=$5
piece() { dd if="$path" iflag=nofollow,skip_bytes,count_bytes bs=128K skip="$start" count="$length" status=none; }
store() { dd of="$path" seek="$start" bs=1M iflag=fullblock oflag=seek_bytes conv=nocreat,notrunc status=none; }

case "$verb $form" in
'sums '*) piece | SHELL=/bin/sh split -b 1M --filter=sha256sum ;;
# A transport returns output as text. A failure shows in the length.
'read gzip') piece | gzip -1 | base64 -w0 ;;
'read plain') piece | base64 -w0 ;;
'write gzip') gzip -d | store ;;
'write plain') store ;;
esac
