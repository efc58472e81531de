# Kills the background loop of deploy.sh decommission, which never ends if the node is recommissioned, and
# removes output files that were not fetched. Argument: the install directory.
end_runs "$1" decommission
rm -f "$1/kwdb-scale.join.out" "$1/kwdb-scale.decommission.out"
exit 0
