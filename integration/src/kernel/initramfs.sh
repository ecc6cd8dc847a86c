# Makes `initrd` and the empty disk `xfs` in the working directory, which has the script `init`. $1 is the directory of the
# kernel, $2 is mkfs.xfs, and the other arguments are the programs for /tools.
set -eu
kernel=$1 mkfs=$2
shift 2

cp -a "$kernel/root" root
install -m 755 init root/init
mkdir root/tools root/sbin
for program in "$(command -v ip)" /sbin/modprobe "$@"; do
    # The name of a test program ends with a hash.
    name=$(basename "$program" | sed -E 's/-[0-9a-f]{16}$//')
    strip -o "root/tools/$name" "$(realpath "$program")"
    ldd "$program" | grep -o '/[^ ]*' | xargs -r cp --dereference --parents -t root
done
mv root/tools/modprobe root/sbin/
(cd root && find . | cpio --quiet -o -H newc) >initrd

# The oldest kernel lacks the newest features of XFS.
truncate -s 300M xfs
"$mkfs" -q -m reflink=1 -i nrext64=0 xfs
