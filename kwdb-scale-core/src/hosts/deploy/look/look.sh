# Inspects an installation, and changes nothing. Arguments: the install directory, the directory of the
# archive or empty, and the root of the tree. The items of the reply:
#
#     S  root or passwordless sudo is available (0: sudo is missing, which deploy.sh calls even as root)
#     D  deploy.sh exists          I  the unit exists            W  the certificate directory exists
#     L  ExecStart in the file     N  ExecStart in systemd       V  the environment file of the unit
#     M  MODE                      H  its user (line 7) exists   P  the main pid
#     A, B, C  the archive         K  sm4.key exists             T  script(1) exists
#     O  the install directory is writable                       Q  that of the archive is, or has an archive
#     F, U, G, R  for a container: its compose file, environment file, status, and kwbase version
#     E  the end
dir=$1 ca=$2 top=$3
service=$top/etc/systemd/system/kaiwudb.service certs=$top/etc/kaiwudb/certs
has() { if test "$2" "$3"; then emit "$1+"; else emit "$1-"; fi; }
# Succeeds if a directory is not writable. The test uses no sudo, because neither do the uploads.
closed() (
  mine=${1%/}/.kwdb-scale-$$
  trap 'rm -f "$mine"; exit 1' HUP INT TERM
  ! (set -C; : >"$mine" && rm -f "$mine") 2>/dev/null
)
if [ "$may_root" != yes ]; then emit S-
elif [ -z "$top" ] && ! command -v sudo >/dev/null 2>&1; then emit S0
else emit S+; fi
has D -x "$dir/deploy.sh"
if [ -d "$dir" ] && closed "$dir"; then emit O-; else emit O+; fi
has I -e "$service"
# Prints the last value of a setting in a file.
setting() { sed -n "s/^$1=//p" "$2" 2>/dev/null | tail -n 1 | head -c 4096 | tr -d '\000'; }
if [ -r "$service" ]; then
  emit "L$(setting ExecStart "$service")"
  environment=$(setting EnvironmentFile "$service")
  environment=${environment#-}
  if [ -r "$environment" ]; then emit "V$(tr -d '\000' <"$environment")"; fi
fi
if [ -r "$top/etc/kaiwudb/info/MODE" ]; then
  emit "M$(head -c 4096 "$top/etc/kaiwudb/info/MODE" | tr -d '\000')"
  # The users of this machine do not apply to a tree in a directory.
  if [ -n "$top" ] || id -u -- "$(sed -n 7p "$top/etc/kaiwudb/info/MODE" | head -c 256)" >/dev/null 2>&1; then emit H+; else emit H-; fi
fi
if [ "$(sed -n 1p "$top/etc/kaiwudb/info/MODE" 2>/dev/null)" = container ]; then
  compose=$top/etc/kaiwudb/script/docker-compose.yml
  [ ! -r "$compose" ] || emit "F$(head -c 16384 "$compose" | tr -d '\000')"
  environment=$top/etc/kaiwudb/script/kaiwudb_env
  [ ! -r "$environment" ] || emit "U$(tr -d '\000' <"$environment")"
  # Without sudo, as deploy.sh calls it.
  if running=$(bound docker ps --filter name=kaiwudb-container --format '{{.Status}}' 2>/dev/null </dev/null); then
    emit "G$running"
    if [ -n "$running" ]; then set -- exec kaiwudb-container
    else set -- run --rm -w /kaiwudb/bin "$(sed -n 3p "$top/etc/kaiwudb/info/MODE")"; fi
    emit "R$(bound_secs=20 && bound docker "$@" bash -c './kwbase version' 2>&1 </dev/null | head -c 4096 | tr -d '\000')"
  fi
fi
shown=$(bound systemctl show -p MainPID -p ExecStart kaiwudb 2>/dev/null)
emit "P$(printf '%s\n' "$shown" | sed -n 's/^MainPID=//p')"
emit "N$(printf '%s\n' "$shown" | sed -n 's/^ExecStart=//p' | head -c 8192)"
has W -d "$certs"
if [ -n "$ca" ]; then
  archive "$ca/kaiwudb_certs.tar.gz"
  if [ "$ca" != "${dir%/}" ] && [ ! -e "$ca/kaiwudb_certs.tar.gz" ] && closed "$ca"; then emit Q-; else emit Q+; fi
fi
# The user may not be allowed to enter the directory.
if [ -e "$certs/sm4.key" ] || { [ ! -x "$certs" ] && [ "$may_root" = yes ] && bound sudo -n test -e "$certs/sm4.key" 2>/dev/null; }; then emit K+; else emit K-; fi
if command -v script >/dev/null 2>&1; then emit T+; else emit T-; fi
emit E
