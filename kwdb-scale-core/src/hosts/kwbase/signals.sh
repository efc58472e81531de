# Prints the lines in which a node's recent logs record a start or a signal, or nothing.
# Arguments: the directory of the logs; and for a container that has stopped, its engine and its name.
pattern="^[IWE][0-9]{6} [0-9:.]+ ([0-9]+ )?cli/start\.go:[0-9]+ +(\[[^]]*\] )?(starting kwbase node|received signal ')"
exec </dev/null 2>/dev/null

if [ $# = 1 ]; then
  as=
  [ -r "$1/kwbase.log" ] || as='sudo -n'
  $as find "$1/" -name 'kwbase.*.log' -mmin -60 -exec grep -ahE "$pattern" {} +
else
  # The engine writes a tar archive, in which the lines of each file are unchanged.
  { "$2" cp "$3:$1" - || sudo -n "$2" cp "$3:$1" -; } | grep -aE "$pattern"
fi
exit 0
