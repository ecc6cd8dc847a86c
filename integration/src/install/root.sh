# The common part of the scripts that make images from the Debian packages that are unpacked in `files`.

# start IMAGE PROGRAM…: creates a root with busybox and with the libraries of the programs.
start() {
    image=$1
    shift
    mkdir -p "$image/bin" "$image/etc" "$image/usr/lib"
    mkdir -m 1777 "$image/tmp"
    cp "$(find files -name busybox -type f -path '*bin/*')" "$image/bin/"
    for applet in $("$image/bin/busybox" --list | grep -vx busybox); do
        ln -s busybox "$image/bin/$applet"
    done
    LD_LIBRARY_PATH=$(find "$PWD/files" -name '*-linux-gnu*' -type d | paste -sd :) ldd "$@" >libraries
    if grep 'not found' libraries >&2; then
        return 1
    fi
    sed -n 's/.* => \(\/[^ ]*\).*/\1/p' libraries | sort -u | xargs -r cp --dereference -t "$image/usr/lib"
    sed -n 's/^\s\+\(\/[^ ]*\).*/\1/p' libraries | sort -u | xargs -r cp --dereference --parents -t "$image"
}
