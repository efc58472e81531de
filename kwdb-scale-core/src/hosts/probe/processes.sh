nodes=
if [ -r /proc/self/cmdline ]; then
  # This also matches scripts that mention kwbase. If grep supports -z, narrow the list to processes with a
  # start subcommand.
  nodes=$(grep -l -e '-store' -e kwbase /proc/[0-9]*/cmdline 2>/dev/null)
  if printf 'a\000start\000' | grep -qzx start 2>/dev/null; then
    nodes=$(grep -lzx -e start -e start-single-replica -e start-single-node -- $nodes /dev/null 2>/dev/null)
  fi
  # /dev/null makes head print file names even if there is only one node.
  [ -z "$nodes" ] || emit "Knodes $(head -c 16384 $nodes /dev/null 2>/dev/null | tr '\000' '\n')"
  if sees_all; then emit 'Kproc-looked yes'; else emit 'Kproc-looked hidden'; fi
fi
