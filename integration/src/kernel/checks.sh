#!/bin/busybox sh
# The first process of the guest. It runs the node programs in /tools on two hosts that are network namespaces:
#
#   hN        the host, 192.0.2.N, with a bridge for each network
#   plainsN   the switch of the plain network 10.98.0.0/16, and plaincN its container
#   secretsN  the same for the encrypted network 10.99.0.0/16
set -eu
/bin/busybox --install -s /bin

# Busybox would prefer its own, which knows no namespaces.
ip() { /tools/ip "$@"; }

at() {
    namespace=$1
    shift
    ip netns exec "$namespace" /bin/busybox "$@"
}

# eventually <command…>: waits until a command succeeds.
eventually() {
    deadline=$(($(date +%s) + 90))
    until "$@" >/tmp/attempt 2>&1; do
        [ "$(date +%s)" -lt "$deadline" ] || { echo "FAILED: $*" && cat /tmp/attempt && return 1; }
        sleep 0.2
    done
}

# start <name> <namespace> <host> <program and arguments…>: runs a node program in an otherwise empty root, as its container does.
start() {
    root=/nodes/$1 namespace=$2 shared=/run/tunnel-$3
    shift 3
    mkdir -p "$root/run/tunnel" "$root/dev" "$root/proc" "$shared"
    mount --bind "$shared" "$root/run/tunnel"
    mount -t proc proc "$root/proc"
    cp -a /dev/random /dev/urandom "$root/dev"
    ln "/tools/$1" "$root/$1"
    mkfifo "$root/input"
    program=$1
    shift
    ip netns exec "$namespace" chroot "$root" "/$program" "$@" <>"$root/input" >"$root/output" 2>&1 &
}

send() { echo "$2" | tr -d '\n' >"/nodes/$1/input" && echo >"/nodes/$1/input"; }
said() { grep -F "$2" "/nodes/$1/output"; }

# plug <namespace> <address> <namespace of the bridge> <bridge> <MTU>
plug() {
    ip netns add "$1"
    ip -n "$3" link add "$1" mtu "$5" master "$4" up type veth peer name eth0 mtu "$5" netns "$1"
    ip -n "$1" address add "$2" dev eth0
    ip -n "$1" link set eth0 up
    ip -n "$1" link set lo up
}

# configuration <prefix> <host> <revision> <further fields> [true if the peer is down]
configuration() {
    peer=$((3 - $2))
    cat <<END
{"format":1,"revision":$3,"network":"ov","block":"$1.$2.0/24","service_block":"$1.0.0/24",
 "device":{"vni":99,"port":4793,"mtu":1440,"mode":"host"},
 "peers":[{"name":"h$peer","address":"192.0.2.$peer","block":"$1.$peer.0/24","down":${5:-false}}],
 "members":[{"address":"$1.1.2","names":["one"]},{"address":"$1.2.2","names":["two"]}],
 "virtual_addresses":[{"address":"$1.0.2","names":["web"],"members":["$1.2.2"]}]$4}
END
}

# network <name> <prefix> <host> <further fields>: creates a host's part of a network.
network() {
    ip -n "h$3" link add "$1" up type bridge
    ip -n "h$3" address add "$2.$3.1/16" dev "$1"
    plug "$1s$3" "$2.$3.254/16" "h$3" "$1" 1440
    plug "$1c$3" "$2.$3.2/16" "h$3" "$1" 1440
    at "$1c$3" httpd -h /www
    FLOTILLA_SWITCH=$(configuration "$2" "$3" 1 "$4")
    export FLOTILLA_SWITCH
    start "$1s$3" "$1s$3" "$3" flotilla-switch
}

# downloads <namespace> <address> <file>
downloads() { at "$1" timeout 60 wget -qO /tmp/download "http://$2/$3" && cmp /tmp/download "/www/$3"; }
resolves() { at "$1" nslookup -type=a "$2" "$3" | grep -F "$4"; }

# carries <name> <prefix>: checks the traffic from the first host's container to the second's.
carries() {
    eventually at "$1c1" ping -c 1 -W 1 "$2.2.2"
    at "$1c1" ping -c 1 -W 10 -s 1412 "$2.2.2" >/dev/null
    downloads "$1c1" "$2.2.2" small
    eventually downloads "$1c1" "$2.0.2" small
    eventually resolves "$1c1" two "$2.1.254" "$2.2.2"
    eventually said "$1s1" '"condition":"good"'
}

check_missing_modules() {
    blocked='vxlan sch_ingress cls_u32 act_mirred nf_tables nft_chain_nat nft_hash nf_conntrack_netlink'
    for module in $blocked; do
        echo "install $module /bin/false" >"/etc/modprobe.d/$module.conf"
    done
    network plain 10.98 1 ''
    revision=1
    for module in $blocked; do
        eventually lacks "$module"
        rm "/etc/modprobe.d/$module.conf"
        # A new configuration ends the switch's pause.
        revision=$((revision + 1))
        send plains1 "{\"configure\":$(configuration 10.98 1 $revision '')}"
        eventually said plains1 "\"revision\":$revision,"
    done
}

lacks() { grep -F trouble /nodes/plains1/output | tail -n 1 | grep "modprobe -a .*$1"; }

check_plain_network() {
    network plain 10.98 2 ''
    carries plain 10.98
}

# The filter reads the sending host's address from the headers that the kernel has already removed.
check_lost_node() {
    ip -n plainc2 address add 10.98.9.9/16 dev eth0
    mac=$(at plainc1 cat /sys/class/net/eth0/address)
    ip -n plainc2 neighbour replace 10.98.1.2 lladdr "$mac" dev eth0 nud permanent
    send plains2 "{\"configure\":$(configuration 10.98 2 20 ',"guests":["10.98.9.9"]')}"
    eventually at plainc2 ping -c 1 -W 1 -I 10.98.9.9 10.98.1.2
    send plains1 "{\"configure\":$(configuration 10.98 1 20 '' true)}"
    eventually said plains1 '"revision":20,"connected":true'
    before=$(at plainc1 grep Icmp: /proc/net/snmp)
    at plainc2 ping -c 2 -W 1 -I 10.98.9.9 10.98.1.2 >/dev/null || true
    [ "$(at plainc1 grep Icmp: /proc/net/snmp)" = "$before" ]
}

# tunnel <host> <revision> <peers>
tunnel() {
    send "tunnel$1" "{\"configure\":{\"revision\":$2,\"token\":\"t\",\"configuration\":{\"node\":\"h$1\",\"port\":4794,\"peers\":{$3},
        \"networks\":[{\"subnet\":\"10.99.0.0/16\",\"owners\":[[\"10.99.1.0/24\",\"h1\"],[\"10.99.2.0/24\",\"h2\"]]}]}}}"
    eventually said "tunnel$1" "\"revision\":$2,\"phase\":\"active\""
}

check_encrypted_network() {
    # The kernel loads it only for a device file on the host.
    /sbin/modprobe tun
    for host in 1 2; do
        start "tunnel$host" "h$host" "$host" flotilla-agents tunnel cluster 1
        tunnel "$host" 1 ''
    done
    for host in 1 2; do
        other=$((3 - host))
        keys=$(grep -om 1 '{"current":"[0-9a-f]*"}' "/nodes/tunnel$other/output")
        tunnel "$host" 2 "\"h$other\":{\"address\":\"192.0.2.$other\",\"keys\":$keys}"
        network secret 10.99 "$host" ',"encryption":{"subnet":"10.99.0.0/16"}'
    done
    carries secret 10.99
}

# port <protocol> <number> <number on the second host>
port() {
    cat <<END
{"id":{"protocol":"$1","number":$2},"services":[{"id":"$1","wakes":false,"backends":[
  {"container":"0101010101010101","node":"h2","port":$3,"is_healthy":true,"accepts":true,"is_relayed":false}]}]}
END
}

# A download of this size is spliced. The backend for UDP is a name server.
check_ingress() {
    at h2 httpd -p 8000 -h /www
    FLOTILLA_SWITCH='{"format":1,"revision":1,"network":"lan","block":"192.0.2.0/30","members":[{"address":"192.0.2.9","names":["nine"]}],
        "device":{"vni":7,"port":4793,"mtu":1440,"mode":"host"}}' start names h2 2 flotilla-switch
    start ingress h1 1 flotilla-agents ingress cluster 1
    send ingress "{\"configure\":{\"revision\":1,\"token\":\"t\",\"configuration\":{\"node\":\"h1\",\"closed\":[],\"health_port\":4795,
        \"is_draining\":false,\"nodes\":{\"h2\":{\"address\":\"192.0.2.2\"}},\"certificates\":[],\"acme_accounts\":{},
        \"ports\":[$(port tcp 80 8000),$(port udp 53 53)]}}}"
    eventually at h2 wget -qO- http://192.0.2.1:4795/healthz
    downloads h2 192.0.2.1 large
    eventually resolves h2 nine 192.0.2.1 192.0.2.9
}

# unit_tests <program> <argument…>
unit_tests() {
    "$@" >/tmp/tests 2>&1 || { cat /tmp/tests && return 1; }
    grep -E 'test result: ok\. [1-9]' /tmp/tests
}

check_unit_tests() {
    /sbin/modprobe -a virtio_pci virtio_blk xfs
    mount -t xfs /dev/vda /mnt
    unit_tests /tools/flotilla_balancer splice:: tcp:: socket::
    unit_tests env TMPDIR=/mnt /tools/flotilla_keeper --ignored stock_kernel
}

power_off() {
    # shellcheck disable=SC2181
    [ $? = 0 ] || tail -n 4 /nodes/*/output
    # The serial port is still sending.
    sleep 1
    poweroff -f
}

trap power_off EXIT
mkdir -p /dev /proc /sys /run /tmp /mnt /www /var /etc/modprobe.d
ln -s /run /var/run
mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
head -c 3000000 /dev/urandom >/www/large
# Enough for several offloaded segments of 64 KiB. The unoptimised tunnel needs seconds of emulation for each megabyte.
head -c 200000 /www/large >/www/small
ip link set lo up
ip netns add lan
ip -n lan link add lan0 up type bridge
plug h1 192.0.2.1/24 lan lan0 1500
plug h2 192.0.2.2/24 lan lan0 1500

for check in missing_modules plain_network lost_node encrypted_network ingress unit_tests; do
    echo "== $check, after $(cut -d ' ' -f 1 /proc/uptime) s"
    "check_$check"
done
echo "all checks have passed on $(uname -r)"
