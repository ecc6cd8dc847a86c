# Reduces the packages in $1/files to $1/vmlinuz, and to $1/root with busybox and the modules that tests may load.
set -eu
cd "$1"
rm -rf root
mv files/boot/vmlinuz-* vmlinuz
mkdir -p root/bin root/lib/modules
mv "$(find files -name busybox -type f -path '*bin/*')" root/bin/
modules=$(find files -type d -path '*/lib/modules/*' -prune)
version=${modules##*/}
mv "$modules" root/lib/modules/
rm -r files

# An emulated machine spends seconds on each hundred megabytes.
cd "root/lib/modules/$version"
find kernel -type f | grep -vE '^kernel/(arch|crypto|lib|fs/xfs|drivers/(virtio|block/virtio|net/(veth|tun|vxlan))|net/(802|llc|bridge|ipv[46]|netfilter|sched))' |
    xargs rm
/sbin/depmod -b "$1/root" "$version"
