# Runs kwbase on a host that has it only in the image of the installer's compose file.
compose_file=/etc/kaiwudb/script/docker-compose.yml time_limit=
in_image() { [ "$1" = /kaiwudb/bin/kwbase ] && [ ! -e "$1" ] && [ -e "$compose_file" ]; }
image_tag() { tr -d "\"'" <"$compose_file" | sed 's/#.*//' | tr '{' , | tr , '\n' | sed -n 's/^ *image *: *\([^[:space:]}]*\).*/\1/p' | head -n 1; }
image_id() { $time_limit docker image inspect -f '{{.Id}}' "$1" </dev/null; }

# Arguments: the program and its arguments. In an image it gets a temporary container with the machine's network, in which the
# certificates have their paths of the machine. That works whether or not the node runs. Docker never pulls an id.
run_kwbase() (
  in_image "$1" || exec "$@"
  image=$(image_id "$(image_tag)") || exit 1
  program=$1
  shift
  set -- "$image" "$@"
  for word; do
    case $word in --certs-dir=/* | --ca-key=/*) set -- --mount "type=bind,\"src=${word#*=}\",\"dst=${word#*=}\"" "$@" ;; esac
  done
  exec $time_limit docker run --rm --network host --log-driver none --security-opt label=disable --user "$(id -u):$(id -g)" \
    --env LD_LIBRARY_PATH=/kaiwudb/lib $(env | sed -n 's/^\(KWBASE_[A-Z0-9_]*\)=.*/--env \1/p') --entrypoint "$program" "$@" </dev/null
)
