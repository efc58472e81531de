# Packs a real kwbase as the vendor does, and lets KWDB's own deploy.sh install three members. Run as ops on db1.
set -eu
cp -r /run/kwdb-lab/kaiwudb_install .
cd kaiwudb_install
mkdir -p packages server/usr/local/kaiwudb/bin server/usr/bin libcommon/usr/local/kaiwudb/lib libcommon/usr/lib libcommon/etc/ld.so.conf.d
cp /run/kwdb-lab/program server/usr/local/kaiwudb/bin/kwbase
ln -s /usr/local/kaiwudb/bin/kwbase server/usr/bin/kwbase
cp /run/kwdb-lab/library libcommon/usr/local/kaiwudb/lib/libkwdbts2.so
ln -s /usr/local/kaiwudb/lib/libkwdbts2.so libcommon/usr/lib/libkwdbts2.so
echo /usr/local/kaiwudb/lib >libcommon/etc/ld.so.conf.d/kaiwudb.conf
for name in server libcommon; do
  mkdir $name/DEBIAN
  printf '%s\n' "Package: kwdb-$name" 'Version: 3.2.1' 'Architecture: all' 'Maintainer: none' 'Description: test' >$name/DEBIAN/control
  dpkg-deb -Znone --root-owner-group -b $name packages/kwdb-$name.deb
done
echo 3.2.1 >packages/.version
sed -i 's/=127.0.0.1$/=10.77.5.11/; s/=127.0.0.2$/=10.77.5.12,10.77.5.13/; s/^ssh_user=.*/ssh_user=ops/; /^\[additional/,$d' deploy.cfg
printf 'y\nnot-a-secret\n' | bash deploy.sh install --multi-replica
