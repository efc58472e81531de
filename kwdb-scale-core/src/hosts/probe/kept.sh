# Reads the control groups of a process. Sets `box` to the id of its container, and `service` to the path of its service.
grouped() {
  box= service=
  [ -r "$1" ] || return 0
  while IFS= read -r text; do
    case ${text##*/} in user@*) ;; *.service) [ -n "$service" ] || service=${text#*/} ;; esac
    while [ -z "$box" ] && [ -n "$text" ]; do
      part=${text%%[/.-]*} text=${text#"${text%%[/.-]*}"} text=${text#?}
      case $part in '' | *[!0-9a-f]*) ;; *) [ ${#part} != 64 ] || box=$part ;; esac
    done
  done < "$1"
}
# Succeeds if process $1 descends from process $2 through nothing but shells and programs that change the user.
scripted() {
  parent=$1
  while [ "$parent" != "$2" ]; do
    parent=$(sed -n 's/^PPid:[^0-9]*//p' "/proc/$parent/status" 2>/dev/null)
    wrapper=$(tr '\000' '\n' 2>/dev/null <"/proc/$parent/cmdline" | line)
    case ${wrapper##*[/-]} in sh | ash | bash | dash | ksh | zsh | su | sudo | runuser) ;; *) return 1 ;; esac
  done
}
# Reports `service` as the owner of process $1, or as a service that may restart it.
report_service() {
  unit=${service##*/} item=Kin-service
  case $service in
  */user@*) item=Kin-user-service ;;
  # It runs more than the node, and systemctl cannot disable it.
  */rc-local.service) ;;
  *)
    command -v systemctl >/dev/null 2>&1 || return 0
    shown=$(bound systemctl show -p MainPID -p ExecStart -- "$unit" 2>/dev/null </dev/null)
    main=$(printf '%s\n' "$shown" | sed -n 's/^MainPID=//p')
    case $main,$shown in "$1",* | 0,*kwbase*) emit "Kof-unit $1 $unit"; return 0 ;; esac
    if [ "$unit" = kaiwudb.service ] || scripted "$1" "$main"; then item=Kof-unit; fi
    ;;
  esac
  # A login may run in a service too, which restarts nothing.
  case $unit in ssh.* | sshd.* | ssh@* | sshd@* | *getty@*) return 0 ;; esac
  [ "$service" = "$own_service" ] || emit "$item $1 $unit"
}
# Reports the working directory of each node. Only its user and root can read it.
directories() (
  for file in $nodes; do
    process=${file%/cmdline}
    if cd -P "$process/cwd" 2>/dev/null; then directory=$PWD
    elif [ "${may_root:-}" = yes ]; then directory=$(bound sudo -n readlink "$process/cwd" 2>/dev/null </dev/null)
    else continue; fi
    case $directory in /proc/* | *' (deleted)') ;; /*) emit "Kdirectory ${process##*/} $directory" ;; esac
  done
)
if [ -n "$nodes" ]; then
  directories
  emit "Kowners $(stat -c '%n %U' $nodes 2>/dev/null)"
  tables= groups=
  for file in $nodes; do
    tables="$tables ${file%/cmdline}/limits" groups="$groups ${file%/cmdline}/cgroup"
  done
  grouped "/proc/$$/cgroup"
  own=$box own_service=$service
  # A shell reads byte by byte, so grep picks the files that name a service or a container.
  for file in $(grep -lE '\.service$|[0-9a-f]{64}' $groups 2>/dev/null); do
    pid=${file%/cgroup}
    pid=${pid##*/}
    grouped "$file"
    if [ -n "$box" ] && [ "$box" != "$own" ]; then emit "Kin-container $pid $box"
    elif [ -n "$service" ]; then report_service "$pid"; fi
  done
  emit "Klimits $(grep -e '^Max open files' -e '^Max locked memory' $tables /dev/null 2>/dev/null)"
fi
