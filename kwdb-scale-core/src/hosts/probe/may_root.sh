uid=$(id -u)
if [ "$uid" = 0 ]; then may_root=yes
elif ! command -v sudo >/dev/null 2>&1; then may_root=no
elif [ "$may_root" = ask ]; then
  if bound sudo -n true >/dev/null 2>&1; then may_root=yes; else may_root=no; fi
fi
