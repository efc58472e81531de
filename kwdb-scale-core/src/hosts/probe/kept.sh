grouped() {
  box= service=
  [ -r "$1" ] || return 0
  while IFS= read -r text; do
    if [ -z "$service" ]; then case $text in */*.service) service=${text##*/} ;; esac; fi
    while [ -z "$box" ] && [ -n "$text" ]; do
      part=${text%%[/.-]*} text=${text#"${text%%[/.-]*}"} text=${text#?}
      case $part in '' | *[!0-9a-f]*) ;; *) [ ${#part} != 64 ] || box=$part ;; esac
    done
  done < "$1"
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
  own=$box
  # A shell reads byte by byte, so grep picks the files that name a service or a container.
  for file in $(grep -lE '\.service$|[0-9a-f]{64}' $groups 2>/dev/null); do
    pid=${file%/cgroup}
    pid=${pid##*/}
    grouped "$file"
    if [ -n "$box" ] && [ "$box" != "$own" ]; then emit "Kin-container $pid $box"
    elif [ -n "$service" ] && command -v systemctl >/dev/null 2>&1; then
      shown=$(bound systemctl show -p MainPID -p ExecStart -- "$service" 2>/dev/null </dev/null)
      case $(printf '%s\n' "$shown" | sed -n 's/^MainPID=//p'),$shown in
      "$pid",* | 0,*kwbase*) emit "Kof-unit $pid $service" ;;
      esac
    fi
  done
  emit "Klimits $(grep -e '^Max open files' -e '^Max locked memory' $tables /dev/null 2>/dev/null)"
fi
