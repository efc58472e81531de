may_root=no uid=$(id -u)
if [ "$uid" = 0 ] || bound sudo -n true >/dev/null 2>&1; then may_root=yes; fi
