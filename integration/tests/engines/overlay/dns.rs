//! Containers resolve names as they do in a swarm.

use std::net::Ipv4Addr;
use std::thread;

use anyhow::{Result, anyhow, ensure};
use integration::cluster::Cluster;
use integration::lab::{DOMAIN, Host, Lab};
use integration::wait;
use simple_dns::TYPE::{A, AAAA, PTR};

use crate::overlay::cluster::{HOSTNAME_SERVER, PROPAGATION_TIMEOUT, assert_no_leftovers};
use crate::overlay::lookups::{Inside, Libraries, Transport};
use crate::overlay::manual_network::{Joined, Kind};
use crate::overlay::options::{answer, name_server, outside};

/// A machine of the LAN, which the lab's name server knows.
const PRINTER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 99);

/// Starts a web server on a host.
fn run(cluster: &Cluster, host: &Host, name: &str, options: &str) -> Result<Inside> {
    let node = host.name();
    cluster.ok(&format!(
        "run -d --name {name} --stop-signal KILL -e constraint:node=={node} {options} {HOSTNAME_SERVER}"
    ))?;
    Inside::of(host, name)
}

/// Returns the sorted addresses of containers in a network.
fn addresses(cluster: &Cluster, containers: &str, network: &str) -> Result<String> {
    let format = format!("{{{{.NetworkSettings.Networks.{network}.IPAddress}}}}");
    let found = cluster.ok(&format!("inspect -f {format} {containers}"))?;
    let mut found: Vec<_> = found.lines().collect();
    found.sort_unstable();
    Ok(found.join(" "))
}

fn reversed(address: &str) -> String {
    let octets: Vec<_> = address.rsplit('.').collect();
    format!("{}.in-addr.arpa", octets.join("."))
}

/// Waits until a change has reached a container's switch.
fn eventually(inside: &Inside, name: &str, expected: &str) -> Result<()> {
    wait::until_true(name, PROPAGATION_TIMEOUT, || {
        inside.expect(name, A, expected).map(|()| true)
    })
}

pub(crate) fn all_networks(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let libraries = Libraries::build()?;
    lab.name_server().add("printer", PRINTER);
    cluster.ok("swarm init")?;
    for network in ["a", "b", "c", "--internal d"] {
        cluster.ok(&format!("network create -d overlay --attachable {network}"))?;
    }
    let create = format!(
        "service create --no-resolve-image --stop-signal KILL --constraint node.hostname=={}",
        lab.host(2).name()
    );
    cluster.ok(&format!(
        "{create} --name left --network name=c,alias=left.internal {HOSTNAME_SERVER}"
    ))?;
    cluster.ok(&format!(
        "{create} --name right --network name=d,alias=right.internal --endpoint-mode dnsrr \
         --hostname member-{{{{.Task.Slot}}}} {HOSTNAME_SERVER}"
    ))?;
    let task = |service: &str| cluster.ok(&format!("ps --format {{{{.Names}}}} -f name={service}"));
    let left = addresses(&cluster, &task("left")?, "c")?;
    let right = addresses(&cluster, &task("right")?, "d")?;
    let vip = cluster.ok("service inspect -f '{{(index .Endpoint.VirtualIPs 0).Addr}}' left")?;
    let vip = vip.split('/').next().unwrap_or_default();
    let networks = "--network a --network b --network c --network d";

    // Even a container's first query is resolved in all its networks.
    let node = lab.host(0).name();
    let first = format!("run --rm -e constraint:node=={node} {networks} busybox");
    cluster.assert_output(&format!("{first} wget -qO- tasks.right"), "member-1")?;

    let inside = run(&cluster, lab.host(0), "all", networks)?;
    for (name, kind, expected) in [
        ("left", A, vip),
        ("LEFT.Internal", A, vip),
        ("left.c", A, vip),
        ("tasks.left", A, &left),
        ("tasks.left.internal.c", A, &left),
        ("right.internal", A, &right),
        ("tasks.right.internal", A, &right),
        ("member-1", A, &right),
        ("tasks.right", AAAA, "NoError"),
        (&reversed(&right), PTR, &format!("{}.d", task("right")?)),
        ("printer", A, &PRINTER.to_string()),
        ("nothing", A, "NameError"),
    ] {
        inside.expect(name, kind, expected)?;
    }
    libraries.expect(&inside, "left.internal", vip)?;
    libraries.expect(&inside, "right", &right)?;
    let queries = lab.name_server().queries();
    let is_ours = |name: &&String| {
        ["left", "right", "member"]
            .iter()
            .any(|it| name.contains(it))
    };
    let leaked: Vec<_> = queries.iter().filter(is_ours).collect();
    ensure!(leaked.is_empty(), "{leaked:?} went upstream");

    // The same switch serves a container that is in fewer networks.
    let inside = run(&cluster, lab.host(0), "few", "--network a")?;
    inside.expect("tasks.left", A, "NameError")?;
    inside.expect(&reversed(&left), PTR, "NameError")?;
    let inside = run(&cluster, lab.host(0), "closed", "--network d")?;
    inside.expect("right", A, &right)?;
    inside.expect("secret.example", A, "ServerFailure")?;
    let queries = lab.name_server().queries();
    ensure!(!queries.iter().any(|name| name.starts_with("secret")));
    Ok(())
}

/// Appends a line to a host's `resolv.conf` until it is dropped.
struct HostOption<'a>(&'a Host);

impl<'a> HostOption<'a> {
    fn add(host: &'a Host, option: &str) -> Result<Self> {
        Self::edit(host, &format!("$a options {option}"))?;
        Ok(Self(host))
    }

    fn edit(host: &Host, script: &str) -> Result<()> {
        let mut sed = host.command("sed")?;
        ensure!(
            sed.args(["-i", script, "/etc/resolv.conf"])
                .status()?
                .success()
        );
        Ok(())
    }
}

impl Drop for HostOption<'_> {
    fn drop(&mut self) {
        drop(Self::edit(self.0, "$d"));
    }
}

pub(crate) fn options(lab: &Lab) -> Result<()> {
    let _option = HostOption::add(lab.host(2), "ndots:3")?;
    let cluster = Cluster::over(lab)?;
    let libraries = Libraries::build()?;
    cluster.ok("network create -d overlay ov")?;
    run(
        &cluster,
        lab.host(0),
        "target",
        "--network ov --network-alias api",
    )?;
    let target = addresses(&cluster, "target", "ov")?;
    for name in [format!("nas.{DOMAIN}"), "nas.office.test".to_owned()] {
        lab.name_server().add(&name, target.parse()?);
    }
    for (index, name, options) in [
        (0, "own", "--dns-option ndots:2 --dns-search office.test"),
        (0, "zero", "--dns-option ndots:0"),
        (1, "old", "--dns-option ndots:2"),
        (2, "inherited", ""),
    ] {
        let options = format!("--network ov {options}");
        let inside = run(&cluster, lab.host(index), name, &options)?;
        inside.expect("nas", A, "NoError")?;
        inside.expect("api", A, &target)?;
        libraries.expect(&inside, "api", &target)?;
        if ["own", "inherited"].contains(&name) {
            libraries.expect(&inside, "nas", &target)?;
        }
    }
    let inspect = "inspect -f {{.HostConfig.DnsOptions}}";
    cluster.assert_output(&format!("{inspect} own inherited"), "[ndots:2]\n[]")?;

    let server = name_server(lab.host(1))?;
    thread::scope(|scope| {
        let asking = scope.spawn(|| own_servers(lab, &cluster));
        while !asking.is_finished() {
            drop(answer(&server, 1));
        }
        asking.join().map_err(|_| anyhow!("a thread panicked"))?
    })
}

/// Only the second host has a name server. The others refuse the connection.
fn own_servers(lab: &Lab, cluster: &Cluster) -> Result<()> {
    let node = lab.host(0).name();
    for servers in [&[1][..], &[0, 2, 1]] {
        let servers = servers.iter().map(|index| lab.host(*index).address());
        let servers: Vec<_> = servers.map(|server| format!("--dns {server}")).collect();
        let output = cluster.ok(&format!(
            "run --rm -e constraint:node=={node} --network ov {} busybox \
             sh -c 'nslookup -type=a first.example && wget -qO- api'",
            servers.join(" ")
        ))?;
        ensure!(output.contains(&outside(1).to_string()), "{output}");
    }
    let queries = lab.name_server().queries();
    ensure!(!queries.iter().any(|name| name.starts_with("first")));
    Ok(())
}

pub(crate) fn connect_and_disconnect(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let libraries = Libraries::build()?;
    lab.name_server().add("printer.example", PRINTER);
    let printer = PRINTER.to_string();
    cluster.ok("network create -d overlay a")?;
    cluster.ok("network create -d overlay b")?;
    run(&cluster, lab.host(2), "in-a", "--network a")?;
    run(&cluster, lab.host(2), "in-b", "--network b")?;
    let in_a = addresses(&cluster, "in-a", "a")?;
    let in_b = addresses(&cluster, "in-b", "b")?;
    let after = |host: &Host, container: &str, change: &str, expected: [&str; 2]| {
        cluster.ok(&format!("network {change} {container}"))?;
        let inside = Inside::of(host, container)?;
        inside.expect("in-a.a", A, expected[0])?;
        inside.expect("in-b", A, expected[1])?;
        inside.expect("printer.example", A, &printer)?;
        anyhow::Ok(inside)
    };

    let host = lab.host(0);
    run(&cluster, host, "moved", "--network a")?;
    after(host, "moved", "connect b", [&in_a, &in_b])?;
    after(host, "moved", "disconnect b", [&in_a, "NameError"])?;
    after(host, "moved", "connect b", [&in_a, &in_b])?;
    let inside = after(host, "moved", "disconnect a", ["NameError", &in_b])?;
    libraries.expect(&inside, "in-b", &in_b)?;

    // This one was created in no overlay, so its engine knows no switch.
    let host = lab.host(1);
    run(&cluster, host, "late", "--hostname late-host")?;
    after(host, "late", "connect b", ["NameError", &in_b])?;
    eventually(&inside, "late-host", &addresses(&cluster, "late", "b")?)?;
    cluster.ok("restart late")?;
    wait::until_true("names after a restart", PROPAGATION_TIMEOUT, || {
        Inside::of(host, "late")?.expect("in-b", A, &in_b)?;
        Ok(true)
    })?;
    after(host, "late", "disconnect b", ["NameError", "NameError"])?;

    // The engine still resolves names in a single-host network.
    let host = lab.host(0);
    cluster.ok("network create local")?;
    run(
        &cluster,
        host,
        "mixed",
        "--network local --network-alias db.local",
    )?;
    cluster.ok("network connect b mixed")?;
    let inside = Inside::of(host, "mixed")?;
    for (name, expected) in [
        ("in-b", in_b.clone()),
        ("db.local", addresses(&cluster, "mixed", "local")?),
        ("printer.example", printer.clone()),
    ] {
        let found = libraries.resolve(&inside, "glibc", name)?;
        ensure!(found == [expected], "{name} is {found:?}");
    }

    let listed = cluster.ok("ps -a --format {{.Names}}")?;
    ensure!(listed.lines().count() == 5, "{listed}");
    cluster.ok("rm -f in-a in-b moved late mixed")?;
    cluster.ok("network rm a b local")?;
    assert_no_leftovers(lab)
}

pub(crate) fn long_answers(lab: &Lab) -> Result<()> {
    let mut joined = Joined::over(lab, Kind::USUAL)?;
    let libraries = Libraries::build()?;
    let members: Vec<_> = (1..=100).map(|it| format!("many=10.99.9.{it}")).collect();
    joined.name(&members.join(" "))?;
    for host in &lab.hosts()[..2] {
        joined.run(host, "client", 20)?;
        let inside = Inside::of(host, "client")?;
        for (transport, is_whole) in [
            (Transport::Udp, false),
            (Transport::Edns(1232), false),
            (Transport::Edns(4096), true),
            (Transport::Tcp, true),
        ] {
            let found = inside.query("many", A, transport)?;
            let is_truncated = found.last().is_some_and(|word| word == "TC");
            ensure!(
                is_truncated != is_whole && (found.len() == 100) == is_whole,
                "{transport:?} on {}: {found:?}",
                host.name()
            );
        }
        let found = libraries.resolve(&inside, "glibc", "many")?;
        ensure!(found.len() == 100, "{found:?}");
    }
    Ok(())
}
