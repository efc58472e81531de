# Definitions for the scripts of both hosts.
PATH=$PATH:/usr/sbin:/sbin:/usr/local/bin
fail() { printf '%s\n' "$1" >&2; exit 1; }
# Prints the SHA-256 of a file. openssl uses the processor's instructions for it.
sum() { digest=$(openssl dgst -sha256 -r <"$1" 2>/dev/null || sha256sum <"$1") && echo "${digest%% *}"; }
# Reports the room for the archive of an image.
room() { emit "Kfree $(($(stat -f -c '%a * %S' /var/lib)))"; }
# Prints a fingerprint and the id of each image. An id depends on the engine's image store, and so do the empty
# fields of .Config and the zone of .Created. The fingerprint does not.
# shellcheck disable=SC2016
fingerprints() {
  format='{{.ID}} @{{.Created}} {{json .RootFS.Layers}}{{with .Config}} {{json .User}} {{json .WorkingDir}} {{json .StopSignal}}'
  for list in Env Entrypoint Cmd; do format="$format $list{{range .$list}}{{json .}}{{end}}"; done
  for map in Labels Volumes ExposedPorts; do format="$format $map"'{{range $key, $value := .'$map'}}{{json $key}}{{json $value}}{{end}}'; done
  docker image inspect -f "$format{{with .Healthcheck}}{{json .Test}}{{end}}{{end}}" "$@" 2>/dev/null </dev/null | while read -r id created values; do
    [ -n "$id" ] || continue
    [ "$created" != @ ] || created=@0001-01-01T00:00:00Z
    echo "$(printf '%s %s' "$(date -u -d "${created#@}" +%s.%N)" "$values" | sha256sum | cut -d ' ' -f 1) $id"
  done
}
fingerprint() { fingerprints "$1" | cut -d ' ' -f 1 | grep .; }
