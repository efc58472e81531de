root=
[ "$(id -u)" = 0 ] || root='sudo -n'
# Prints a property of the unit.
unit() { systemctl show -p "$1" kaiwudb 2>/dev/null | sed -n "s/^$1=//p"; }
# Kills all processes of a run of deploy.sh, found by their command line: $1 is the install directory, $2 the
# subcommand. They are killed together, because deploy.sh would treat the end of only its subshell as a
# failure and continue.
end_runs() {
  runs=
  for process in /proc/[0-9]*; do
    # A process may end during the search.
    line=$({ tr '\0' ' ' <"$process/cmdline"; } 2>/dev/null) || continue
    case $line in "/bin/bash $1/deploy.sh $2 "*) runs="$runs ${process#/proc/}" ;; esac
  done
  [ -z "$runs" ] || $root kill $runs 2>/dev/null
}
# Sets the paths of an installation. $1 is the root of its tree.
tree() {
  certs=$1/etc/kaiwudb/certs
  service=$1/etc/systemd/system/kaiwudb.service
  compose=$1/etc/kaiwudb/script/docker-compose.yml
  mode=$1/etc/kaiwudb/info/MODE
  kept=$1/etc/kaiwudb/before-join
}
# Succeeds for a container installation, where deploy.sh edits the compose file instead of the unit.
in_container() { [ "$(sed -n 1p "$mode" 2>/dev/null)" = container ]; }
# Prints a field of the container, or nothing if there is none. Like deploy.sh, it calls docker without sudo.
box() { docker inspect --type container -f "$1" kaiwudb-container 2>/dev/null </dev/null; }
# Restores the files that were saved before a join.
put_back() {
  $root sh -c 'cp -a "$1/service" "$2" && cp -a "$1/MODE" "$3" &&
    if [ -e "$1/compose" ]; then cp -a "$1/compose" "$5"; fi &&
    if [ -d "$1/certs" ]; then rm -rf "$4.gone" && { [ ! -e "$4" ] || mv "$4" "$4.gone"; } && cp -a "$1/certs" "$4" &&
      rm -rf "$4.gone"
    else rm -f "$4/ca.key" "$4/ca.crt" "$4/node.key" "$4/node.crt" "$4/client.root.key" "$4/client.root.crt"; fi &&
    rm -rf "$1" "$2q" "$5q"' sh "$kept" "$service" "$mode" "$certs" "$compose" &&
    $root systemctl daemon-reload
}
# deploy.sh empties the certificate directory. This restores the files that it does not recreate, such as
# certificates of other clients.
others_back() {
  $root sh -c 'cd "$1" 2>/dev/null || exit 0
    for file in .[!.]* *; do
      case $file in ca.crt | ca.key | node.crt | node.key | client.root.* | *.tar.gz) continue ;; esac
      [ ! -e "$file" ] || [ -e "$2/$file" ] || cp -a "$file" "$2/" || exit 1
    done' sh "$kept/certs" "$certs"
}
