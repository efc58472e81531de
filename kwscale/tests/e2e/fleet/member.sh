# Lays a member out as KWDB's deploy.sh does. Run as root on db1, db2 and db3, in that order.
set -eu
shared=/run/kwdb-lab top=/usr/local/kaiwudb certs=/etc/kaiwudb/certs
ip=$(getent hosts "$(hostname)" | cut -d ' ' -f 1)
mkdir -p $top/bin $top/lib $certs /etc/kaiwudb/script /etc/kaiwudb/info /var/lib/kaiwudb
cp $shared/program $top/bin/kwbase
cp $shared/library $top/lib/libkwdbts2.so
ln -s $top/bin/kwbase /usr/bin/kwbase
ln -s $top/lib/libkwdbts2.so /usr/lib/libkwdbts2.so
echo $top/lib >/etc/ld.so.conf.d/kaiwudb.conf
if [ ! -d $shared/certs ]; then
  set -- --certs-dir=$shared/certs --ca-key=$shared/certs/ca.key
  kwbase cert create-ca "$@"
  kwbase cert create-node 10.77.5.11 10.77.5.12 10.77.5.13 127.0.0.1 localhost "$@"
  kwbase cert create-client root "$@"
fi
cp -p $shared/certs/* $certs
tar -czf $certs/kw-certs.tar.gz -C $shared/certs .
printf '%s\n' bare multi-replication $top /var/lib/kaiwudb 26257 8080 kaiwudb tls false "$ip" >/etc/kaiwudb/info/MODE
printf '%s\n' '10.77.5.12 10.77.5.13' 22 ops >/etc/kaiwudb/info/NODE
useradd -m kaiwudb
echo 'kaiwudb ALL=(ALL)  NOPASSWD: ALL' >>/etc/sudoers
chown -R kaiwudb:kaiwudb $top /etc/kaiwudb /var/lib/kaiwudb
printf '%s\n' '' "cd $top/bin" "sudo -u kaiwudb ./kwbase node status --certs-dir=$certs --host=127.0.0.1:26257" >$top/bin/kw-status.sh
chmod +x $top/bin/kw-status.sh
ln -s $top/bin/kw-status.sh /usr/bin/kw-status
cat >/etc/systemd/system/kaiwudb.service <<UNIT
[Service]
User=kaiwudb
Group=kaiwudb
LimitMEMLOCK=infinity
LimitNOFILE=1048576
WorkingDirectory=$top/bin
EnvironmentFile=/etc/kaiwudb/script/kaiwudb_env
ExecStartPre=/usr/bin/sudo /usr/sbin/sysctl -w vm.max_map_count=10000000
ExecStart=$top/bin/kwbase start \$KAIWUDB_START_ARG --certs-dir=$certs --listen-addr=0.0.0.0:26257 --advertise-addr=$ip:26257 \\
  --http-addr=0.0.0.0:8080 --brpc-addr=0.0.0.0:27257 --store=/var/lib/kaiwudb --join 10.77.5.11:26257
ExecStop=/bin/kill \$MAINPID
[Install]
WantedBy=multi-user.target
UNIT
