# Prints a path with the links of its existing part resolved.
physical() {
  above=${1%/} below=
  while [ -n "$above" ] && [ ! -d "$above" ]; do
    case $above in */*) ;; *) printf '%s' "$1"; return 0 ;; esac
    below=/${above##*/}$below above=${above%/*}
  done
  above=$(cd -P "$above/" 2>/dev/null && pwd -P) || { printf '%s' "$1"; return 0; }
  printf '%s' "${above%/}$below"
}
note_mount() { [ "$1" != "$target" ] || is_mounted=yes; }
# Reports each mount point of a table like /etc/fstab that is above one of the directories, is mounted at boot, and is not mounted now.
unmounted() {
  fstab=$1
  shift
  [ -r "$fstab" ] && [ -r /proc/self/mountinfo ] || return 0
  for below_mount do
    resolved=$(physical "$below_mount")
    while read -r device entry _ options _ || [ -n "$device" ]; do
      case $device in '#'*) continue ;; esac
      case $entry in /?*) ;; *) continue ;; esac
      case ,$options, in *,noauto,* | *systemd.automount,*) continue ;; esac
      unescape "${entry%/}"
      # Other mount points are not touched, because a network file system may hang.
      case $below_mount/ in "$plain"/*) ;; *) case $resolved/ in "$plain"/*) ;; *) continue ;; esac ;; esac
      target=$(physical "$plain") is_mounted=
      case $resolved/ in "$target"/*) ;; *) continue ;; esac
      mounts "$target" note_mount
      [ -n "$is_mounted" ] || emit "Kunmounted $target"
    done < "$fstab"
  done
}
