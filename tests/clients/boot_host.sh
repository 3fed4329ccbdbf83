#!/usr/bin/env bash
# Boots systemd in a private root file system. systemd_hosts.py runs this as process 1 of new namespaces.
# usage: boot_host.sh DIRECTORY PACKAGES
set -euo pipefail
(($$ == 1)) || { echo "boot_host.sh must run in its own PID and mount namespaces" >&2 && exit 1; }
directory=$1 packages=$2 root=$1/root

mkdir -p "$root"
mount --bind "$root" "$root"
cd "$root"
mkdir -p dev proc run sys tmp var/tmp var/log var/cache srv packages
chmod 1777 tmp var/tmp
for name in bin sbin lib lib64; do ln -s "usr/$name" "$name"; done

# The machine's programs and package database are visible. Changes to them go to DIRECTORY.
for path in usr etc var/lib/dpkg; do
  mkdir -p "$path" "$directory"/{upper,scratch}/"$path"
  mount -t overlay overlay -o "lowerdir=/$path,upperdir=$directory/upper/$path,workdir=$directory/scratch/$path" "$path"
done
mount --bind -o ro "$packages" packages

# The kernel's settings belong to the machine.
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/{null,zero,full,random,urandom,tty} dev
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
mount -t tmpfs tmpfs dev/shm

# None of the machine's services start, only the journal. Without triggers, dpkg does not index every man page.
for path in etc/systemd/system usr/lib/systemd/system-generators usr/lib/systemd/system/*.wants; do
  mount -t tmpfs -o mode=755 tmpfs "$path"
done
ln -s ../systemd-journald.socket usr/lib/systemd/system/sockets.target.wants
rm -f var/lib/dpkg/triggers/File etc/{fstab,hosts,resolv.conf,nsswitch.conf,machine-id,systemd/journald.conf}
printf '[Journal]\nStorage=volatile\nReadKMsg=no\nAudit=\n' >etc/systemd/journald.conf
ln -s /dev/null etc/systemd/system/systemd-journald-audit.socket
ln -s /packages/hosts etc/hosts
echo 'hosts: files' >etc/nsswitch.conf
systemd-id128 new >etc/machine-id

mkdir .machine
pivot_root . .machine
umount --lazy .machine
# As on a real host. In a container, systemd leaves this to its manager.
mount --make-rshared /
exec env -i container=millrace-test /usr/lib/systemd/systemd --unit=multi-user.target --log-target=journal
