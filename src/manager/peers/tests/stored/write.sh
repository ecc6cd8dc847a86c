#!/usr/bin/env bash
# Writes the fixture of a release: runs that release on the engines of a lab, and packs its data directories.
#   src/manager/peers/tests/stored/write.sh 3f221b0|dae70c0|b0b89726|5583b248 PROGRAM
# PROGRAM is the `flotilla` built from that commit. Needs root, `docker` 28 with Compose on the PATH, and
# `target/debug/lab` (or $LAB).
# Fixtures record what a release wrote: add one for each new release, and do not write old ones again.
set -euo pipefail

# In a network namespace of its own, the managers and the routes below reach nothing but the lab.
[[ -v ISOLATED ]] || ISOLATED=1 exec unshare --net --uts "$0" "$@"
ip link set lo up
hostname manager

release=$1
program=$(realpath "$2")
here=$(realpath "$(dirname "$0")")
# The managers store the paths of bound files.
work=/tmp/stored
mkdir "$work"
out=$work/out
mkdir "$out"
lab='' managers=()
trap 'kill -KILL "${managers[@]}" || true; kill -TERM "$lab" || true; wait; rm -rf "$work"' EXIT
export DOCKER_HOST=unix://$work/0.sock FLOTILLA_HOST=unix://$work/0.sock

flotilla() { "$program" "$@"; }

await() {
    for _ in {1..600}; do
        if "$@" &>/dev/null; then return; fi
        sleep 0.5
    done
    echo "timed out: $*" >&2
    return 1
}

# prints TEXT COMMAND…
prints() { [[ $("${@:2}") == "$1" ]]; }

# start_lab ARGUMENT…: sets `engines` to the endpoints.
start_lab() {
    "${LAB:-$here/../../../../../target/debug/lab}" up "$@" >"$work/lab" &
    lab=$!
    await grep -q Ctrl-C "$work/lab"
    mapfile -t engines < <(awk '$2 ~ /^tcp:/ { print $2 }' "$work/lab")
}

# serve NUMBER ARGUMENT…
serve() {
    "$program" serve --data "$work/manager-$1" --listen "unix://$work/$1.sock" --node-timeout 10s "${@:2}" &
    managers+=("$!")
    await docker -H "unix://$work/$1.sock" version
}

# run NODE NAME OPTION…
run() { docker run -d --name "$2" -e "constraint:node==$1" --stop-signal KILL "${@:3}" busybox sleep 86400; }

# route add|del NUMBER: cuts an engine off, or reconnects it.
route() {
    local address=${engines[$2]#tcp://}
    ip route "$1" blackhole "${address%:*}"
}

has_status() { await prints "$1" flotilla node ls -q -f "name=$1" -f "status=$2"; }

list_containers() {
    docker ps -a --no-trunc --format '{{.Names}} {{.Label "com.flotilla.node"}} {{.ID}}' | sort >"$out/containers.txt"
}

# Cuts gamma off, and leaves one deferred job of each kind for it.
defer_jobs() {
    docker network create "gamma/net-$1"
    docker volume create "gamma/volume-$1"
    docker -H "${engines[2]}" tag busybox "image-$1"
    run gamma "removed-$1"
    run gamma "disconnected-$1" --network "net-$1"
    route add 2
    has_status gamma down
    docker rm -f "removed-$1"
    docker network disconnect -f "net-$1" "disconnected-$1"
    docker volume rm -f "volume-$1"
    docker rmi -f "image-$1"
}

# Copies the data directory as a kill would leave it.
copy_running() {
    kill -STOP "${managers[0]}"
    cp -r "$work/manager-0" "$out/$1"
    kill -CONT "${managers[0]}"
}

write_3f221b0() {
    start_lab --hosts 4 --containerd 1
    serve 0 --cluster-name stored --random-ports 20000-20999 --engine "alpha=${engines[0]}" --engine "beta=${engines[1]}" \
        --engine "gamma=${engines[2]}" --engine "retired=${engines[3]}" --engine "delta=${engines[4]}"
    for node in alpha beta gamma retired delta; do has_status "$node" ready; done
    flotilla node rm retired
    flotilla node update alpha --label-add zone=a --label-add com.flotilla.resource.fpga=2
    docker network create --label tier=front front
    docker volume create --label keep=yes alpha/uploads
    docker volume create unused
    docker tag busybox app:v1
    run alpha web --restart always -m 32m -p 80 -p 8080:81 --network front -v uploads:/uploads --label com.flotilla.resource.fpga=1
    run alpha unnamed -m 16m
    docker rename unnamed renamed
    docker update -m 24m --memory-swap 48m renamed
    docker restart renamed
    run alpha stopped -m 16m
    docker stop stopped
    docker start stopped
    docker stop stopped
    run beta drained --restart always
    flotilla node update beta --label-add zone=b --address 192.0.2.7 --availability drain

    # A node that is removed forgets its deferred removals, so `revived` is adopted with it.
    run delta adopted
    run delta revived
    route add 4
    has_status delta down
    docker rm -f revived
    flotilla node rm -f delta
    route del 4
    await flotilla node add "${engines[4]}" --name delta --label zone=d
    has_status delta ready
    await docker inspect adopted revived
    flotilla node update delta --availability pause

    defer_jobs 1
    route del 2
    has_status gamma ready
    await prints '' docker -H "${engines[2]}" images -q image-1
    await prints '' docker -H "${engines[2]}" volume ls -q
    defer_jobs 2
    list_containers
    copy_running entries

    # The same state once more, from a snapshot: 16 MiB of commands cause one.
    local padding=() keys=()
    for key in {1..10}; do
        padding+=(--label-add "padding-$key=$(printf '%0100000d' 0)")
        keys+=(--label-rm "padding-$key")
    done
    for _ in {1..18}; do flotilla node update alpha "${padding[@]}"; done
    flotilla node update alpha "${keys[@]}"
    sleep 5
    copy_running snapshot
}

write_dae70c0() {
    start_lab --hosts 2
    serve 0 --listen tcp://0.0.0.0:2380 --advertise 127.0.0.1:2380 --entry-point-address 127.0.0.10 --cluster-name stored \
        --engine "alpha=${engines[0]}" --engine "beta=${engines[1]}"
    for node in alpha beta; do has_status "$node" ready; done
    local token
    token=$(flotilla manager token | grep -oP -- '--token \K\S+')
    for number in 1 2; do
        serve "$number" --listen "tcp://0.0.0.0:238$number" --advertise "127.0.0.1:238$number" \
            --entry-point-address "127.0.0.1$number" --join 127.0.0.1:2380 --token "$token"
    done
    flotilla settings strategy=binpack random-ports=20000-20999
    flotilla node update alpha --label-add zone=a
    flotilla client-cert alice --out "$work/alice"
    flotilla client-cert bob --out "$work/bob"
    flotilla client-cert revoke bob
    docker swarm init
    docker network create -d overlay --attachable --subnet 10.200.0.0/16 back
    docker network create front
    docker volume create alpha/uploads
    docker tag busybox app:v1
    printf 'not a real password' | docker secret create password -
    printf 'listen 80' | docker config create site -
    run alpha plain --restart always -m 32m -p 80 --network front -v uploads:/uploads
    run beta attached --network back
    docker service create -d --no-resolve-image --name web --replicas 2 --network back --secret password --config site \
        -p 8080:80 --stop-signal KILL --update-monitor 1s busybox sleep 86400
    docker service create -d --no-resolve-image --name agent --mode global --stop-signal KILL busybox sleep 86400
    docker service create -d --no-resolve-image --name nightly --mode replicated-job \
        --label 'com.flotilla.schedule=0 3 * * *' busybox true
    docker service update --no-resolve-image --env-add VERSION=2 web
    await prints 2/2 docker service ls -f name=agent --format '{{.Replicas}}'
    flotilla node update beta --availability pause
    sleep 10
    list_containers
    flotilla manager ls
    flotilla backup "$out/backup"
    kill -STOP "${managers[@]}"
    cp -r "$work"/manager-? "$out"
}

has_copy() { flotilla volume ls --format json | grep -q CopyAgeSeconds; }

write_b0b89726() {
    start_lab --hosts 2
    local hosts
    hosts=$(sed -n 's/^logs and data: //p' "$work/lab")
    serve 0 --listen tcp://0.0.0.0:2380 --advertise 127.0.0.1:2380 --entry-point-address 127.0.0.10 --cluster-name stored \
        --sample-interval 10s --engine "alpha=${engines[0]}" --engine "beta=${engines[1]}"
    for node in alpha beta; do has_status "$node" ready; done
    docker swarm init
    printf 'first key' | docker secret create before -

    flotilla team create shop --cpus 4 --memory 2g --allow cap:NET_ADMIN --allow image:busybox
    flotilla client-cert ci --role deployer --team shop --out "$work/ci"
    DOCKER_HOST=tcp://127.0.0.1:2380 DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH=$work/ci run alpha cart -v basket:/basket

    mkdir "$work/conf" "$work/seed"
    printf 'listen 80' >"$work/conf/site.conf"
    printf 'seeded' >"$work/seed/first"
    run alpha web -v "$work/conf:/conf:ro" -v "$work/seed:/seed"

    flotilla rotate-keys
    printf 'second key' | docker secret create after -
    flotilla client-cert alice --out "$work/alice"

    RESTIC_PASSWORD='not a real password' flotilla volume repository beta:/srv/repository
    docker volume create --label keep=yes alpha/data
    run alpha db -v data:/data
    docker exec db sh -c 'cd /data && mkdir a && seq 20000 >a/numbers && ln a/numbers hard && ln -s a/numbers soft &&
        chown 12:34 a/numbers && chmod 640 a/numbers'
    flotilla volume protect data --backup 1h --replica 2s --failover auto
    await has_copy
    await flotilla volume backup data
    # Long enough for the state's snapshot in the repository, and for samples of the graphs.
    sleep 70
    list_containers
    flotilla backup "$out/backup"
    kill -STOP "${managers[0]}"
    cp -r "$work/manager-0" "$out"
    cp -a "$hosts/host2/srv/repository" "$out"
    # The archive of the fixture keeps no owners, so this has one of its own.
    tar -C "$hosts"/host2/data/volumes/flotilla-keeper*/_data --numeric-owner -cf "$out/standby.tar" copies
}

# has_revision NAME NUMBER
has_revision() { flotilla history "$1" | grep -q "^$2 "; }

# compose_up VERSION HEALTH_CHECK
compose_up() {
    cat >"$work/blog/compose.yaml" <<END
services:
  web:
    image: busybox
    command: [sh, -c, "echo serving version $1; exec httpd -f -h /site"]
    environment: {VERSION: "$1"}
    restart: always
    stop_signal: KILL
    volumes: [./site:/site:ro]
    healthcheck: {test: [CMD, "$2"], interval: 1s, start_period: 1h, start_interval: 1s}
    labels:
      com.flotilla.route: blog.example.org
      com.flotilla.port: "80"
      com.flotilla.update: start-first
      com.flotilla.drain: 1s
      com.flotilla.on-unhealthy: restart
    deploy:
      placement: {constraints: [node.labels.zone==a]}
END
    printf 'page %s' "$1" >"$work/blog/site/index.html"
    docker compose --project-directory "$work/blog" up -d
}

# stack_deploy VERSION PRE_DEPLOY_COMMAND OTHER_SERVICE OPTION…
stack_deploy() {
    cat >"$work/mail/stack.yaml" <<END
services:
  api:
    image: busybox
    command: [sleep, "86400"]
    environment: {VERSION: "$1"}
    stop_signal: KILL
    secrets: [token]
    deploy:
      labels: {com.flotilla.pre-deploy: "$2"}
  $3:
    image: busybox
    command: [sleep, "86400"]
    stop_signal: KILL
secrets:
  token: {file: ./token}
END
    printf 'token %s' "$1" >"$work/mail/token"
    flotilla stack deploy -c "$work/mail/stack.yaml" --resolve-image never "${@:4}" mail
}

has_alert() { [[ $(flotilla alerts) == *"$1"* ]]; }

has_container() { [[ $(docker ps -q "$@") ]]; }

write_5583b248() {
    start_lab --hosts 1 --tls 1
    local hosts
    hosts=$(sed -n 's/^logs and data: //p' "$work/lab")
    cp -r "$(sed -n 's/^for TLS: --engine-tls //p' "$work/lab")" "$work/tls"
    serve 0 --listen tcp://0.0.0.0:2380 --advertise 127.0.0.1:2380 --entry-point-address 127.0.0.10 --cluster-name stored \
        --engine "alpha=${engines[0]}" --engine "beta=${engines[1]}?tls=$work/tls"
    for node in alpha beta; do has_status "$node" ready; done
    docker swarm init
    flotilla node update alpha --label-add zone=a
    flotilla settings keep-revisions=5 create-wait=20s

    flotilla team create shop --memory 2g --allow image:busybox --allow ports:8000-8099
    flotilla user add alice --role deployer --team shop
    flotilla user add bob --role viewer
    flotilla user add carol --role operator
    flotilla user rm carol
    flotilla settings unlisted-users=refuse
    run alpha cart -m 64m -p 8000:80
    flotilla owner set shop container/cart
    run beta watcher -v /var/run/docker.sock:/var/run/docker.sock -l com.flotilla.socket=discovery

    docker network create -d overlay --opt encrypted --attachable private
    run alpha member --network private
    mkdir "$work/config"
    printf '{"auths": {"registry.example.org": {"auth": "%s"}}}' "$(printf 'ci:not a real password' | base64)" >"$work/config/config.json"
    docker --config "$work/config" service create -d --no-resolve-image --with-registry-auth --name idle --replicas 0 \
        registry.example.org/idle

    mkdir "$work/seed"
    printf 'seeded' >"$work/seed/first"
    run alpha editor -v "$work/seed:/seed"
    printf 'pushed' >"$work/seed/second"
    flotilla files push "$work/seed"

    docker volume create alpha/moved
    flotilla volume move moved beta
    # This raises an alert.
    if docker run --name greedy -m 8m --memory-swap 8m busybox tail /dev/zero; then return 1; fi

    RESTIC_PASSWORD='not a real password' flotilla volume repository --create beta:/srv/repository
    docker volume create --label keep=yes alpha/data
    docker run -d --name db --stop-signal KILL -v data:/data busybox sleep 86400
    docker exec db sh -c 'cd /data && mkdir a && seq 20000 >a/numbers && ln a/numbers hard && ln -s a/numbers soft &&
        chown 12:34 a/numbers && chmod 640 a/numbers'
    flotilla volume protect data --backup 1h --replica 2s --failover auto
    await has_copy
    await flotilla volume backup data

    mkdir -p "$work/blog/site" "$work/mail"
    for version in 1 2; do
        compose_up "$version" true
        await has_revision blog "$version"
        stack_deploy "$version" true worker
    done
    # The new container exits, so this deploy is rolled back.
    if compose_up '3; exit 3' false; then return 1; fi
    await prints 1 sh -c 'docker ps -aq -f name=blog-web | wc -l'

    # Neither ends: the pre-deploy command keeps running, and the new container never becomes healthy.
    stack_deploy 3 'sleep 86400' sender --prune --detach --timeout 24h
    await has_container -f name=mail_api-pre-deploy
    await has_container -f name=mail_sender
    compose_up 4 false &
    await has_container -f name=blog-web-1 -f health=starting
    await has_alert OomKill
    sleep 10
    list_containers
    flotilla backup "$out/backup"
    kill -STOP "${managers[0]}"
    cp -r "$work/manager-0" "$out"
    cp -a "$hosts/host2/srv/repository" "$out"
    # The archive of the fixture keeps no owners, so these have their own.
    tar -C "$hosts"/host1/data/volumes/flotilla-keeper*/_data --numeric-owner --exclude '*-stages' -cf "$out/primary.tar" .
    tar -C "$hosts"/host2/data/volumes/flotilla-keeper*/_data --numeric-owner -cf "$out/standby.tar" .
}

"write_$release"
tar -C "$out" --owner 0 --group 0 --numeric-owner --sort name -c . | gzip -9 >"$here/$release.tar.gz"
