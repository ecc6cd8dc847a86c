#!/bin/sh
set -e

# Even a purge keeps the data and its group: containers still run, and this may be the only copy of their secrets.
if [ "$1" = purge ]; then
    rm -f /etc/systemd/system/*.wants/flotilla.service
    [ ! -d /var/lib/flotilla ] || echo 'The cluster state remains in /var/lib/flotilla.'
fi

if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi
