# shellcheck shell=sh disable=SC2317,SC2016  # The steps are called by name, and backticks are text.
# The steps that `flotilla init`, `upgrade` and `uninstall` run on a host: `sh -c SCRIPT sh STEP [ARGUMENT…]`.
# Each step can be repeated. The first four run as the user who has logged in, and the others as root.
set -eu
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH
config=/etc/flotilla.toml data=/var/lib/flotilla access=/etc/flotilla/ssh staged=/var/cache/flotilla-staged
marker='# The settings below are from `flotilla init`.'
comment=flotilla-manager@

fail() {
    echo "$*" >&2
    exit 1
}

# without FILE GREP-ARGUMENT…: removes the matching lines. The file keeps its owner and mode, and may be a link.
without() {
    file=$1
    shift
    LC_ALL=C grep -aqs "$@" "$file" || return 0
    # A full disk must not leave half of the file.
    file=$(readlink -f "$file")
    cp -p "$file" "$file.new"
    LC_ALL=C grep -av "$@" "$file" >"$file.new" || [ $? = 1 ]
    mv "$file.new" "$file"
}

# append FILE LINE
append() {
    [ -z "$(tail -c 1 "$1" 2>/dev/null)" ] || echo >>"$1"
    printf '%s\n' "$2" >>"$1"
}

installed_program() {
    for program in /usr/local/bin/flotilla /usr/bin/flotilla; do
        if [ -x $program ]; then echo $program && return; fi
    done
}

step_describe_login() {
    printf '\nuser=%s\nuid=%s\nsystem=%s\nmachine=%s\n' "$(id -un)" "$(id -u)" "$(uname -s)" "$(uname -m)"
    echo "connection=${SSH_CONNECTION:-}"
    echo "program=$(installed_program)"
    [ ! -e $data ] || echo has-data=1
    [ ! -d /run/systemd/system ] || echo has-systemd=1
    ! command -v dpkg-deb >/dev/null || [ ! -e /etc/debian_version ] || echo has-dpkg=1
    error=$(DOCKER_CONTEXT=default docker version 2>&1 >/dev/null) || echo "engine-error=$(echo "$error" | tr '\n' ' ')"
    [ -z "$(docker ps -aq --filter label=com.flotilla.cluster 2>/dev/null)" ] || echo has-containers=1
    cat /etc/ssh/ssh_host_*_key.pub 2>/dev/null | cut -d ' ' -f 1,2 | sed 's/^/host-key=/'
}

# Reads public keys. Each replaces an earlier key of the same manager.
step_authorize() {
    umask 077
    mkdir -p ~/.ssh
    while read -r type key owner; do
        line="restrict,port-forwarding $type $key $comment$owner"
        if ! grep -qsxF "$line" ~/.ssh/authorized_keys; then
            without ~/.ssh/authorized_keys -wF "$comment$owner"
            append ~/.ssh/authorized_keys "$line"
        fi
    done
}

step_revoke() {
    without ~/.ssh/authorized_keys -F " $comment"
}

# revoke_managers ADDRESS…
step_revoke_managers() {
    for owner; do
        without ~/.ssh/authorized_keys -wF "$comment$owner"
    done
}

step_describe_manager() {
    echo
    [ ! -e $data/cluster-id ] || echo "cluster=$(cat $data/cluster-id)"
    [ ! -e $data/uninstalling ] || echo is-uninstalling=1
    ! systemctl is-active --quiet flotilla 2>/dev/null || echo is-running=1
    if grep -qsvE '^\s*(#|$)' $config && ! grep -qxF "$marker" $config; then echo has-own-settings=1; fi
    program=$(installed_program)
    ! systemctl cat flotilla >/dev/null 2>&1 || echo has-unit=1
    [ -z "$program" ] || echo "version=$("$program" version)"
}

# stage deb|archive: unpacks a package from standard input, and prints the version of its program.
step_stage() {
    rm -rf $staged
    mkdir -p $staged/files
    cat >$staged/package
    if [ "$1" = deb ]; then
        dpkg-deb -x $staged/package $staged/files
        mv $staged/files/usr/bin/flotilla $staged/files/flotilla
    else
        tar -xf $staged/package -C $staged/files --strip-components=1 --no-same-owner
    fi
    [ -f $staged/files/flotilla.service ] || [ "$1" = deb ] || fail 'the archive has no manager'
    $staged/files/flotilla version
}

step_unstage() {
    rm -rf $staged
}

# Prints whether the manager is running the staged program.
step_runs_staged() {
    process=$(systemctl show -p MainPID flotilla | cut -d = -f 2)
    if cmp -s "/proc/$process/exe" $staged/files/flotilla; then echo yes; else echo no; fi
}

# install deb|archive
step_install() {
    command -v ssh >/dev/null || fail 'a manager needs the ssh client: install it on this host'
    if [ "$1" = deb ]; then
        DEBIAN_FRONTEND=noninteractive dpkg --force-confold --install $staged/package
        return
    fi
    getent group flotilla >/dev/null || groupadd --system flotilla
    # The unit may have an operator's changes.
    [ -e /etc/systemd/system/flotilla.service ] || install -m 644 $staged/files/flotilla.service /etc/systemd/system/
    install -m 755 $staged/files/flotilla /usr/local/bin/flotilla.new
    sync /usr/local/bin/flotilla.new
    mv /usr/local/bin/flotilla.new /usr/local/bin/flotilla
    systemctl daemon-reload
}

# trust USER: reads lines for known_hosts, and prints the manager's public key. USER may then use the manager's socket.
step_trust() {
    [ "$1" = root ] || usermod -aG flotilla "$1"
    mkdir -p $access
    chmod 700 $access
    [ -s $access/id_ed25519.pub ] || { rm -f $access/id_ed25519 && ssh-keygen -q -t ed25519 -N '' -f $access/id_ed25519 </dev/null; }
    [ -e $access/config ] || printf '%s\n' "IdentityFile $access/id_ed25519" 'IdentitiesOnly yes' \
        "UserKnownHostsFile $access/known_hosts" 'StrictHostKeyChecking yes' 'UpdateHostKeys no' >$access/config
    touch $access/known_hosts
    cat >$access/known_hosts.new
    awk 'NR == FNR { new[$1]; next } !($1 in new)' $access/known_hosts.new $access/known_hosts >$access/known_hosts.old
    cat $access/known_hosts.old >>$access/known_hosts.new
    mv $access/known_hosts.new $access/known_hosts
    rm $access/known_hosts.old
    cut -d ' ' -f 1,2 $access/id_ed25519.pub
}

# Reads settings, which replace those of an earlier run.
step_configure() {
    umask 077
    touch $config
    awk -v marker="$marker" '$0 == marker { exit } { print }' $config >$config.new
    echo "$marker" >>$config.new
    cat >>$config.new
    mv $config.new $config
}

# doctor ENCRYPTION ENGINE…: ENCRYPTION is the cluster's setting. If it is empty, the configuration file decides.
step_doctor() {
    [ -z "$1" ] || export FLOTILLA_ENCRYPTION="$1"
    shift
    "$(installed_program)" doctor --config $config "$@"
}

# start start|restart
step_start() {
    since=$(date +%s)
    if ! systemctl "$1" flotilla; then
        # It would retry forever, and might create a cluster long after this failure.
        [ -e $data/cluster-id ] || systemctl stop flotilla
        fail "$(journalctl --no-pager -o cat -n 10 -u flotilla --since "@$since")"
    fi
}

step_enable() {
    systemctl --quiet enable flotilla
}

# Records that the nodes have left, because the managers cannot report that once most of them are gone.
step_begin_removal() {
    [ ! -d $data ] || touch $data/uninstalling
}

# Removes only the files that Flotilla has created, and prints the directories that have others.
step_remove() {
    if [ -d /run/systemd/system ] && systemctl cat flotilla >/dev/null 2>&1; then
        systemctl --quiet disable --now flotilla
        systemctl reset-failed flotilla 2>/dev/null || true
    fi
    if dpkg -s flotilla >/dev/null 2>&1; then dpkg --purge flotilla >/dev/null; fi
    rm -f /usr/local/bin/flotilla /etc/systemd/system/flotilla.service $config
    [ ! -d /run/systemd/system ] || systemctl daemon-reload
    ! getent group flotilla >/dev/null || groupdel flotilla
    rm -rf $staged $access $data/log.redb* $data/audit $data/graphs $data/seal-key $data/lock $data/cluster-id $data/uninstalling
    for directory in /etc/flotilla $data; do
        [ ! -d "$directory" ] || rmdir "$directory" 2>/dev/null || echo "$directory"
    done
    # The remaining containers may need their secrets for a restart.
    if containers=$(docker ps -aq --filter label=com.flotilla.cluster 2>/dev/null) && [ -z "$containers" ]; then
        rm -rf /run/flotilla-secrets /run/flotilla-tunnel-* /run/flotilla-sockets-* /run/flotilla-containers /run/flotilla.sock /run/flotilla.sock.*
    fi
}

step=$1
shift
"step_$step" "$@"
