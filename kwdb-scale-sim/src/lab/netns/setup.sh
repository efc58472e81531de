set -eu
marker=$1 name=$2 home=$3 hub=$4 files=$5 executable=$6 kwbase=$7 role=$8 user=$9
shift 9
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export PATH

# Cover the files of the machine with a private in-memory overlay.
mount -t tmpfs -o mode=755 kwdb-lab "$home/machine"
cd "$home/machine"
mkdir upper work root nothing
mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work kwdb-lab root
for dir in usr etc var opt; do
  # An overlay does not include file systems mounted below its lower directory.
  mountpoint -q "/$dir" || continue
  mkdir "upper-$dir" "work-$dir"
  mount -t overlay -o "lowerdir=/$dir,upperdir=upper-$dir,workdir=work-$dir" kwdb-lab "root/$dir"
done
cd root
mkdir .kwdb-lab-machine
pivot_root . .kwdb-lab-machine
cd /
old=/.kwdb-lab-machine

# From here on, every path refers to the file system of the host.
mount -t proc proc /proc
mount -t sysfs -o ro sysfs /sys
mount --rbind "$old/dev" /dev
mount -t tmpfs -o mode=1777 tmpfs /dev/shm
for dir do
  mkdir -p "/$dir"
  own="$old$home/root/$dir"
  # Put stores on a file system that no other host shares. Otherwise a process elsewhere could appear to hold
  # them.
  if [ "$dir" = var/lib ]; then
    mkdir -p "$old$home/work"
    ! mount -t overlay -o "lowerdir=$old$home/machine/nothing,upperdir=$own,workdir=$old$home/work" kwdb-lab "/$dir" ||
      continue
  fi
  mount --bind "$own" "/$dir"
done
mkdir -p /run/kwdb-lab /run/sshd /run/lock
mount --bind "$old$hub" /run/kwdb-lab
# Remove the old file first, since it may be a symlink to that of the machine.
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
# Hosts have no container engine. Remove the client, or every inspection would run it only to find that out.
rm -f /usr/bin/docker /usr/local/bin/docker

# Disable passwords without locking the accounts, since sshd refuses a locked account even with a key.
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
# Like the installer, give these directories to the user of the unit.
[ ! -e /etc/kaiwudb/info/MODE ] || chown -R "$user:" /etc/kaiwudb /var/lib/kaiwudb
tar -C "$old$files" -cf - . | tar -C / --no-overwrite-dir --keep-directory-symlink -xf -

umount -l "$old"
rmdir "$old"
echo ready
exec env -i "PATH=$PATH" "$role" /run/init "$marker" > /dev/null 2>&1
