set -eu
marker=$1 name=$2 home=$3 hub=$4 files=$5 executable=$6 kwbase=$7 role=$8 user=$9
shift 9
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export PATH

# The machine's files, with a layer of our own above them.
mount -t tmpfs -o mode=755 kwdb-lab "$home/machine"
cd "$home/machine"
mkdir upper work root nothing
mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work kwdb-lab root
for dir in usr etc var opt; do
  # An overlay does not look into what is mounted below it.
  mountpoint -q "/$dir" || continue
  mkdir "upper-$dir" "work-$dir"
  mount -t overlay -o "lowerdir=/$dir,upperdir=upper-$dir,workdir=work-$dir" kwdb-lab "root/$dir"
done
cd root
mkdir .kwdb-lab-machine
pivot_root . .kwdb-lab-machine
cd /
old=/.kwdb-lab-machine

# From here every path is the host's own.
mount -t proc proc /proc
mount -t sysfs -o ro sysfs /sys
mount --rbind "$old/dev" /dev
mount -t tmpfs -o mode=1777 tmpfs /dev/shm
for dir do
  mkdir -p "/$dir"
  own="$old$home/root/$dir"
  # Stores are on a file system that no other machine sees: a process elsewhere could hold them otherwise.
  if [ "$dir" = var/lib ]; then
    mkdir -p "$old$home/work"
    ! mount -t overlay -o "lowerdir=$old$home/machine/nothing,upperdir=$own,workdir=$old$home/work" kwdb-lab "/$dir" ||
      continue
  fi
  mount --bind "$own" "/$dir"
done
mkdir -p /run/kwdb-lab /run/sshd /run/lock
mount --bind "$old$hub" /run/kwdb-lab
# A link would lead to the machine's.
rm -f /etc/hosts
ln -s /run/kwdb-lab/hosts /etc/hosts
: > /run/init
mount --bind "$old$executable" /run/init
if [ -n "$kwbase" ]; then
  : > /usr/local/kaiwudb/bin/kwbase
  mount --bind "$old$kwbase" /usr/local/kaiwudb/bin/kwbase
else
  : > /usr/local/kaiwudb/lib/kwbase
  mount --bind "$old$executable" /usr/local/kaiwudb/lib/kwbase
fi
echo "$name" > /proc/sys/kernel/hostname
# No container engine runs on a host. Every look at it would start the machine's client to learn that.
rm -f /usr/bin/docker /usr/local/bin/docker

# Nobody logs in with a password, and a locked account would not be let in with a key either.
sed -i "s/^root:[^:]*:/root:*:/; /^$user:/d" /etc/shadow
grep -q "^$user:" /etc/passwd || {
  id=990
  while grep -q "^[^:]*:[^:]*:$id:" /etc/passwd /etc/group; do id=$((id - 1)); done
  echo "$user:x:$id:$id::/home/$user:/bin/sh" >> /etc/passwd
  grep -q "^$user:" /etc/group || echo "$user:x:$id:" >> /etc/group
}
echo "$user:*:19000:0:99999:7:::" >> /etc/shadow
mkdir -p "/home/$user"
chown "$user:" "/home/$user"
# What the installer gives to the user of its unit.
[ ! -e /etc/kaiwudb/info/MODE ] || chown -R "$user:" /etc/kaiwudb /var/lib/kaiwudb
tar -C "$old$files" -cf - . | tar -C / --no-overwrite-dir --keep-directory-symlink -xf -

umount -l "$old"
rmdir "$old"
echo ready
exec env -i "PATH=$PATH" "$role" /run/init "$marker" > /dev/null 2>&1
