if [ -r /proc/net/tcp ]; then
  emit T
  for local in $(sed -n 's/^ *[0-9]*: \([0-9A-F]*:[0-9A-F]*\) [0-9A-F:]* 0A .*/\1/p' /proc/net/tcp /proc/net/tcp6 2>/dev/null); do
    emit "L$local"
  done
fi
