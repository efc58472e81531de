#!/bin/sh
# A stand-in for docker and docker-compose, for tests, on a host whose only container is KWDB's. Commands run
# directly on the machine. Mounts and published ports are emulated by rewriting their command lines.
# The host's files are under '@ROOT@'.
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

# Prints a sed program that maps paths and ports inside the container to those outside. $1 lists the mounts
# and ports as `OUTSIDE:INSIDE`. Unmounted paths map to a private directory of the container.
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
# Prints the mounts and published ports of a compose file.
pairs() { sed -n 's/^ *- \([^ :]*:[^ :]*\)$/\1/p' "$1" | grep -v ^/dev:; }
quoted() { printf "'%s' " "$(printf '%s' "$1" | sed "s/'/'\\\\''/g")"; }

# Runs a command in a container. $1 is as for `border`, and $2 is non-empty if the command gets a terminal.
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

# Runs the container in the foreground, and restarts it when it fails.
attached() {
  while :; do
    (
      cd "$image/bin" || exit 1
      # Export the variables of the environment file to the container's shell.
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
    # Recreate the container if the compose file has changed.
    if ! cmp -s $file "$box/file"; then
      rm -rf "$box"
      mkdir -p "$box"
      cp $file "$box/file"
      # Write this before the id, so that an existing container always has a restart count.
      echo 0 >"$box/restarts"
      date +%s%N >"$box/id"
    fi
    echo 0 >"$box/restarts"
    rm -f "$box/stopped"
    # Compose expands variables from its own environment, and turns two dollar signs into one.
    grep /kaiwudb/bin/kwbase $file | sed 's/\$\$/\a/g; s/\$KAIWUDB_START_ARG//g; s/\a/$/g' | sed "$(border "$(pairs $file)")" >"$box/line"
    # Put the address on the command line. A stop identifies the process by it when all hosts share the
    # loopback addresses.
    exec "$0" attached "$(sed -n 's/.*--advertise-addr=\([^ ]*\).*/\1/p' $file)"
    ;;
  attached) attached ;;
  stop)
    [ -e "$box/id" ] || exit 0
    : >"$box/stopped"
    # Fault: a node that has not exited after 10 s is killed.
    kill "$(told pid)" 2>/dev/null
    tries=0
    while up && [ $tries -lt 200 ]; do tries=$((tries + 1)); sleep 0.05; done
    ! up || kill -KILL "$(told pid)"
    ;;
  *) die "No such command: $1" ;;
  esac
}

case ${0##*/} in docker-compose) compose "$@" ;; *) docker "$@" ;; esac
