#!/usr/bin/env bash
# Writes the fixture of a release: runs that release on the engines of a lab, and packs its data directories.
#   src/manager/peers/tests/stored/write.sh 3f221b0|dae70c0|b0b89726 PROGRAM
# PROGRAM is the `flotilla` built from that commit. Needs root, `docker` 28 on the PATH, and `target/debug/lab` (or $LAB).
# Fixtures record what a release wrote: add one for each new release, and do not write old ones again.
set -euo pipefail

# In a network namespace of its own, the managers and the routes below reach nothing but the lab.
[[ -v ISOLATED ]] || ISOLATED=1 exec unshare --net "$0" "$@"
ip link set lo up

release=$1
program=$(realpath "$2")
here=$(realpath "$(dirname "$0")")
work=$(mktemp -d)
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

"write_$release"
tar -C "$out" --owner 0 --group 0 --numeric-owner --sort name -c . | gzip -9 >"$here/$release.tar.gz"
