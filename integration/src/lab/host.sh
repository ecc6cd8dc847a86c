# shellcheck shell=bash
# The first process of a host: builds what is private to it, then does what its standard input says. When the input
# ends, because the owner stopped or died, it ends, and the kernel ends everything else in its process namespace.
# $1 root of the engine's programs, $2 folder of the host, $3 name, $4 address; the rest are flags of the engine.
# LAB_CPUS: the CPUs it runs on, if not all. LAB_MEMORY_KIB: how much memory it says that it has, if not all.
# LAB_SSH: root of the programs of ssh, if sshd is wanted. LAB_DISK_OPTIONS: how to mount data.img, if it exists.
set -eu
engine=$1 host=$2 name=$3 address=$4
shift 4

# The host has its own root file system. It starts with this machine's /usr and /etc, and keeps its changes to itself.
cd "$host"
rm -rf tmp
mkdir -m 1777 tmp
mkdir -p disk etc etc.work usr usr.work engine-keys data home root srv
mount --bind disk disk
mkdir -p disk/{dev,etc,home,mnt,opt,proc,root,run,srv,sys,tmp,usr,var/lib/docker,var/log,var/tmp}
ln -sfn ../run disk/var/run
ln -sfn ../run/lock disk/var/lock
for system in etc usr; do
    mount -t overlay overlay -o "lowerdir=/$system,upperdir=$system,workdir=$system.work" "disk/$system"
done
for programs in bin sbin lib lib64; do
    if [ -L "/$programs" ]; then
        ln -sfn "$(readlink "/$programs")" "disk/$programs"
    elif [ -d "/$programs" ]; then
        mkdir -p "disk/$programs"
        mount --bind -o ro "/$programs" "disk/$programs"
    fi
done
for private in home root srv tmp; do
    mount --bind "$private" "disk/$private"
done
if [ -f data.img ]; then
    mount -o "$LAB_DISK_OPTIONS" data.img disk/var/lib/docker
else
    mount --bind data disk/var/lib/docker
fi
# Nothing that this machine tells an engine of its own. Old engines keep the key of their id there, also while the power is off.
mkdir -p disk/etc/docker
mount --bind engine-keys disk/etc/docker

mount --rbind /dev disk/dev
mount -t tmpfs -o mode=1777 tmpfs disk/dev/shm
mount -t proc proc disk/proc
# /sys must show this host's network; the groups are mounts of their own.
mount -t sysfs sysfs disk/sys
mount --rbind /sys/fs/cgroup disk/sys/fs/cgroup

mount -t tmpfs -o mode=755 tmpfs disk/run
mkdir -p disk/run/lab/{engine/usr,host,machine} disk/run/lock "disk$host"
mount --bind "$engine/usr" disk/run/lab/engine/usr
mount --bind . disk/run/lab/host
# A manager that plays a program of this host keeps its files here, and tells the engine their paths.
mount --bind . "disk$host"
if [ -n "$LAB_SSH" ]; then
    mkdir disk/run/lab/ssh
    mount --bind "$LAB_SSH" disk/run/lab/ssh
fi
cd disk
pivot_root . run/lab/machine
cd /
umount -l /run/lab/machine

hostname "$name"
echo "$name" > /etc/hostname
printf '127.0.0.1 localhost\n%s %s\n' "$address" "$name" > /etc/hosts
cp --remove-destination /run/lab/host/resolv.conf /etc/resolv.conf
if [ -n "$LAB_SSH" ]; then
    mkdir -m 755 /run/sshd
    grep -v -E '^(root|sshd|guest|bare):' /etc/passwd > /run/lab/passwd || true
    for user in root:0:/root sshd:22001:/run/sshd guest:22002:/home bare:22003:/home; do
        IFS=: read -r name_of number home <<< "$user"
        echo "$name_of:*:$number:$number::$home:/bin/bash" >> /run/lab/passwd
    done
    cp /run/lab/passwd /etc/passwd
fi
if [ -n "$LAB_MEMORY_KIB" ]; then
    sed "s/^MemTotal:.*/MemTotal: $LAB_MEMORY_KIB kB/" /proc/meminfo > /run/lab/meminfo
    mount --bind /run/lab/meminfo /proc/meminfo
fi
if [ -n "$LAB_CPUS" ]; then
    taskset -cp "$LAB_CPUS" $$ >&2
fi

bin=/run/lab/engine
PATH=$bin/usr/local/sbin:$bin/usr/local/bin:$bin/usr/sbin:$bin/usr/bin:/usr/sbin:/usr/bin:/sbin:/bin
export PATH
echo ready
while read -r order; do
    case $order in
    network)
        ip link set lo up
        ip address add "$address/24" dev eth0
        ip link set eth0 up
        echo "done"
        ;;
    engine)
        dockerd "$@" </dev/null >>/run/lab/host/dockerd.log 2>&1 &
        echo "done"
        ;;
    ssh)
        /run/lab/ssh/usr/sbin/sshd -D -E /run/lab/host/sshd.log -f /run/lab/host/ssh/sshd_config </dev/null >/dev/null &
        echo "done"
        ;;
    esac
done
