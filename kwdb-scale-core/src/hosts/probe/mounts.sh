unescape() {
  plain='' escaped=$1
  while :; do
    case $escaped in
    *\\*) plain=$plain${escaped%%\\*}; escaped=${escaped#*\\} ;;
    *) plain=$plain$escaped; return ;;
    esac
    case $escaped in
    040*) plain="$plain "; escaped=${escaped#040} ;;
    011*) plain="$plain	"; escaped=${escaped#011} ;;
    012*) plain="$plain
"; escaped=${escaped#012} ;;
    134*) plain=$plain\\; escaped=${escaped#134} ;;
    *) plain=$plain\\ ;;
    esac
  done
}
mounts() {
  # A shell reads one byte at a time, and the table is long on a host with containers. So sed shortens it
  # first.
  points=$(sed 's/^[^ ]* [^ ]* [^ ]* [^ ]* \([^ ]*\) .*/\1/' /proc/self/mountinfo)
  while read -r point; do
    unescape "$point"
    case $plain/ in "${1%/}"/*) "$2" "$plain" ;; esac
  done <<END
$points
END
}
