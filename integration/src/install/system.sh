# Makes $1/vmlinuz, $1/initrd and $1/disk: a server with the Debian suite $2, from the package sources in the file $3.
set -eu
cd "$1"
rm -rf root
packages='systemd-sysv udev dbus kmod iproute2 procps ca-certificates curl apparmor ufw sudo openssh-server docker.io
    nfs-kernel-server linux-image-cloud-amd64 tiny-initramfs'
[ "$2" = bookworm ] || packages="$packages docker-cli docker-compose"
# The mounts of the installation end with this namespace, also if it is killed.
unshare --mount mmdebstrap --mode=root --variant=apt --include="$packages" "$2" root "$3"

# The default initramfs lacks the driver of the disk.
version=$(ls root/lib/modules)
chroot root mktirfs -m no -M no --include-modules=virtio_blk -o /boot/initrd "$version"
mv root/boot/initrd initrd
cp "root/boot/vmlinuz-$version" vmlinuz

# The network and the host name come from the kernel's command line, and each machine makes an ID of its own.
chroot root systemctl enable systemd-networkd systemd-network-generator
chroot root systemctl disable nfs-server nfs-client.target nfs-blkmap rpcbind rpcbind.socket apt-daily.timer apt-daily-upgrade.timer
rm -f root/etc/hostname
: >root/etc/machine-id
: >root/etc/resolv.conf
echo '127.0.0.1 localhost' >root/etc/hosts

# An emulated processor spends minutes on these at the first boot. The profiles only name desktop programs.
grep -ls 'flags=(unconfined)' root/etc/apparmor.d/* | grep -vE '/(runc|crun)$' | xargs -r rm
[ "$2" = bookworm ] || chroot root /lib/systemd/systemd-update-done

chroot root ssh-keygen -q -t ed25519 -N '' -C '' -f /id
install -D -m 600 root/id.pub root/root/.ssh/authorized_keys
mv root/id id
rm root/id.pub

rm -f disk
/sbin/mkfs.ext4 -q -d root disk 8G
rm -rf root
