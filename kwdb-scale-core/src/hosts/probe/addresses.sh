# Reports the addresses of the machine, and those of the DNS name in the argument, which may be empty.
addresses() {
  # Report the networks whose addresses belong to the machine. The table may be long, so grep selects the lines
  # first.
  if [ -r /proc/net/fib_trie ] && table=$(bound grep -B 4 ' LOCAL' /proc/net/fib_trie 2>/dev/null); then
    at=
    printf '%s\n' "$table" | while read -r first second rest; do
      case "$first $rest" in
      '|-- '*) at=$second ;;
      '/'*' LOCAL'*) [ -z "$at" ] || emit "Kaddress $at$first" ;;
      '-- '*) at= ;;
      esac
    done
    if [ -r /proc/net/if_inet6 ]; then
      while read -r digits rest; do emit "Kaddress6 $digits"; done < /proc/net/if_inet6
    fi
    for any in 4:0.0.0.0/0 6:::/0; do
      [ -r "/proc/sys/net/ipv${any%%:*}/ip_nonlocal_bind" ] || continue
      read -r on < "/proc/sys/net/ipv${any%%:*}/ip_nonlocal_bind"
      [ "$on" = 0 ] || emit "Kaddress ${any#*:}"
    done
  fi
  [ -z "$1" ] || emit "Kresolved $(bound_secs=1 && bound getent ahosts "$1" 2>/dev/null </dev/null)"
}
