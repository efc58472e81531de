nodes=
if [ -r /proc/self/cmdline ]; then
  # Scripts name it, too. Not every grep takes words by their end.
  nodes=$(grep -l -e '-store' -e kwbase /proc/[0-9]*/cmdline 2>/dev/null)
  if printf 'a\000start\000' | grep -qzx start 2>/dev/null; then
    nodes=$(grep -lzx -e start -e start-single-replica -e start-single-node -- $nodes /dev/null 2>/dev/null)
  fi
  # A second file has the first one named.
  [ -z "$nodes" ] || emit "Knodes $(head -c 16384 $nodes /dev/null 2>/dev/null | tr '\000' '\n')"
  if sees_all; then emit 'Kproc-looked yes'; else emit 'Kproc-looked hidden'; fi
fi
