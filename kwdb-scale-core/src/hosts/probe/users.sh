# Finds the processes that use the directories of a node, from the tables of the kernel. A node holds a lock
# on the file LOCK of each store, whatever path it was started with. This script takes no lock itself. It
# needs `sees_all`.

# Prints the device and inode of a directory and of all its ancestors, in one line.
ancestors() {
  set -- "$1/."
  above=
  while [ $# -lt 24 ]; do
    eval "above=\${$#}"
    set -- "$@" "$above/.."
  done
  echo $(stat -L -c '%d %i' "$@" 2>/dev/null)
}

# Runs where the directories are, which may be a container. The last argument selects the output:
# locks: for each non-empty directory, the device and inode of its LOCK (0 0 without one), and the type of the
# file system.
# above: for each non-empty directory, the output of `ancestors`.
# files: the device and inode of every file below the directories, one per line. It fails after 20 s.
places() {
  wanted=
  eval "wanted=\${$#}"
  number=0 last=$#
  for dir do
    number=$((number + 1))
    [ "$number" -lt "$last" ] || break
    [ -d "$dir" ] || continue
    if [ "$wanted" = files ]; then
      limit=
      if timeout 20 true 2>/dev/null; then limit='timeout 20'; fi
      # The first find needs no stat for each file, but not every find has -printf. In an overlay, a file may
      # have another device than its directory.
      form=$(stat -L -c %d "$dir/") || return 1
      [ "$(stat -f -c %t "$dir/")" != 794c7630 ] || form=%D
      $limit find "$dir/" -xdev -type f -printf "$form %i\n" 2>/dev/null ||
        $limit find "$dir/" -xdev -type f -exec stat -c '%d %i' {} + || return 1
      continue
    fi
    [ -r "$dir" ] && [ -x "$dir" ] || { echo "closed $dir"; continue; }
    used "$dir/" || continue
    if [ "$wanted" = above ]; then ancestors "$dir"; continue; fi
    if [ -e "$dir/LOCK" ]; then lock=$(stat -L -c '%d %i' "$dir/LOCK") || return 1; else lock='0 0'; fi
    kind=$(stat -f -c %t "$dir/") || return 1
    echo "$lock $kind"
  done
}

# Prints the open regular files of all visible processes, or of process $1: device, inode and path in /proc.
opened() {
  find -L /proc/${1:-[0-9]*}/fd -maxdepth 1 -type f -exec stat -L -c '%d %i %n' {} + 2>/dev/null
}

# Succeeds and prints the reason if some locks on a file system of type $1 may be invisible from here.
unseen() {
  case $1 in
  # overlayfs: the layer of a container, which no process outside of it uses.
  794c7630) return 1 ;;
  # ext, xfs, btrfs, tmpfs, zfs, f2fs, jfs, bcachefs
  ef53 | 58465342 | 9123683e | 1021994 | 2fc12fc1 | f2f52010 | 3153464a | ca451a4e) ;;
  *) echo "they are on a file system (type $1) that other machines or programs may use"; return 0 ;;
  esac
  # The fixed inode number of the initial pid namespace.
  space=$(readlink /proc/self/ns/pid)
  [ "$space" != 'pid:[4026531836]' ] || return 1
  echo 'commands run in a container there, which shows no processes outside of it'
}

# Prints the ids of the processes that lock a file, given by device and inode. The id is 0 if the kernel does
# not report it.
lockers() {
  major=$((($1 >> 8) & 4095)) minor=$((($1 & 255) | (($1 >> 12) & 1048320)))
  key=$(printf '%02x:%02x:%s' "$major" "$minor" "$2")
  grep -F ":$2 " /proc/locks | while read -r number type mode access pid at rest; do
    [ "$type" != '->' ] || continue
    case $at in
    "$key") ;;
    00:*:"$2")
      # For a file system without a real device, /proc/locks may name another device than `stat`.
      [ "$major" = 0 ] || continue
      if ls "/proc/$pid/fd/" >/dev/null 2>&1; then
        opened "$pid" | grep -q "^$1 $2 " || continue
      fi ;;
    *) continue ;;
    esac
    case $pid in '' | *[!0-9]*) pid=0 ;; esac
    echo "$pid"
  done
}

# Prints `node` if a process was started as a node, and otherwise `lock`.
role() {
  case $(tr '\0' '\n' 2>/dev/null < "/proc/$1/cmdline" | sed -n 2p) in
  start | start-single-replica | start-single-node) echo node ;;
  *) echo lock ;;
  esac
}

# Prints the ids of nodes that were started with one of the directories, or with one above or below. This
# finds time-series data, which has no lock. It starts no process per node, because a machine may run many.
# The argument is the output of `places` for `above`.
# This guards a deletion within the same script, so it cannot use the parser in `start_command`. A test
# compares the two.
beside() {
  own=$1
  started=$(grep -l -e start /proc/[0-9]*/cmdline 2>/dev/null)
  [ -n "$started" ] || return 0
  {
    printf '%s\n' "$own" | sed 's/^/own /'
    # Stat the directories of each node as its process sees them, and their ancestors. /dev/null makes head
    # print file names. No command line exceeds 2 MiB.
    head -c 2097152 $started /dev/null 2>/dev/null | tr '\000' '\n' | awk '
      /^==> \/proc\/[0-9]+\/cmdline <==$/ { split($2, part, "/"); pid = part[3]; word = node = follows = 0; next }
      ++word == 2 { node = /^start(-single-replica|-single-node)?$/ }
      word < 3 || !node { next }
      !follows && /^(-s|--(ts-)?store)$/ { follows = 1; next }
      follows || sub(/^(-s=?|--(ts-)?store=)/, "") {
        dir = $0
        follows = 0
        sub(/^path=/, "", dir); sub(/^.*,path=/, "", dir); sub(/,attrs=.*/, "", dir); sub(/,size=.*/, "", dir)
        dir = "/proc/" pid (dir ~ /^\// ? "/root" : "/cwd/") dir "/."
        for (i = 0; i < 24; i++) { print dir; dir = dir "/.." }
      }' | tr '\n' '\000' | xargs -0 stat -L -c '%d %i %n' 2>/dev/null
  } | awk '
    $1 == "own" { is[$2 " " $3]; for (i = 4; i < NF; i += 2) above[$i " " $(i + 1)]; next }
    ($1 " " $2) in is || /\/\.$/ && ($1 " " $2) in above { split($3, part, "/"); print part[3] }'
}

# Prints a line for each process: how it uses the directory, its id, its user and its name. Arguments: `lock`,
# `data` or `file`, and the ids.
named() {
  how=$1 told=' '
  shift
  for pid do
    case $told in *" $pid "*) continue ;; esac
    told="$told$pid "
    as=$(role "$pid")
    case $how$as in
    data* | filenode) as=data ;;
    file*) as='file' ;;
    esac
    name= user=$(stat -c %U "/proc/$pid" 2>/dev/null)
    { read -r name < "/proc/$pid/comm"; } 2>/dev/null
    echo "$as $pid ${user:--} ${name:--}"
  done
}

# Prints a line for each lock holder, beginning with `node` or `lock`. Adds `unseen` and the reason if there
# may be invisible ones, or `unknown` and the reason if the locks cannot be read. The argument is a command
# for `eval` that runs `places` where the directories are.
holders() {
  [ -r /proc/locks ] || { echo 'unknown the host has no /proc/locks'; return; }
  found=$(eval "$1 locks" 2>/dev/null </dev/null) || { echo 'unknown its directories cannot be looked at'; return; }
  [ -n "$found" ] || return 0
  why= pids=
  while read -r device inode kind; do
    if [ "$device" = closed ]; then
      why="unknown the login has no permission to read $inode${kind:+ $kind}"
      continue
    fi
    reason=$(unseen "$kind") && why="unseen $reason"
    [ "$inode" = 0 ] || pids="$pids $(lockers "$device" "$inode")"
  done <<END
$found
END
  named lock $pids
  [ -z "$why" ] || echo "$why"
}

# Fails if the directories or open files of some process cannot be read. Even without `hidepid`, that needs root for other users' processes.
sees_files() {
  # Root with CAP_SYS_PTRACE can read all processes.
  case $(id -u)$(sed -n 's/^CapEff:.*\(.\)....$/\1/p' /proc/self/status) in 0[89a-f]) return 0 ;; esac
  for process in /proc/[0-9]*; do
    [ -r "$process/fd" ] && [ -e "$process/root" ] && continue
    # A process that has ended has no command line.
    [ -z "$(head -c 1 "$process/cmdline" 2>/dev/null | tr '\000' x)" ] || return 1
  done
}

# Prints a line for each process that uses the directories. It looks for lock holders (`node`, `lock`), then
# for nodes with data there (`data`), then for open files (`file`). Prints `unknown` and the reason if it
# cannot decide. The argument is that of `holders`.
users() {
  said=$(holders "$1")
  case $said in
  'node '* | 'lock '*) printf '%s\n' "$said" | grep -v '^un'; return ;;
  'unseen '*) echo "unknown its locks cannot all be seen: ${said#unseen }"; return ;;
  'unknown '*) echo "$said"; return ;;
  esac
  # Empty directories are not in use.
  own=$(eval "$1 above" 2>/dev/null </dev/null) || { echo 'unknown its directories cannot be looked at'; return; }
  [ -n "$own" ] || return 0
  nodes=$(beside "$own")
  if [ -n "$nodes" ]; then
    named data $nodes
    return
  fi
  files=$(eval "$1 files" 2>/dev/null </dev/null) || { echo 'unknown its directories cannot be looked through'; return; }
  pids=$({ opened; echo .; printf '%s\n' "$files"; } | awk '
    $0 == "." { listed = 1; next }
    !listed { split($3, part, "/"); by[$1 " " $2] = by[$1 " " $2] " " part[3]; next }
    $0 in by { print by[$0] }')
  if [ -n "$pids" ]; then
    named file $pids
  elif ! sees_all || ! sees_files; then
    echo 'unknown /proc hides the open files of other users; let commands run as root there (sudo = true)'
  fi
}
