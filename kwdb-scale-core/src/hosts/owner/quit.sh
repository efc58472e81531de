# Arguments: the node id, its address, the commands that read its status and its replica count from a
# remaining member, and the command that stops it.
id=$1 address=$2 status=$3 count=$4 quit=$5
survivor_agrees
# From here on, the output and the exit code are those of kwbase.
eval "exec $quit"
