# Makes the files of two images in the folder $1, where Debian's packages are unpacked in `files`: postgres.tar with
# PostgreSQL and SQLite, and docker.tar with the CLI $2. Both have busybox. `root.sh` runs first.
set -eu
cd "$1"
rm -rf postgres docker

programs=files/usr/lib/postgresql/15/bin
start postgres "$programs/postgres" "$programs/psql" "$programs/pgbench" files/usr/bin/sqlite3
rm -rf "$programs"/../lib/bitcode "$programs"/../lib/llvmjit*
(cd files && cp -a --parents usr/lib/postgresql usr/share/postgresql usr/share/zoneinfo usr/bin/sqlite3 ../postgres)
ln -s /usr/lib/postgresql/15/bin postgres/usr/sbin
printf 'root:x:0:0::/:/bin/sh\npostgres:x:999:999::/tmp:/bin/sh\n' >postgres/etc/passwd
printf 'root:x:0:\npostgres:x:999:\n' >postgres/etc/group
install -d -o 999 -g 999 -m 700 postgres/var/lib/postgresql/data postgres/var/run/postgresql postgres/sqlite
cat >postgres/bin/database <<'END'
#!/bin/sh
export PGDATA=/var/lib/postgresql/data
[ -e "$PGDATA/PG_VERSION" ] || initdb --data-checksums --auth trust
exec postgres -c jit=off -c dynamic_shared_memory_type=sysv "$@"
END
chmod +x postgres/bin/database

start docker "$2"
cp --dereference "$2" docker/bin/docker

tar -cf postgres.tar --numeric-owner -C postgres .
tar -cf docker.tar -C docker .
rm -r postgres docker files libraries
