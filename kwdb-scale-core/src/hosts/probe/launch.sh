# Reports the variables of a unit that `systemctl show` does not print: those of the service manager, and the environment files.
# The argument is the output of `systemctl show`. Nothing is read for a command that uses no variables.
environment() {
  printf '%s\n' "$1" | grep -q -e '^ExecStart=.*[$]' -e '^ExecStop.*=.*kwbase.*[$]' -e '^ExecStart=.*docker[- ]compose' || return 0
  emit "Kmanager-environment $(bound systemctl show-environment 2>/dev/null </dev/null)"
  unit_user=$(printf '%s\n' "$1" | sed -n 's/^User=//p')
  [ -z "$unit_user" ] || emit "Kunit-account $(bound getent passwd "$unit_user" 2>/dev/null </dev/null | cut -d : -f 1,6,7)"
  printf '%s\n' "$1" | sed -n 's/^EnvironmentFiles\{0,1\}=\(..*\) (ignore_errors=[a-z]*)$/\1/p' | while IFS= read -r pattern; do
    # systemd expands wildcards in the path.
    IFS=
    for path in $pattern; do
      if text=$(environment_file "$path"); then emit "Kenvironment-file $text"; else emit "Kenvironment-denied $path"; emit 'Kneeds-root yes'; fi
    done
  done
}

# Reports the files of the installer's container, if the unit runs docker-compose.
compose() {
  case $1 in *docker[-\ ]compose*) ;; *) return 0 ;; esac
  scripts=/etc/kaiwudb/script
  if text=$(environment_file $scripts/docker-compose.yml); then emit "Kcompose $text"; else emit 'Kneeds-root yes'; fi
  ! grep -qs -e '^[^#]*--join' $scripts/docker-compose.yml || emit "Kjoin-file $scripts/docker-compose.yml"
  if text=$(environment_file $scripts/kaiwudb_env); then emit "Kcompose-environment $text"; else emit 'Kneeds-root yes'; fi
  for path in $scripts/.env "$scripts"/compose.y*ml "$scripts"/*compose.override.y*ml; do [ ! -e "$path" ] || emit "Kcompose-other $path"; done
}

# Reports the name and a checksum of each drop-in. Lines with flags are left out, because they name the host.
drop_ins() {
  case $1 in *DropInPaths=/*) ;; *) return 0 ;; esac
  for path in $(printf '%s\n' "$1" | sed -n 's/^DropInPaths=//p'); do emit "Kdrop-in ${path##*/} $(grep -sv -e -- "$path" | cksum)"; done
}

# Prints a file, or nothing if it does not exist. Fails if it cannot be read.
environment_file() {
  # shellcheck disable=SC2016
  script='[ ! -e "$1" ] || exec cat -- "$1"; d=$1; while [ "$d" != "${d%/*}" ] && d=${d%/*} && [ -n "$d" ] && [ ! -e "$d" ]; do :; done; [ -x "$d/" ]'
  bound sh -c "$script" sh "$1" 2>/dev/null </dev/null ||
    { [ "$may_root" = yes ] && bound sudo -n sh -c "$script" sh "$1" 2>/dev/null </dev/null; }
}
