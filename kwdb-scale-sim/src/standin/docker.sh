#!/bin/sh
# A stand-in for docker and docker-compose on a host whose one container is KWDB's, for tests. What runs in it runs on the
# machine itself: what is mounted and published is honoured by changing its command lines.
# The tree of the host lies under '@ROOT@'.
top='@ROOT@'
box=$top/run/kwdb-scale-standin/container
image=$top/var/lib/docker/kwdb

die() { echo "$1" >&2; exit 1; }
say() { printf '%s\n' "$1"; }
told() { cat "$box/$1" 2>/dev/null; }
lives() {
  [ -n "$1" ] && [ -d "/proc/$1" ] || return 1
  case $(sed -n 's/^State:[^A-Z]*\([A-Z]\).*/\1/p' "/proc/$1/status" 2>/dev/null) in '' | Z | X) return 1 ;; esac
}
up() { lives "$(told pid)"; }

# What leads into a container with the mounts and ports `OUTSIDE:INSIDE` of $1, as a program for sed. A path that is not
# mounted is the container's own.
border() {
  for pair in $1; do
    outside=${pair%%:*} inside=${pair#*:}
    case $pair in
    /*) say "s,\(^\|[ =]\)$inside\([/ ]\|\$\),\1$outside\2,g" ;;
    *) say "s,\(0\.0\.0\.0\|127\.0\.0\.1\):$inside\( \|\$\),\1:$outside\2,g" ;;
    esac
  done
  say "s,\(^\|[ =]\)/kaiwudb/bin/,\1$image/bin/,g"
  say "s,\(^\|[ =]\)/kaiwudb/,\1$box/own/,g"
}
# What a compose file mounts and publishes.
pairs() { sed -n 's/^ *- \([^ :]*:[^ :]*\)$/\1/p' "$1" | grep -v ^/dev:; }
quoted() { printf "'%s' " "$(printf '%s' "$1" | sed "s/'/'\\\\''/g")"; }

# Runs a command in a container: $1 as for `border`, $2 whether it is given a terminal.
enter() {
  program=$(border "$1") terminal=$2 port=26257 line=
  for pair in $1; do case $pair in *[!0-9]:*) ;; *:26257) port=${pair%:*} ;; esac; done
  shift 2
  for word do line="$line$(quoted "$(printf '%s' "$word" | sed "$program")")"; done
  cd "$image/bin" || exit 1
  export KWBASE_HOST="127.0.0.1:$port"
  if [ -n "$terminal" ]; then exec script -qec "$line" /dev/null; fi
  eval "exec $line"
}
wants_terminal() {
  terminal=yes
  [ -t 0 ] || die 'the input device is not a TTY'
}

docker() {
  verb=$1 terminal= mounts= format= all= name=
  shift
  case $verb in
  ps)
    while [ $# -gt 0 ]; do case $1 in -a) all=yes ;; esac; shift; done
    if up; then echo 'Up 5 seconds'
    elif [ -n "$all" ] && [ -e "$box/id" ]; then echo "Exited ($(told code)) 5 seconds ago"; fi
    ;;
  exec)
    while :; do
      case $1 in -it | -t) wants_terminal ;; -i) ;; *) break ;; esac
      shift
    done
    [ "$1" = kaiwudb-container ] && [ -e "$box/id" ] || die "Error response from daemon: No such container: $1"
    up || die "Error response from daemon: Container $1 is not running"
    shift
    enter "$(pairs "$box/file")" "$terminal" "$@"
    ;;
  run)
    while :; do
      case $1 in
      -it | -t) wants_terminal ;;
      -w | --name) shift ;;
      -v?*) mounts="$mounts ${1#-v}" ;;
      -*) ;;
      *) break ;;
      esac
      shift
    done
    [ "$1" = '@IMAGE@' ] || die "Unable to find image '$1' locally"
    shift
    enter "$mounts" "$terminal" "$@"
    ;;
  inspect)
    while [ $# -gt 0 ]; do
      case $1 in -f) format=$2; shift ;; --type) shift ;; *) name=$1 ;; esac
      shift
    done
    [ "$name" = kaiwudb-container ] && [ -e "$box/id" ] || { echo; die "Error: No such container: $name"; }
    running=false state=exited
    if up; then running=true state=running; fi
    printf '%s\n' "$format" | sed "s,{{.Id}},$(told id),; s,{{.RestartCount}},$(told restarts),; s,{{.State.Running}},$running,
      s,{{.State.Status}},$state,; s,{{.Config.Image}},@IMAGE@,; s,{{json .Path}},\"/bin/bash\",; s,{{json .Args}},[\"-c\"],
      s,{{.HostConfig.RestartPolicy.Name}},on-failure,; s,{{json .Config.Env}},[],; s,{{index .*}},,"
    ;;
  rm)
    ! up || die 'Error response from daemon: You cannot remove a running container'
    rm -rf "$box"
    echo "$1"
    ;;
  *) die "docker: '$verb' is not a docker command." ;;
  esac
}

# Goes on for as long as the container does, which is started again when it fails.
attached() {
  while :; do
    (
      cd "$image/bin" || exit 1
      # The container's shell has what the file of its environment says.
      set -a
      . "$top/etc/kaiwudb/script/kaiwudb_env"
      exec setsid bash -c "exec $(told line)"
    ) </dev/null &
    echo $! >"$box/pid"
    wait $!
    code=$?
    echo "$code" >"$box/code"
    [ "$code" != 0 ] && [ ! -e "$box/stopped" ] && grep -q 'restart: on-failure' "$box/file" || exit 0
    echo $(($(told restarts) + 1)) >"$box/restarts"
    sleep 0.2
  done
}

compose() {
  [ "$1" != --compatibility ] || shift
  file=docker-compose.yml
  case $1 in
  up)
    [ -f $file ] || die "Can't find a suitable configuration file in this directory or any parent."
    # Made anew where the file is another one than it was made by.
    if ! cmp -s $file "$box/file"; then
      rm -rf "$box"
      mkdir -p "$box"
      cp $file "$box/file"
      # Before its id: a container that is there tells how often it was restarted.
      echo 0 >"$box/restarts"
      date +%s%N >"$box/id"
    fi
    echo 0 >"$box/restarts"
    rm -f "$box/stopped"
    # A variable is replaced by that of docker-compose's own environment; of two dollars one is left.
    grep /kaiwudb/bin/kwbase $file | sed 's/\$\$/\a/g; s/\$KAIWUDB_START_ARG//g; s/\a/$/g' | sed "$(border "$(pairs $file)")" >"$box/line"
    # Its command line names the address: by that a stop knows the process where all hosts have the loopback addresses.
    exec "$0" attached "$(sed -n 's/.*--advertise-addr=\([^ ]*\).*/\1/p' $file)"
    ;;
  attached) attached ;;
  stop)
    [ -e "$box/id" ] || exit 0
    : >"$box/stopped"
    # Fault: what has not ended after 10 s is killed.
    kill "$(told pid)" 2>/dev/null
    tries=0
    while up && [ $tries -lt 200 ]; do tries=$((tries + 1)); sleep 0.05; done
    ! up || kill -KILL "$(told pid)"
    ;;
  *) die "No such command: $1" ;;
  esac
}

case ${0##*/} in docker-compose) compose "$@" ;; *) docker "$@" ;; esac
