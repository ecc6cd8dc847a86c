# Makes mariadb.tar, the files of an image, in the folder $1, where Debian's packages are unpacked in `files`. It has the
# server and its client, but no system tables. `root.sh` runs first.
set -eu
cd "$1"
rm -rf mariadb

start mariadb files/usr/sbin/mariadbd files/usr/bin/mariadb
(cd files && cp -a --parents usr/sbin/mariadbd usr/bin/mariadb usr/share/mysql/english usr/share/mysql/charsets ../mariadb)
printf 'root:x:0:0::/:/bin/sh\nmysql:x:999:999::/tmp:/bin/sh\n' >mariadb/etc/passwd
printf 'root:x:0:\nmysql:x:999:\n' >mariadb/etc/group
install -d -o 999 -g 999 -m 700 mariadb/var/lib/mysql mariadb/run/mysqld

tar -cf mariadb.tar --numeric-owner -C mariadb .
rm -r mariadb files libraries
