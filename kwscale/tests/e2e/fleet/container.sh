# Lays a member out as KWDB's deploy.sh does for a container, without `privileged` and `ulimits`. Run as root on db1, db2 and db3, in
# that order. db3 uses the machine's network, as after an upgrade by KWDB's manual.
set -eu
shared=/run/kwdb-lab certs=/etc/kaiwudb/certs scripts=/etc/kaiwudb/script image=kwdb/kwdb:3.2.1
ip=$(getent hosts "$(hostname)" | cut -d ' ' -f 1)
mkdir -p $certs $scripts /etc/kaiwudb/info /var/lib/kaiwudb
if [ -e $shared/image.tar ]; then
  docker load -q -i $shared/image.tar
else
  root=$(mktemp -d) program=$shared/program
  mkdir -p "$root/kaiwudb/bin" "$root/run" "$root/tmp"
  if [ "$(head -c 2 $program)" = '#!' ]; then
    sed "s,exec $shared/kwbase,exec /kaiwudb/bin/simulator," $program >"$root/kaiwudb/bin/kwbase"
    program=$shared/kwbase
    cp $program "$root/kaiwudb/bin/simulator"
    ln -s /dev/kwdb-lab "$root$shared"
  else
    cp $program "$root/kaiwudb/bin/kwbase"
  fi
  chmod 755 "$root" "$root/kaiwudb/bin/kwbase"
  cp -rL --parents /bin/sh /bin/bash /usr/share/zoneinfo/America $(ldd /bin/bash $program | grep -o '/[^ ]*[^:] ' | sort -u) "$root"
  tar -C "$root" -c . | docker import - $image
  docker save -o $shared/image.tar $image
  rm -r "$root"
  set -- --certs-dir=$shared/certs --ca-key=$shared/certs/ca.key
  $shared/program cert create-ca "$@"
  $shared/program cert create-node 10.77.5.11 10.77.5.12 10.77.5.13 127.0.0.1 localhost "$@"
  $shared/program cert create-client root "$@"
fi
cp -p $shared/certs/* $certs
printf '%s\n' container multi-replication $image /var/lib/kaiwudb 26257 8080 kaiwudb tls false "$ip" >/etc/kaiwudb/info/MODE
printf '%s\n' '10.77.5.12 10.77.5.13' 22 ops >/etc/kaiwudb/info/NODE
printf '%s\n' '' "docker exec -i kaiwudb-container ./kwbase node status --certs-dir=/kaiwudb/certs --host=127.0.0.1:26257" >$scripts/kw-status.sh
chmod +x $scripts/kw-status.sh
ln -s $scripts/kw-status.sh /usr/bin/kw-status
network='ports:
      - 127.0.0.1:8080:8080
      - 26257:26257
      - 27257:27257
    networks:
      - default'
[ "$(hostname)" != db3 ] || network='network_mode: host'
cat >$scripts/docker-compose.yml <<FILE
version: '3.3'
services:
  kaiwudb-container:
    image: $image
    container_name: kaiwudb-container
    hostname: kaiwudb-container
    $network
    volumes:
      - $certs:/kaiwudb/certs:ro
      - /var/lib/kaiwudb:/kaiwudb/deploy/kaiwudb-container
      - /dev:/dev
      - /etc/localtime:/etc/localtime:ro
    stop_grace_period: 45s
    logging: {driver: json-file, options: {max-size: 10m}} # keeps the disk free
    restart: on-failure
    ipc: shareable
    environment:
      - LD_LIBRARY_PATH=/kaiwudb/lib
    env_file:
      - $scripts/kaiwudb_env
    tty: true
    working_dir: /kaiwudb/bin
    command:
      - /bin/bash
      - -c
      - |
        /kaiwudb/bin/kwbase  start \$KAIWUDB_START_ARG --cache=1GiB --certs-dir=/kaiwudb/certs --listen-addr=0.0.0.0:26257 --advertise-addr=$ip:26257 --http-addr=0.0.0.0:8080 --brpc-addr=0.0.0.0:27257 --store=/kaiwudb/deploy/kaiwudb-container  --join 10.77.5.11:26257
FILE
cat >/etc/systemd/system/kaiwudb.service <<UNIT
[Service]
User=root
Group=root
LimitMEMLOCK=infinity
LimitNOFILE=1048576
WorkingDirectory=$scripts
ExecStartPre=/usr/sbin/sysctl -w vm.max_map_count=10000000
ExecStart=/usr/bin/docker-compose --compatibility up
ExecStop=/usr/bin/docker-compose stop
[Install]
WantedBy=multi-user.target
UNIT
