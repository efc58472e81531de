# Runs deploy.sh decommission. It is started detached, so that the background loop of deploy.sh neither blocks
# the caller nor dies with it. Arguments: the install directory, and terminal or an empty string.
dir=$1 terminal=$2
# deploy.sh does not remove the file of an earlier run.
$root rm -f "$dir/decommission_progress"
if [ -n "$terminal" ]; then
  export dir
  exec script -qec 'exec "$dir/deploy.sh" decommission' /dev/null
fi
exec "$dir/deploy.sh" decommission
