engines=$1 container=$2 service=$3 output=$4 places=$5
shift 5
file() {
  if [ -f "$2" ] && [ -r "$2" ]; then
    emit "K$1-state there"
    head -c 4096 "$2" | tr -d '\000' | while IFS= read -r text || [ -n "$text" ]; do emit "K$1 $text"; done
  elif [ -e "$2" ] || [ -L "$2" ]; then emit "K$1-state denied"
  elif [ -d "${2%/*}" ] && [ ! -x "${2%/*}" ]; then emit "K$1-state denied"
  elif [ -d /etc/kaiwudb ] && [ ! -x /etc/kaiwudb ]; then emit "K$1-state denied"
  else emit "K$1-state absent"; fi
}
if [ -r /etc/os-release ]; then
  while IFS='=' read -r key value; do
    case $key in ID|VERSION_ID) value=${value#\"}; emit "Kos-$key ${value%\"}" ;; esac
  done < /etc/os-release
fi
machine=$(uname -rm)
emit "Kkernel ${machine% *}"
emit "Karch ${machine##* }"
emit "Kuser $(id -un)"
emit "Kname $(uname -n)"
{ read -r _ text _ </proc/meminfo && emit "Kmemory $text"; } 2>/dev/null
emit "Klogout $(at_logout </dev/null)"
emit "Ksudo $may_root"
if [ -n "$output" ]; then
  if [ ! -d "$output" ]; then emit 'Koutput absent'
  elif [ ! -w "$output" ] || [ ! -x "$output" ]; then emit 'Koutput denied'; fi
fi
file mode /etc/kaiwudb/info/MODE
file node /etc/kaiwudb/info/NODE
for place in "${HOME:-/}" "${HOME:-/}"/* /home/*/* /opt/* /usr/local/*; do
  [ -f "$place/deploy.sh" ] && grep -qi kaiwudb "$place/deploy.sh" 2>/dev/null || continue
  emit "Kdeploy $place/deploy.sh"
done
emit 'Kdeploy-looked yes'
if ! command -v systemctl >/dev/null 2>&1; then emit 'Kunit-state absent'
elif unit=$(bound systemctl show -p LoadState -p ActiveState -p UnitFileState -p MainPID -p User -p ExecStart \
  -p Environment -p EnvironmentFiles -p UnsetEnvironment -p NeedDaemonReload -p ExecStartPre -p ExecStop -p ExecStopPost \
  -p LimitNOFILE -p LimitMEMLOCK \
  -p WantedBy -p RequiredBy -p TriggeredBy -p BoundBy -p ConsistsOf -p StateDirectory \
  -p RuntimeDirectory -p CacheDirectory -p LogsDirectory -p ConfigurationDirectory \
  -p FragmentPath -p DropInPaths -p WorkingDirectory -p CPUQuotaPerSecUSec -p MemoryMax -- "$service" 2>/dev/null </dev/null) &&
  [ -n "$unit" ]; then
  emit 'Kunit-state there'
  printf '%s\n' "$unit" | while IFS= read -r text; do emit "Kunit $text"; done
  environment "$unit"
  compose "$unit"
  drop_ins "$unit"
  # Only a kwbase is asked for its release, because a wrapper may start a node.
  unit_program=${unit#*"ExecStart={ path="}
  unit_program=${unit_program%%" ; "*}
  case $unit_program in /*/kwbase) export unit_program ;; esac
  [ ! -e "/var/lib/kwdb-scale-install.${service%.service}" ] || emit 'Kunstarted yes'
  files=$(printf '%s\n' "$unit" | sed -n -E 's/^(FragmentPath|DropInPaths|EnvironmentFiles?)=([^(]*).*/\2/p')
  grep -ls -e '^[^#;]*--join' -- $files /dev/null </dev/null | while IFS= read -r text; do emit "Kjoin-file $text"; done
elif [ ! -d /run/systemd/system ]; then emit 'Kunit-state absent'
else emit 'Kunit-state denied'; fi
# Use sudo only if the login cannot inspect the container itself, because a rootless container is invisible to
# root. Without sudo, the answer of a Docker daemon covers all containers, but that of podman omits those of
# root.
inspect() {
  state=$(bound "$@" inspect --type container -f '{{.State.Status}} {{.Config.Image}} {{json .Path}} {{json .Args}} {{json .Config.Env}}' \
    "$container" 2>&1 </dev/null)
}
# An engine may be there for other work, and a refused sudo can lock the account.
is_container_named() {
  [ "$engines" != "$1" ] || return 0
  printf '%s\n' "${unit:-}" | grep -Eq '^ExecStart=.*(docker|podman)' ||
    head -n 1 /etc/kaiwudb/info/MODE 2>/dev/null | grep -q '^container'
}
seen() {
  via=
  inspect "$1" && return 0
  [ "$uid" != 0 ] || return 1
  # If there is no daemon, sudo does not help.
  case $state in *'annot connect to'*) [ -S /var/run/docker.sock ] || return 1 ;; esac
  if [ "$may_root" = yes ]; then via='sudo -n'; inspect $via "$1"; return; fi
  case $1:$state in docker:*[Nn]'o such '*) [ "$engines" = "$1" ] || return 1 ;; esac
  ! is_container_named "$1" || emit 'Kneeds-root yes'
  case ${1##*/} in podman*) state="${state##*
}; whether root has one cannot be seen without sudo" ;; esac
  return 1
}
engine=
for name in $engines; do
  command -v "$name" >/dev/null 2>&1 || continue
  engine=$name
  # The first podman command creates its storage, so do not run it if there is none: it then has no container
  # either. The parent directory proves nothing, because a podman with another storage may have created it.
  if [ "$name" = podman ] && [ "$engines" != podman ] && [ ! -e /var/lib/containers/storage ] &&
    [ ! -e "${HOME:-/root}/.local/share/containers/storage" ] && ! grep -qs '^ *graphroot' /etc/containers/storage.conf; then
    emit "Kcontainer-absent $name"
    continue
  fi
  if seen "$name"; then
    emit "Kcontainer $name $(printf '%s\n' "$state" | tail -n 1)"
    returns "$container" bound $via "$name"
    # With any policy, Docker starts a container that has failed when its daemon starts.
    [ "${policy:-no}" = no ] || [ -n "$kept" ] || emit 'Kcontainer-restarts yes'
    [ -z "$again" ] || [ "$engines" != "$name" ] || emit "Kcontainer-returns $again"
    break
  fi
  case $state in
  *'cannot be seen without sudo') emit "Kcontainer-unknown $name: $state" ;;
  *[Nn]'o such container'*|*[Nn]'o such object'*) emit "Kcontainer-absent $name" ;;
  *'annot connect to'*|*'onnection refused'*|*'s the docker daemon running'*)
    # A stopped daemon runs no container. But if the node is configured to run in one, its state is unknown.
    if [ -S /var/run/docker.sock ] || [ "$engines" = "$name" ]; then emit "Kcontainer-unknown $name: $(printf '%s' "$state" | line)"
    else emit "Kcontainer-absent $name"; fi ;;
  *) emit "Kcontainer-unknown $name: $(printf '%s' "$state" | line)" ;;
  esac
done
[ -n "$engine" ] || emit 'Kcontainer-absent none'
# Use cat: a shell reads one byte at a time, and this file then returns only its first byte.
[ -r /proc/sys/vm/max_map_count ] && emit "Kmaps $(cat /proc/sys/vm/max_map_count)"
if stat -c %a / >/dev/null 2>&1; then
  for path in /tmp/kaiwudb_certs /tmp/kaiwudb_certs.tar.gz "${HOME:-/root}"/kaiwudb_certs.tar.gz "${HOME:-/root}"/kaiwudb_certs \
    "${HOME:-/root}"/*/kaiwudb_certs.tar.gz "${HOME:-/root}"/kaiwudb_files/certs /home/*/kaiwudb_certs.tar.gz \
    /home/*/*/kaiwudb_certs.tar.gz /opt/*/kaiwudb_certs.tar.gz /usr/local/kaiwudb/kaiwudb_certs.tar.gz \
    /home/*/kaiwudb_files/certs /etc/kaiwudb/certs/kaiwudb_certs.tar.gz /etc/kaiwudb/certs/kw-certs.tar.gz /etc/kaiwudb/before-join; do
    [ -e "$path" ] && emit "Kleft $(stat -c '%a %U' "$path") $path"
  done
  emit 'Kleft-looked yes'
fi
export may_root
"$@" </dev/null
code=$?
# Runs on the machine, whose kernel also knows the processes of its containers.
users "$places" | while IFS= read -r text; do emit "Kuse $text"; done
emit 'Kuse-looked yes'
emit "Kclock $(date +%s.%N)"
emit "Z$code"
