# Looks at an installation and changes nothing. Arguments: install directory, directory of the archive or empty, root of the
# tree. Items: S root or sudo without a password (0: no sudo at all, which the script calls as root too), D deploy.sh, I unit,
# L what its file starts, V its environment file, N what systemd would start, M MODE, P main process, W the
# directory of certificates, A and C the archive, K key of an encrypted store, T script(1), H the user of line 7 is known there, O
# and Q files can be made in the install directory, and in that of the archive where none lies there; E is the end. Of a container
# installation: F docker-compose.yml, U its environment file, G whether docker answers and what it says of a container that runs, R the release in its image.
dir=$1 ca=$2 top=$3
service=$top/etc/systemd/system/kaiwudb.service certs=$top/etc/kaiwudb/certs
has() { if test "$2" "$3"; then emit "$1+"; else emit "$1-"; fi; }
# What is put there is written by who looks, without sudo.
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
# A setting of a file, the last of several.
setting() { sed -n "s/^$1=//p" "$2" 2>/dev/null | tail -n 1 | head -c 4096 | tr -d '\000'; }
if [ -r "$service" ]; then
  emit "L$(setting ExecStart "$service")"
  environment=$(setting EnvironmentFile "$service")
  environment=${environment#-}
  if [ -r "$environment" ]; then emit "V$(tr -d '\000' <"$environment")"; fi
fi
if [ -r "$top/etc/kaiwudb/info/MODE" ]; then
  emit "M$(head -c 4096 "$top/etc/kaiwudb/info/MODE" | tr -d '\000')"
  # A tree in a directory is not of this machine's users.
  if [ -n "$top" ] || id -u -- "$(sed -n 7p "$top/etc/kaiwudb/info/MODE" | head -c 256)" >/dev/null 2>&1; then emit H+; else emit H-; fi
fi
if [ "$(sed -n 1p "$top/etc/kaiwudb/info/MODE" 2>/dev/null)" = container ]; then
  compose=$top/etc/kaiwudb/script/docker-compose.yml
  [ ! -r "$compose" ] || emit "F$(head -c 16384 "$compose" | tr -d '\000')"
  environment=$top/etc/kaiwudb/script/kaiwudb_env
  [ ! -r "$environment" ] || emit "U$(tr -d '\000' <"$environment")"
  # Without sudo, as the script calls it.
  if running=$(bound docker ps --filter name=kaiwudb-container --format '{{.Status}}' 2>/dev/null </dev/null); then
    emit "G$running"
    if [ -n "$running" ]; then set -- exec kaiwudb-container
    else set -- run --rm -w /kaiwudb/bin "$(sed -n 3p "$top/etc/kaiwudb/info/MODE")"; fi
    emit "R$(bound docker "$@" bash -c './kwbase version' 2>&1 </dev/null | head -c 4096 | tr -d '\000')"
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
# The directory may be closed to the user.
if [ -e "$certs/sm4.key" ] || { [ ! -x "$certs" ] && bound sudo -n test -e "$certs/sm4.key" 2>/dev/null; }; then emit K+; else emit K-; fi
if command -v script >/dev/null 2>&1; then emit T+; else emit T-; fi
emit E
