# Who uses the directories of a host's node, by the kernel's own tables: a node keeps a lock on the file LOCK of each store,
# whatever path it was started with. Nothing is locked to find out. Wants `sees_all` before it.

# Device and inode of a directory and of all above it, in one line.
ways() {
  set -- "$1/."
  while [ $# -lt 24 ]; do
    eval "above=\${$#}"
    set -- "$@" "$above/.."
  done
  echo $(stat -L -c '%d %i' "$@" 2>/dev/null)
}

# Runs where the directories are, which may be a container. The last argument is `locks`, `above` or `files`.
# locks: a line for each directory that holds anything: device and inode of its LOCK (0 0 without one), type of the file system.
# above: the `ways` of each directory that holds anything.
# files: device and inode of every file below the directories, a line each. It fails after 20 s.
places() {
  eval "wanted=\${$#}"
  number=0 last=$#
  for dir do
    number=$((number + 1))
    [ "$number" -lt "$last" ] || break
    [ -d "$dir" ] || continue
    if [ "$wanted" = files ]; then
      limit=
      if timeout 20 true 2>/dev/null; then limit='timeout 20'; fi
      # The first one needs to look at names only. Not every find knows it. In an overlay a file may have another device than its directory.
      form=$(stat -L -c %d "$dir/") || return 1
      [ "$(stat -f -c %t "$dir/")" != 794c7630 ] || form=%D
      $limit find "$dir/" -xdev -type f -printf "$form %i\n" 2>/dev/null ||
        $limit find "$dir/" -xdev -type f -exec stat -c '%d %i' {} + || return 1
      continue
    fi
    [ -r "$dir" ] && [ -x "$dir" ] || { echo "closed $dir"; continue; }
    used "$dir/" || continue
    if [ "$wanted" = above ]; then ways "$dir"; continue; fi
    if [ -e "$dir/LOCK" ]; then lock=$(stat -L -c '%d %i' "$dir/LOCK") || return 1; else lock='0 0'; fi
    kind=$(stat -f -c %t "$dir/") || return 1
    echo "$lock $kind"
  done
}

# Open regular files of the processes that can be seen, or of the one that is given: device, inode and path in /proc.
opened() {
  find -L /proc/${1:-[0-9]*}/fd -maxdepth 1 -type f -exec stat -L -c '%d %i %n' {} + 2>/dev/null
}

# Why the locks on a file system of that type cannot all be seen from here.
unseen() {
  case $1 in
  # A container's own layer. Nobody outside has it.
  794c7630) return 1 ;;
  # ext, xfs, btrfs, tmpfs, zfs, f2fs, jfs, bcachefs
  ef53 | 58465342 | 9123683e | 1021994 | 2fc12fc1 | f2f52010 | 3153464a | ca451a4e) ;;
  *) echo "they are on a file system (type $1) that other machines or programs may use"; return 0 ;;
  esac
  # The number that the kernel gives to the first namespace.
  space=$(readlink /proc/self/ns/pid)
  [ "$space" != 'pid:[4026531836]' ] || return 1
  echo 'commands run in a container there, which shows no processes outside of it'
}

# Ids of the processes that hold the lock of a file, given by device and inode; 0 where the kernel does not tell which.
lockers() {
  major=$((($1 >> 8) & 4095)) minor=$((($1 & 255) | (($1 >> 12) & 1048320)))
  key=$(printf '%02x:%02x:%s' "$major" "$minor" "$2")
  grep -F ":$2 " /proc/locks | while read -r number type mode access pid at rest; do
    [ "$type" != '->' ] || continue
    case $at in
    "$key") ;;
    00:*:"$2")
      # Where a file system has no device of its own, the table may name another one than `stat`.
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

# `node` for a kwbase that was started as a node, else `lock`.
role() {
  case $(tr '\0' '\n' 2>/dev/null < "/proc/$1/cmdline" | sed -n 2p) in
  start | start-single-replica | start-single-node) echo node ;;
  *) echo lock ;;
  esac
}

# Ids of nodes that were started with one of the directories, or with one above or below. No lock tells of time-series data.
# A machine may run many nodes: no program is run for each. The argument is the output of `places` for `above`.
# This guards a deletion within the same script, so it cannot use the parser in `start_command`. A test compares the two.
beside() {
  own=$1
  started=$(grep -l -e start /proc/[0-9]*/cmdline 2>/dev/null)
  [ -n "$started" ] || return 0
  {
    printf '%s\n' "$own" | sed 's/^/own /'
    # Their directories as their processes have them, and all above. A second file has the first one named. No command line is longer.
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

# Prints a line for each process: what it does there, its id, its user and its name. Arguments: `lock`, `data` or `file`, and the ids.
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

# Prints who holds a lock, `node` or `lock` first. Where there may be others that are not seen from here: `unseen` and the reason;
# where nothing can be told: `unknown` and the reason. The argument is a command line for `eval` that runs `places` where the
# directories are.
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
  # Root with CAP_SYS_PTRACE reads all that can be read.
  case $(id -u)$(sed -n 's/^CapEff:.*\(.\)....$/\1/p' /proc/self/status) in 0[89a-f]) return 0 ;; esac
  for process in /proc/[0-9]*; do
    [ -r "$process/fd" ] && [ -e "$process/root" ] && continue
    # A process that has ended has no command line.
    [ -z "$(head -c 1 "$process/cmdline" 2>/dev/null | tr '\000' x)" ] || return 1
  done
}

# Prints who uses the directories, by a lock or, where no lock is held, as a node that has data there, or by an open file: `node`, `lock`,
# `data` or `file` first. Or one line: `unknown` and the reason. The argument is that of `holders`.
users() {
  said=$(holders "$1")
  case $said in
  'node '* | 'lock '*) printf '%s\n' "$said" | grep -v '^un'; return ;;
  'unseen '*) echo "unknown its locks cannot all be seen: ${said#unseen }"; return ;;
  'unknown '*) echo "$said"; return ;;
  esac
  # Nobody uses an empty directory.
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
