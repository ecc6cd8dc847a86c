# Runs the step $1 as a user at this machine, who administers two servers: $ONE, with the manager, and $TWO.
# `mod.rs` sets the variables in capitals, and keeps the working directory between steps.
# shellcheck disable=SC2317,SC2016  # The steps are called by name, and the servers expand their own variables.
set -euo pipefail

# shellcheck disable=SC2086
one() { $LOGIN_ONE "set -e; $*"; }
# shellcheck disable=SC2086
two() { $LOGIN_TWO "set -e; $*"; }
flotilla() { "$PROGRAM" "$@"; }
export DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH=$PWD/alice

# eventually <command…>: waits until a command succeeds.
eventually() {
    local deadline=$((SECONDS + 300))
    until "$@" >attempt 2>&1; do
        ((SECONDS < deadline)) || { echo "FAILED: $*" && cat attempt && return 1; }
        sleep 2
    done
}

# prints <pattern> <command…>
prints() {
    local output
    output=$("${@:2}" 2>&1) && grep -qE "$1" <<<"$output" && return
    echo "expected /$1/ from ${*:2}: $output"
    return 1
}

both_ready() { [[ $(flotilla node ls | grep -cE '\bReady\b') == 2 ]]; }
page() { curl -fsS --noproxy '*' --max-time 20 "$@"; }
server='hostname >/tmp/index.html; exec httpd -f -h /tmp'

# package <repository> <program>: copies its package to the first server.
package() {
    rm -rf package
    strip -o program "$2"
    DPKG_DEB_COMPRESSOR_TYPE=none "$1/.ci/deb" program package
    one 'cat >/tmp/flotilla.deb' <package/*.deb
}

# Both servers have ufw on, with its limit for ssh. This machine is exempt, and later the manager too.
step_prepare() {
    for host in one two; do
        $host "ufw allow from $USER_ADDRESS to any port 22 proto tcp; ufw limit ssh; ufw --force enable"
        $host 'docker load' <"$IMAGE"
        prints apparmor $host 'docker info -f {{.SecurityOptions}}'
    done
    one "ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; echo 'StrictHostKeyChecking accept-new' >.ssh/config"
    one 'cat .ssh/id_ed25519.pub' | two 'cat >>.ssh/authorized_keys'
}

configure() {
    one 'cat >>/etc/flotilla.toml' <<END
engine = ["one=unix:///var/run/docker.sock", "two=ssh://root@$TWO"]
listen = ["unix:///run/flotilla.sock", "tcp://0.0.0.0:2376"]
node-timeout = "40s"
drain = "60s"
END
}

step_install() {
    package "$REPOSITORY" "$PROGRAM"
    one 'apt-get install -qy --no-install-recommends /tmp/flotilla.deb'
    configure
}

# The doctor finds the closed ports, and the manual's commands open them.
step_doctor() {
    if one 'flotilla doctor --config /etc/flotilla.toml' >report; then return 1; fi
    [[ $(grep -cE 'FAIL (overlay port: UDP|relay port: TCP) 4794' report) == 4 ]] || { cat report && return 1; }
    rules=$(sed -n "/^# ufw /{s/^# //;s|10\.0\.0\.0/24|${ONE%.*}.0/24|;s|10\.0\.0\.1 |$ONE |;p}" "$REPOSITORY/docs/start/hosts.md")
    one "$rules"
    two "$rules"
    one 'flotilla doctor --config /etc/flotilla.toml' | tee report
    [[ $(grep -c 'ok   overlay: containers' report) == 2 ]]
    ! grep WARN report | grep -v clock
}

step_start() {
    # The unit must be able to save the host key itself.
    one 'rm .ssh/known_hosts; systemctl enable --now flotilla'
    one 'flotilla client-cert alice --role admin --out alice >&2; tar -c alice' | tar -x
    eventually both_ready
    one 'test -s .ssh/known_hosts'
    docker swarm init
    prints hello docker run --rm -e constraint:node==two busybox echo hello
}

step_compose() {
    mkdir -p shop/site
    echo uploaded >shop/site/index.html
    echo hidden >shop/password
    cat >shop/compose.yaml <<'END'
services:
  web:
    image: busybox
    command: httpd -f -h /site
    stop_signal: KILL
    environment: ["constraint:node==two"]
    ports: ["8080:80"]
    volumes: ["./site:/site:ro"]
    secrets: [password]
secrets:
  password: {file: ./password}
END
    "$PROGRAM" connect "tcp://$ONE:2376?tls=$PWD/alice" --listen "unix://$PWD/socket" &
    connect=$!
    eventually test -S socket
    compose() { env -u DOCKER_HOST -u DOCKER_TLS_VERIFY docker --context flotilla compose --project-directory shop "$@"; }
    eventually compose ps
    compose up -d
    eventually prints uploaded page "http://$TWO:8080"
    prints hidden compose exec -T web cat /run/secrets/password
    compose down
}

deploy_stack() { docker stack deploy --detach --resolve-image never -c stack.yaml web; }

write_stack() {
    echo routed >secret
    cat >stack.yaml <<'END'
services:
  site:
    image: busybox
    command: sh -c 'cp /run/secrets/page /tmp/index.html; exec httpd -f -h /tmp'
    stop_signal: KILL
    ports: ["80:80"]
    secrets: [page]
    deploy:
      replicas: 2
      labels: {com.flotilla.route: shop.example.org}
secrets:
  page: {file: ./secret}
END
}

step_stack() {
    write_stack
    deploy_stack
    stack_serves
}

# Docker 20.10 cannot mount a service's secrets. The tasks say so, and run once the stack has none.
step_stack_on_old_engines() {
    write_stack
    deploy_stack
    eventually prints 'secrets or configs needs' docker service ps --no-trunc web_site
    sed -i 's|cp /run/secrets/page |echo routed >|; /secrets: \[page\]/d' stack.yaml
    deploy_stack
    stack_serves
}

stack_serves() {
    eventually prints 2/2 docker service ls
    for address in "$ONE" "$TWO"; do
        eventually prints routed page -H 'Host: shop.example.org' "http://$address"
    done
    eventually prints routed fetch_from_a_task
}

fetch_from_a_task() { docker exec "$(docker ps -q --filter name=web_site | head -n 1)" wget -qO- site; }

step_overlays() {
    docker network create -d overlay private
    for node in one two; do
        docker run -d --name "private-$node" --hostname "private-$node" --network private --restart always \
            --stop-signal KILL -e "constraint:node==$node" busybox sh -c "$server"
    done
    overlays_carry
}

overlays_carry() {
    eventually prints private-two docker exec private-one timeout 20 wget -qO- private-two
    eventually prints private-one docker exec private-two timeout 20 wget -qO- private-one
    eventually prints 'UDP port 4794' flotilla network check private
}

# The writer never rests, so each round has to freeze it.
step_standby() {
    docker volume create --label com.flotilla.replica=10s two/data
    docker run -d --name database --restart always --stop-signal KILL -v data:/data busybox \
        sh -c '[ -e /data/born ] || hostname >/data/born; while true; do date >>/data/log; sleep 1; done'
    eventually prints . docker exec database cat /data/born
    docker exec database cat /data/born >born
    eventually one 'find /var/lib/docker/volumes -name born -size +0 | grep .'
}

step_maintenance() {
    flotilla node maintenance two --for 30m
}

step_rebooted() {
    eventually both_ready
    flotilla node maintenance two --for 0s
    stack_serves
    overlays_carry
}

# The first server exports the home of a CI server, and the directory of a writer that must never run twice.
step_nfs() {
    one "mkdir -p /srv/home /srv/ledger; echo '/srv *(rw,no_root_squash,no_subtree_check,fsid=0)' >/etc/exports
        nfsconf --set nfsd grace-time 10; nfsconf --set nfsd lease-time 10
        ufw allow 2049/tcp; systemctl start nfs-server"
    for name in home ledger; do
        docker volume create -o type=nfs -o "o=addr=$ONE,nfsvers=4" -o "device=:/$name" $name
    done
    run() { docker run -d --restart always --stop-signal KILL -e 'constraint:node==~two' "$@"; }
    run --name ci -v home:/home -p 8081:80 busybox httpd -f -h /home
    run --name writer -v ledger:/ledger -l com.flotilla.exclusive=true busybox sh -c 'hostname >>/ledger/writers; exec sleep 6000'
    docker exec ci sh -c 'echo build-1 >/home/index.html'
    for name in ci writer; do
        prints '^two$' docker inspect -f '{{.Node.Name}}' $name
    done
    eventually prints '^1$' one 'wc -l </srv/ledger/writers'
}

runs_on_one() { prints '^one true$' docker inspect -f '{{.Node.Name}} {{.State.Running}}' "$1"; }

step_lost() {
    eventually prints Down flotilla node ls
    # A single manager that reaches no other machine may be cut off itself, so nothing moves without the operator.
    prints '^1$' one 'wc -l </srv/ledger/writers'
    prints routed page -H 'Host: shop.example.org' "http://$ONE"
    flotilla node confirm-lost two
    eventually runs_on_one ci
    eventually prints build-1 page "http://$ONE:8081"
    eventually prints '^2$' one 'wc -l </srv/ledger/writers'
    flotilla volume promote data
    eventually runs_on_one database
    prints "$(<born)" docker exec database cat /data/born
}

step_returned() {
    eventually both_ready
    overlays_carry
    eventually two 'test -z "$(docker ps -q -f name=^ci -f name=^writer -f name=^database)"'
    prints '^2$' one 'wc -l </srv/ledger/writers'
}

# A request outlasts the unit's `TimeoutStopSec`.
step_long_stop() {
    docker exec private-one sh -c 'touch /begun; sleep 45; echo finished' >result &
    eventually docker exec private-one test -e /begun
    one 'systemctl stop flotilla'
    # The CLI then fails to ask for the exit code.
    wait $! || true
    prints finished cat result
    prints '^success$' one 'systemctl show -P Result flotilla'
    one 'systemctl start flotilla'
}

step_remove() {
    one 'apt-get purge -qy flotilla; test -d /var/lib/flotilla; test ! -e /usr/bin/flotilla; ! systemctl is-active flotilla'
    prints . one 'docker ps -q'
}

# A cluster of the last release gets the current package.
step_upgrade() {
    for host in one two; do
        $host 'docker ps -aq | xargs -r docker rm -f; docker network prune -f'
    done
    one 'rm -r /var/lib/flotilla alice'
    mkdir last
    git -C "$REPOSITORY" archive "$LAST_COMMIT" | tar -x -C last
    package last "$LAST_PROGRAM"
    one 'apt-get install -qy --no-install-recommends /tmp/flotilla.deb'
    configure
    one 'systemctl enable --now flotilla; flotilla client-cert alice --role admin --out alice >&2; tar -c alice' | tar -x
    eventually both_ready
    flotilla settings strategy=binpack
    before=$(docker run -d --name old --restart always --stop-signal KILL -e constraint:node==one busybox sleep 6000)

    # This fails if dpkg asks a question, as it does after any change of the package's `flotilla.toml`.
    package "$REPOSITORY" "$PROGRAM"
    one 'apt-get install -qy --no-install-recommends /tmp/flotilla.deb'
    eventually both_ready
    prints "$(flotilla version | cut -d ' ' -f 2)" flotilla manager ls
    prints 'strategy\W+binpack' flotilla settings
    eventually prints 'encryption\W+on' flotilla settings
    prints "^$before true 0$" docker inspect -f '{{.Id}} {{.State.Running}} {{.RestartCount}}' old
}

finish() {
    # shellcheck disable=SC2181
    if [[ $? != 0 ]]; then
        one 'journalctl -n 40 --no-pager -u flotilla; docker ps -a' >&2 || true
        two 'journalctl -n 40 --no-pager -t kernel -t sshd -t sshd-session' >&2 || true
        docker service ls -q | xargs -r docker service ps --no-trunc >&2 || true
    fi
    [[ -z ${connect:-} ]] || kill "$connect"
}

trap finish EXIT
trap 'echo "FAILED in line $LINENO: $BASH_COMMAND" >&2' ERR
set -E
"step_$1"
