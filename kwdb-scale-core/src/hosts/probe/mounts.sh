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
  # A shell reads the kernel's table sign by sign, and it is long where containers run.
  points=$(sed 's/^[^ ]* [^ ]* [^ ]* [^ ]* \([^ ]*\) .*/\1/' /proc/self/mountinfo)
  while read -r point; do
    unescape "$point"
    case $plain/ in "${1%/}"/*) "$2" "$plain" ;; esac
  done <<END
$points
END
}
