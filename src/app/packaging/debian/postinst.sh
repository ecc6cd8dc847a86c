#!/bin/sh
set -e

getent group flotilla >/dev/null || groupadd --system flotilla

if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
    # A stopped manager stays stopped: its first start creates a cluster, which must wait for the settings.
    if systemctl --quiet is-active flotilla.service; then
        deb-systemd-invoke restart flotilla.service || true
    fi
fi

if [ "$1" = configure ] && [ -z "$2" ]; then
    echo 'To create a cluster over ssh, run: flotilla init ssh://HOST...'
    echo 'To set up a manager by hand instead, list your engines in /etc/flotilla.toml, then run:'
    echo '  flotilla doctor --config /etc/flotilla.toml'
    echo '  systemctl enable --now flotilla'
fi

if [ -e /usr/local/bin/flotilla ]; then
    echo 'An earlier installation overrides this package. Remove /usr/local/bin/flotilla and' >&2
    echo '/etc/systemd/system/flotilla.service, then run: systemctl reenable flotilla; systemctl restart flotilla' >&2
fi
