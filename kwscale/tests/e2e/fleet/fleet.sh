#!/bin/bash
# Hosts for tests, in namespaces of this machine, with a real systemd, logind, sshd and sudo. logind has KillUserProcesses=yes.
#
#   fleet.sh image               make the base image in FLEET_IMAGE, with debootstrap; only this needs the network
#   fleet.sh up                  boot db1 to db4, and the operator's machine adm, in FLEET_DIR
#   fleet.sh add HOST...         boot more hosts: db5, db6, db7
#   fleet.sh down                end all hosts and delete them
#   fleet.sh run HOST LINE       run a shell command as root
#   fleet.sh ssh HOST LINE       run one in an SSH session of the user ops, who has sudo and a key for all hosts
#   fleet.sh reboot HOST
#   fleet.sh cut-power HOST
#
# With FLEET_ENGINE=1, `up` starts Docker on db1 to db4. They may make device nodes and write their own /proc/sys/net. They cannot
# grant `privileged`, or limits above this machine's. The other hosts have no docker and no docker-compose.
#
# dbN has the address 10.77.5.(10+N). Every host sees FLEET_DIR/shared at /run/kwdb-lab. Needs root and cgroup v2.
#
# The hosts have no route out. They see /proc/sys and /sys read-only and no disk devices, and cannot set the clock, load
# modules or reboot this machine. vm.max_map_count is a private file on each host, since database units write it.
# This keeps accidents in. It is no security boundary: root on a host is root.
# Shared with this machine: kernel, clock, memory, cores, the file system's free space, and its hard limits.
set -euo pipefail

SELF=$(readlink -f "$0")
DIR=${FLEET_DIR:-}
NAME=${DIR##*/}
IMAGE=$FLEET_IMAGE
NET=10.77.5
PACKAGES=systemd,systemd-sysv,dbus,libpam-systemd,openssh-server,openssh-client,sudo,iproute2,procps,openssl
PACKAGES+=,tzdata,lsof,net-tools,iputils-ping,docker.io,docker-compose
DROP=-sys_boot,-sys_time,-sys_module,-sys_rawio,-syslog,-mknod,-wake_alarm,-block_suspend,-mac_admin,-mac_override
DROP+=,-audit_control,-audit_read,-sys_pacct,-sys_tty_config
MASKED=(
  apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer
  systemd-tmpfiles-clean.timer systemd-timesyncd.service systemd-resolved.service systemd-networkd.service
  systemd-networkd.socket systemd-udevd.service systemd-udev-trigger.service systemd-udevd-control.socket
  systemd-udevd-kernel.socket systemd-sysctl.service systemd-modules-load.service modprobe@.service
  kmod-static-nodes.service systemd-binfmt.service proc-sys-fs-binfmt_misc.automount proc-sys-fs-binfmt_misc.mount
  systemd-remount-fs.service systemd-random-seed.service systemd-pstore.service systemd-journald-audit.socket
  dev-hugepages.mount sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount
  sys-fs-fuse-connections.mount getty.target console-getty.service getty-static.service
  sleep.target suspend.target hibernate.target kexec.target
)
STATE=$DIR/fleet
CGROOT=$(findmnt -n -t cgroup2 -o TARGET | head -n 1)

die() { echo "fleet: $*" >&2; exit 1; }
hosts() { ls "$STATE/hosts" 2>/dev/null; }
known() { [[ ${1:-} =~ ^(adm|db[0-9]+)$ && -d $STATE/hosts/$1 ]] || die "no such host: ${1:-}"; }
number() { if [ "$1" = adm ]; then echo 10; else echo $((10 + ${1#db})); fi; }
cgroup() { echo "$(cat "$STATE/cgroup")/$1"; }
born() { sed 's/.*) //' "/proc/$1/stat" 2>/dev/null | awk '$1 != "Z" { print $20 }'; }

# Prints the pid of the host's systemd; fails if it is off. The start time guards against a reused pid.
init_pid() {
  local pid since
  { read -r pid since <"$STATE/hosts/$1/pid"; } 2>/dev/null && [ "$(born "$pid")" = "$since" ] && echo "$pid"
}

# Only in a mount namespace of the host's own.
mount_root() {
  local at=$STATE/hosts/$1
  mount -t overlay -o "lowerdir=$IMAGE,upperdir=$at/upper,workdir=$at/work" overlay "$at/root"
}

image() {
  local at=$STATE/hosts/$1
  rm -rf --one-file-system "$at"
  mkdir -p "$at"
  mkdir -m 755 "$at"/{root,upper,work}
  [[ -z ${FLEET_ENGINE:-} || $1 != db[1-4] ]] || mkdir "$at/engine"
  unshare --mount --pid --fork "$SELF" _image "$1"
}

# Copies the shared libraries of a program that a directory lacks.
add_libraries() {
  local library
  for library in $(ldd "$1" | awk '$3 ~ /^\// { print $3 }'); do
    [ -e "$2/${library##*/}" ] || cp "$library" "$2"
  done
}

fill_image() {
  local host=$1 root=$STATE/hosts/$1/root unit
  [ $$ = 1 ] || die "internal command"
  mount_root "$host"
  echo "$host" >"$root/etc/hostname"
  cp "$STATE/etc-hosts" "$root/etc/hosts"
  : >"$root/etc/resolv.conf"
  tr -d - </proc/sys/kernel/random/uuid >"$root/etc/machine-id"
  rm -f "$root"/var/lib/dbus/machine-id "$root"/etc/ssh/ssh_host_*
  cp "$STATE/keys/$host" "$root/etc/ssh/ssh_host_ed25519_key"
  cp "$STATE/keys/$host.pub" "$root/etc/ssh/ssh_host_ed25519_key.pub"
  echo 'HostKey /etc/ssh/ssh_host_ed25519_key' >"$root/etc/ssh/sshd_config.d/fleet.conf"
  for unit in "${MASKED[@]}"; do ln -sf /dev/null "$root/etc/systemd/system/$unit"; done
  if [ ! -d "$STATE/hosts/$host/engine" ]; then
    rm -f "$root"/usr/bin/{docker,docker-compose}
    for unit in docker.service docker.socket containerd.service; do ln -sf /dev/null "$root/etc/systemd/system/$unit"; done
  fi
  [ -z "${KWDB_SCALE_KWBASE:-}" ] || add_libraries "$KWDB_SCALE_KWBASE" "$root"/usr/lib/*-linux-gnu
  echo KillUserProcesses=yes >>"$root/etc/systemd/logind.conf"
  chroot "$root" useradd -m -s /bin/bash ops
  echo 'ops ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/ops"
  chmod 440 "$root/etc/sudoers.d/ops"
  install -d -m 700 "$root/home/ops/.ssh"
  cp "$STATE/keys/ops" "$root/home/ops/.ssh/id_ed25519"
  cp "$STATE/keys/ops.pub" "$root/home/ops/.ssh/authorized_keys"
  cp "$STATE/known_hosts" "$root/home/ops/.ssh/known_hosts"
  chroot "$root" chown -R ops:ops /home/ops
}

# Runs as PID 1 of the new namespaces, and becomes systemd.
become_host() {
  local host=$1 root=$STATE/hosts/$1/root node path
  [ $$ = 1 ] || die "internal command"
  [ ! -d "$STATE/hosts/$host/engine" ] || DROP=${DROP/,-mknod/}
  mount_root "$host"
  cd "$root"
  mount -t tmpfs -o mode=755,nosuid,nodev tmpfs run
  mount -t tmpfs -o mode=755,nosuid tmpfs dev
  for node in null:1:3 zero:1:5 full:1:7 random:1:8 urandom:1:9 tty:5:0; do
    IFS=: read -r path major minor <<<"$node"
    mknod -m 666 "dev/$path" c "$major" "$minor"
  done
  mkdir dev/pts dev/shm run/fleet run/kwdb-lab
  mount --bind "$DIR/shared" run/kwdb-lab
  mount -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 devpts dev/pts
  mount -t tmpfs -o mode=1777,nosuid,nodev tmpfs dev/shm
  ln -s pts/ptmx dev/ptmx
  mount -t proc proc proc
  mount --bind proc/sys proc/sys
  if [ -d ../engine ]; then
    # Docker's overlays cannot be on an overlay.
    mkdir -p var/lib/docker
    mount --bind ../engine var/lib/docker
    mount --bind proc/sys/net proc/sys/net
    # A simulated node reaches its simulator through /dev, which the installer's container mounts.
    mkdir dev/kwdb-lab
    mount --bind "$DIR/shared" dev/kwdb-lab
  fi
  mount -o remount,bind,ro proc/sys
  for path in sysrq-trigger kmsg; do [ ! -e "proc/$path" ] || mount --bind dev/null "proc/$path"; done
  cat /proc/sys/kernel/random/uuid >run/fleet/boot_id
  echo 65530 >run/fleet/max_map_count
  mount --bind run/fleet/boot_id proc/sys/kernel/random/boot_id
  mount --bind run/fleet/max_map_count proc/sys/vm/max_map_count
  mount -t sysfs -o ro sysfs sys
  mount -t cgroup2 cgroup2 sys/fs/cgroup
  hostname "$host"
  mkdir -p .old
  pivot_root . .old
  cd /
  hash -r
  umount -l /.old
  rmdir /.old
  exec env -i container=fleet /usr/bin/setpriv --bounding-set "$DROP" /lib/systemd/systemd </dev/null >/dev/null 2>&1
}

# Takes away what a host that has ended leaves: its cable and its cgroups.
unplug() {
  local group
  group=$(cgroup "$1")
  ip -n "$NAME" link del "v$1" 2>/dev/null || true
  ip netns del "$NAME-$1" 2>/dev/null || true
  for _ in $(seq 50); do
    [ -d "$group" ] || break
    find "$group" -depth -type d -exec rmdir {} + 2>/dev/null || sleep 0.2
  done
  rm -f "$STATE/hosts/$1/pid"
}

switch_on() {
  local host=$1 ns=$NAME-$1 n group parent pid=
  init_pid "$host" >/dev/null && return
  unplug "$host"
  n=$(number "$host")
  group=$(cgroup "$host")
  ip netns add "$ns"
  ip -n "$NAME" link add "v$host" type veth peer name eth0 address "$(printf 02:77:00:00:00:%02x "$n")" netns "$ns"
  ip -n "$NAME" link set "v$host" master br0 up
  ip -n "$ns" addr add "$NET.$n/24" dev eth0
  ip -n "$ns" link set eth0 up
  ip -n "$ns" link set lo up
  mkdir -p "$group"
  (
    echo "$BASHPID" >"$group/cgroup.procs"
    exec setsid nsenter --net="/run/netns/$ns" unshare --fork --pid --mount --uts --ipc --cgroup "$SELF" _host "$host"
  ) </dev/null >"$STATE/hosts/$host/boot.log" 2>&1 &
  parent=$!
  disown
  for _ in $(seq 100); do
    pid=$(pgrep -P "$parent" -x systemd) && break
    sleep 0.1
  done
  [ -n "$pid" ] || die "$host does not boot: $(cat "$STATE/hosts/$host/boot.log")"
  echo "$pid $(born "$pid")" >"$STATE/hosts/$host/pid"
}

await_sshd() {
  for _ in $(seq 120); do
    (login "$1" true) </dev/null >/dev/null 2>&1 && return
    sleep 0.5
  done
  die "$1: no login after a minute; try: $0 run $1 journalctl -b"
}

await_end() {
  for _ in $(seq $(($2 * 5))); do
    init_pid "$1" >/dev/null || return 0
    sleep 0.2
  done
  return 1
}

cut_power() {
  local pid
  if pid=$(init_pid "$1"); then
    ip -n "$NAME" link set "v$1" down      # first, so that no peer gets a FIN or a reset
    kill -KILL "$pid"
    await_end "$1" 60 || die "$1 does not end"
  fi
  unplug "$1"
}

power_off() {
  local pid
  if pid=$(init_pid "$1"); then
    kill -RTMIN+4 "$pid"                   # systemd's signal for poweroff.target
    await_end "$1" 200 || echo "fleet: $1 did not shut down; cutting its power" >&2
  fi
  cut_power "$1"
}

console() {
  local host=$1 pid group
  shift
  pid=$(init_pid "$host") || die "$host is off"
  group=$(cgroup "$host")/console
  mkdir -p "$group"
  echo "$BASHPID" >"$group/cgroup.procs"
  exec nsenter -t "$pid" -m -u -i -n -p -C -r -w env -i HOME=/root "TERM=${TERM:-dumb}" \
    PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin setpriv --bounding-set "$DROP" /bin/bash -c "$1"
}

login() {
  local host=$1
  shift
  # The default key exchange takes several times the processor time of this one.
  exec nsenter --net="/run/netns/$NAME" ssh -F /dev/null -i "$STATE/keys/ops" -o IdentitiesOnly=yes -o BatchMode=yes \
    -o "UserKnownHostsFile=$STATE/known_hosts" -o ConnectTimeout=5 -o LogLevel=ERROR -o KexAlgorithms=curve25519-sha256 \
    "ops@$NET.$(number "$host")" "$@"
}

up() {
  local host
  [ ! -e "$STATE" ] || die "a fleet is in $STATE already; take it down first"
  [ ! -e "/run/netns/$NAME" ] || die "the network namespace $NAME exists"
  [ -n "$CGROOT" ] || die "no cgroup2 file system is mounted"
  install -d -m 700 "$STATE" "$STATE/keys"
  echo "$CGROOT$(sed -n 's|^0::||p' /proc/self/cgroup | sed 's|/$||')/$NAME" >"$STATE/cgroup"
  ssh-keygen -q -t ed25519 -N '' -C ops -f "$STATE/keys/ops"
  echo '127.0.0.1 localhost' >"$STATE/etc-hosts"
  for host in adm db{1..7}; do
    ssh-keygen -q -t ed25519 -N '' -C "$host" -f "$STATE/keys/$host"
    echo "$host,$NET.$(number "$host") $(cat "$STATE/keys/$host.pub")" >>"$STATE/known_hosts"
    echo "$NET.$(number "$host") $host" >>"$STATE/etc-hosts"
  done
  ip netns add "$NAME"
  ip -n "$NAME" link set lo up
  ip -n "$NAME" link add br0 address 02:77:00:00:00:01 type bridge
  ip -n "$NAME" addr add "$NET.1/24" dev br0
  ip -n "$NAME" link set br0 up
  add adm db{1..4}
}

add() {
  local host
  for host; do
    [[ $host =~ ^(adm|db[1-7])$ && ! -e $STATE/hosts/$host ]] || die "$host is no host that can be added"
    image "$host"
    switch_on "$host"
  done
  for host; do await_sshd "$host"; done
}

down() {
  local host
  [ -e "$STATE/cgroup" ] || die "no fleet in $STATE"
  for host in $(hosts); do cut_power "$host"; done
  rmdir "$(cat "$STATE/cgroup")" 2>/dev/null || true
  ip netns del "$NAME" 2>/dev/null || true
  rm -rf --one-file-system "$STATE"
}

command=$1
shift
[ "$(id -u)" = 0 ] || die "needs root"
case $command in
  image)
    [ "$(cat "$IMAGE/.packages" 2>/dev/null)" != "$PACKAGES" ] || exit 0
    rm -rf --one-file-system "$IMAGE" "$IMAGE.part"
    mkdir -p "$IMAGE.part"
    unshare --mount debootstrap --variant=minbase --include="$PACKAGES" bookworm "$IMAGE.part" >/dev/null
    echo "$PACKAGES" >"$IMAGE.part/.packages"
    exec mv -T "$IMAGE.part" "$IMAGE"
    ;;
  up | add | down) "$command" "$@"; exit ;;
esac
known "${1:-}"
case $command in
  _host) become_host "$1" ;;
  _image) fill_image "$1" ;;
  run) console "$@" ;;
  ssh) login "$@" ;;
  reboot) power_off "$1"; switch_on "$1"; await_sshd "$1" ;;
  cut-power) cut_power "$1" ;;
  *) die "unknown command: $command" ;;
esac
