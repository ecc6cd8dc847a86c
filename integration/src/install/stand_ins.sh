# Makes $1/images.tar for `docker load`: stand-ins for the official images of Python, PostgreSQL, Redis and nginx, from the
# Debian suite $2 and the package sources in the file $3. Each has busybox, the real programs and the libraries that they
# load, and follows the official image's documentation in its variables, paths, users, volumes, ports and stop signal.
set -eu
umask 022
cd "$1"
rm -rf debian root archive
mkdir archive

# mmdebstrap resolves the dependencies for an empty system, so the packages of this machine do not matter.
packages='busybox-static libc-bin gosu tzdata curl nginx redis-server postgresql-15
    python3 python3-pip python3-django python3-psycopg2 python3-rq python3-gunicorn gunicorn'
unshare --mount mmdebstrap --mode=root --variant=extract --include="$packages" "$2" debian "$3"

# copy PATH…: copies files and directories of Debian to the image. Patterns are expanded there.
copy() {
    # shellcheck disable=SC2048,SC2086
    (cd debian && cp -a --parents $* ../root)
}

# start [USER ID]: begins an image with busybox.
start() {
    mkdir -p root/bin root/etc root/root root/run root/usr/local/bin root/var
    mkdir -m 1777 root/tmp
    ln -s /run root/var/run
    copy bin/busybox
    for applet in $(chroot root /bin/busybox --list | grep -vx busybox); do
        ln -s busybox "root/bin/$applet"
    done
    mkdir root/usr/bin
    ln -s /bin/env root/usr/bin/env
    echo root:x:0:0::/root:/bin/sh >root/etc/passwd
    echo root:x:0: >root/etc/group
    if [ $# = 2 ]; then
        echo "$1:x:$2:$2::/tmp:/bin/sh" >>root/etc/passwd
        echo "$1:x:$2:" >>root/etc/group
    fi
}

# libraries FILE…: copies the libraries that these programs and modules load, as Debian's own loader finds them.
libraries() {
    # shellcheck disable=SC2048,SC2086
    (cd debian && for file in $*; do chroot . /usr/bin/ld.so --list "/$file" || exit; done) >loaded
    grep -o '/[^ ]*' loaded | sort -u | while read -r library; do
        mkdir -p "root${library%/*}"
        chroot debian /bin/busybox cat "$library" >"root$library"
        chmod 755 "root$library"
    done
}

# entry_point: installs standard input as the entry point.
entry_point() {
    cat >root/usr/local/bin/docker-entrypoint.sh
    chmod 755 root/usr/local/bin/docker-entrypoint.sh
}

# finish TAG CONFIG: adds the image to the archive. `docker import` would give it another ID on each host.
finish() {
    name=${1%:*}
    tar --numeric-owner -C root -cf "archive/$name.tar" .
    printf '{"architecture":"%s","os":"linux","created":"%s","config":{%s},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
        "$(dpkg --print-architecture)" "$(date -u +%FT%TZ)" "$2" "$(sha256sum "archive/$name.tar" | cut -d ' ' -f 1)" \
        >"archive/$name.json"
    manifest="${manifest:+$manifest,}{\"Config\":\"$name.json\",\"RepoTags\":[\"$1\"],\"Layers\":[\"$name.tar\"]}"
    rm -r root
}

path=PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

# Hosts cannot reach an index, so this image already has the packages that the shop requires, and pip only checks them.
start
modules=usr/lib/python3/dist-packages
rm -r debian/usr/lib/python3.11/EXTERNALLY-MANAGED debian/usr/lib/python3.11/sitecustomize.py
find "debian/$modules/django" -name '*.[mp]o' -not -path '*/en/*' -delete
(cd "debian/$modules/django/contrib" && rm -r admin admindocs gis)
copy 'usr/bin/python3 usr/bin/python3.11 usr/bin/pip usr/bin/gunicorn usr/bin/curl usr/lib/python3.11' $modules \
    'usr/lib/locale/C.utf8 usr/share/zoneinfo/UTC usr/share/zoneinfo/Etc usr/share/zoneinfo/*.tab usr/share/zoneinfo/tzdata.zi'
libraries 'usr/bin/python3.11 usr/bin/curl usr/lib/python3.11/lib-dynload/*.so' "$modules/psycopg2/*.so"
# The C library loads this when a thread exits.
copy 'lib/*/libgcc_s.so.1'
ln -s /usr/bin/python3 root/usr/local/bin/python
printf '[global]\nno-index = true\n' >root/etc/pip.conf
# Without bytecode, each start would compile Django.
chroot root /usr/bin/python3 -m compileall -q -x '/pip/|/setuptools/|/lib2to3/' /usr/lib/python3.11 "/$modules"
finish python:3.11 '"Env":["'$path'","LANG=C.UTF-8"],"Cmd":["python3"]'

start postgres 999
programs=usr/lib/postgresql/15/bin
rm -r debian/usr/lib/postgresql/15/lib/bitcode debian/usr/lib/postgresql/15/lib/llvmjit* debian/usr/share/postgresql/15/man
copy usr/lib/postgresql usr/share/postgresql/15 usr/share/zoneinfo usr/lib/locale/C.utf8 usr/sbin/gosu
libraries "$programs/*"
install -d -o 999 -g 999 root/var/lib/postgresql/data root/run/postgresql
entry_point <<'END'
#!/bin/sh
set -eu
[ "$1" = postgres ] || exec "$@"
if [ "$(id -u)" = 0 ]; then
    chown -R postgres "$PGDATA"
    chmod 700 "$PGDATA"
    exec gosu postgres "$0" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    user=${POSTGRES_USER:-postgres}
    database=${POSTGRES_DB:-$user}
    echo "${POSTGRES_PASSWORD:?a new database needs a password}" >/tmp/password
    initdb --username="$user" --pwfile=/tmp/password
    rm /tmp/password
    echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
    [ "$database" = postgres ] || echo "create database \"$database\"" | postgres --single -c exit_on_error=on postgres
fi
exec "$@"
END
finish postgres:15 '"Env":["'$path:/$programs'","LANG=C.UTF-8","PGDATA=/var/lib/postgresql/data"],
    "Entrypoint":["docker-entrypoint.sh"],"Cmd":["postgres"],"StopSignal":"SIGINT",
    "ExposedPorts":{"5432/tcp":{}},"Volumes":{"/var/lib/postgresql/data":{}}'

start redis 999
copy usr/bin/redis-server usr/bin/redis-check-rdb usr/bin/redis-cli usr/sbin/gosu
libraries usr/bin/redis-check-rdb usr/bin/redis-cli
install -d -o 999 -g 999 root/data
entry_point <<'END'
#!/bin/sh
set -eu
[ "$1" = redis-server ] || exec "$@"
if [ "$(id -u)" = 0 ]; then
    chown -R redis .
    exec gosu redis "$0" "$@"
fi
# The official image is built with this default.
exec "$@" --protected-mode no
END
finish redis:7 '"Env":["'$path'"],"Entrypoint":["docker-entrypoint.sh"],"Cmd":["redis-server"],"WorkingDir":"/data",
    "ExposedPorts":{"6379/tcp":{}},"Volumes":{"/data":{}}'

start nginx 101
copy usr/sbin/nginx etc/nginx/mime.types
libraries usr/sbin/nginx
mkdir -p root/etc/nginx/conf.d root/var/lib/nginx root/var/log/nginx
ln -s /dev/stdout root/var/log/nginx/access.log
ln -s /dev/stderr root/var/log/nginx/error.log
echo 'server { listen 80; }' >root/etc/nginx/conf.d/default.conf
cat >root/etc/nginx/nginx.conf <<'END'
user nginx;
worker_processes auto;
error_log /var/log/nginx/error.log notice;
events {}
http {
    include mime.types;
    access_log /var/log/nginx/access.log;
    include conf.d/*.conf;
}
END
finish nginx:stable '"Env":["'$path'"],"Cmd":["nginx","-g","daemon off;"],"StopSignal":"SIGQUIT","ExposedPorts":{"80/tcp":{}}'

echo "[$manifest]" >archive/manifest.json
du -sh archive/*.tar
tar -C archive -cf images.tar .
rm -r debian archive loaded
