# Succeeds if a directory contains anything but lost+found.
used() (
  cd "$1" 2>/dev/null || exit 1
  for name in .[!.]* ..?* *; do
    [ "$name" = lost+found ] && continue
    if [ -e "$name" ] || [ -L "$name" ]; then exit 0; fi
  done
  exit 1
)
