# Finds the files that an interrupted deploy.sh join left, and with take-back cleans them up. Arguments: look
# or take-back, the install directory, the root of the tree, and keep or empty (keeps the CA key). The reply
# has NUL-terminated items: L and each remaining path, then E.
verb=$1 dir=$2 top=$3 keep=$4
tree "$top"
if [ "$verb" = take-back ] && $root test -e "$kept"; then
  main=$(unit MainPID)
  case $main in
    '') echo 'systemctl does not report whether kaiwudb runs' >&2; exit 1 ;;
    0)
      # docker may have restarted the container at boot.
      if in_container && [ "$(box '{{.State.Running}}')" = true ]; then
        echo 'kaiwudb-container runs without its unit kaiwudb; stop it' >&2
        exit 1
      fi
      if $root test -e "$kept/complete"; then put_back; else $root rm -rf "$kept"; fi || exit 1
      ;;
    # The node is running, so keep the files that the join created.
    *)
      others_back && { [ -n "$keep" ] || $root rm -f "$certs/ca.key"; } &&
        $root rm -rf "$kept" "${service}q" "${compose}q" || exit 1
      ;;
  esac
  rm -f "$dir/kwdb-scale.join.out"
fi
if $root test -e "$kept"; then
  printf 'L%s\0' "$kept"
  if $root test -e "$certs/ca.key"; then printf 'L%s\0' "$certs/ca.key"; fi
fi
printf 'E\0'
