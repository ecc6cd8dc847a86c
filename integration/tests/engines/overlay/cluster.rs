//! Creating, using and removing overlay networks through the cluster.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::lab::{Host, Lab};
use integration::{http, wait};

use crate::overlay::RESTART;
use crate::overlay::manual_network::{self, silence};

/// Timeout for a change to reach DNS and routes.
pub(crate) const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for one response. A host that has just become unreachable still gets connections for a while.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A server that responds with its host name.
pub(crate) const HOSTNAME_SERVER: &str =
    "busybox sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'";

/// Runs a server on the host with this index.
pub(crate) fn run(
    lab: &Lab,
    cluster: &Cluster,
    index: usize,
    name: &str,
    options: &str,
) -> Result<()> {
    let node = lab.host(index).name();
    let line = format!(
        "run -d --name {name} --hostname {name} --restart unless-stopped --network ov {options} -e constraint:node=={node} {HOSTNAME_SERVER}"
    );
    cluster.ok(&line).map(drop)
}

/// Returns the address of a container in the network.
pub(crate) fn address(cluster: &Cluster, container: &str) -> Result<Ipv4Addr> {
    let format = "{{.NetworkSettings.Networks.ov.IPAddress}}";
    Ok(cluster
        .ok(&format!("inspect -f {format} {container}"))?
        .parse()?)
}

/// Waits until a container reads a page from another one.
pub(crate) fn reaches(cluster: &Cluster, from: &str, target: &str, page: &str) -> Result<()> {
    wait::until_true(
        &format!("{from} to reach {target}"),
        PROPAGATION_TIMEOUT,
        || {
            let output = cluster.run(&format!("exec {from} timeout 2 wget -qO- {target}"))?;
            Ok(output.stdout.trim() == page)
        },
    )
}

/// Waits until no host has anything of the cluster's networks left.
pub(crate) fn assert_no_leftovers(lab: &Lab) -> Result<()> {
    for host in lab.hosts() {
        wait::until_true(
            &format!("{} to be clean", host.name()),
            PROPAGATION_TIMEOUT,
            || {
                let networks =
                    host.docker(&["network", "ls", "-q", "-f", "label=com.flotilla.network"])?;
                let switches = host.ps(&["-aq", "-f", "label=com.flotilla.switch"])?;
                let images = host.images(&["-f", "label=com.flotilla.switch"])?.concat();
                let left = format!("{networks} {switches} {images}");
                ensure!(left.trim().is_empty(), "{left}");
                Ok(true)
            },
        )?;
    }
    Ok(())
}

pub(crate) fn by_name(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("network create -d overlay --attachable ov")?;
    cluster.assert_output(
        "network ls --filter name=ov --format '{{.Name}} {{.Driver}} {{.Scope}}'",
        "ov overlay swarm",
    )?;
    for index in 0..3 {
        let alias = format!("--network-alias all --network-alias n{index}");
        run(lab, &cluster, index, &format!("c{index}"), &alias)?;
    }
    for from in 0..3 {
        let to = (from + 1) % 3;
        reaches(
            &cluster,
            &format!("c{from}"),
            &format!("c{to}"),
            &format!("c{to}"),
        )?;
        reaches(
            &cluster,
            &format!("c{from}"),
            &format!("n{to}"),
            &format!("c{to}"),
        )?;
    }
    let members = cluster.ok("network inspect -f '{{range .Containers}}{{.Name}} {{end}}' ov")?;
    let mut members: Vec<_> = members.split_whitespace().collect();
    members.sort_unstable();
    ensure!(members == ["c0", "c1", "c2"], "{members:?}");
    cluster.assert_output("inspect -f '{{.HostConfig.DNS}}' c0", "[]")?;
    let listed = cluster.ok("ps -a --format {{.Names}}")?;
    ensure!(!listed.contains("switch"), "{listed}");
    let images = cluster.ok("images --format {{.Repository}}")?;
    ensure!(!images.contains("switch"), "{images}");
    cluster.error_text("network rm ov")?;
    cluster.ok("rm -f c0 c1 c2")?;
    cluster.ok("network rm ov")?;
    assert_no_leftovers(lab)
}

pub(crate) fn heals(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("network create -d overlay ov")?;
    run(lab, &cluster, 0, "here", "")?;
    run(lab, &cluster, 2, "there", "")?;
    reaches(&cluster, "here", "there", "there")?;
    // The switch is removed directly on the engine.
    let third: &Host = lab.host(2);
    let switch = third.ps(&["-q", "-f", integration::agents::SWITCH])?;
    third.docker(&["rm", "-f", switch.trim()])?;
    reaches(&cluster, "here", "there", "there")?;
    reaches(&cluster, "there", "here", "here")?;
    // The engine restarts and assigns new addresses.
    third.stop_engine()?;
    third.start_engine()?;
    reaches(&cluster, "here", "there", "there")?;
    reaches(&cluster, "there", "here", "here")?;
    cluster.ok("rm -f here there")?;
    cluster.ok("network rm ov")?;
    assert_no_leftovers(lab)
}

/// The engine has `live-restore`: its containers run on without it.
pub(crate) fn engine_restarts(lab: &Lab) -> Result<()> {
    // The restart drops the events by which the lab tells the image of disk checks from a leftover.
    let cluster = Cluster::over(lab)?;
    cluster.flotilla("settings disk-check-interval=off")?.ok()?;
    cluster.ok("network create -d overlay ov")?;
    run(lab, &cluster, 0, "here", "")?;
    run(lab, &cluster, 1, "there", "")?;
    reaches(&cluster, "there", "here", "here")?;
    let first = lab.host(0);
    let second = lab.host(1);
    let address = "{{.NetworkSettings.Networks.ov.IPAddress}}";
    let address = first.docker(&["inspect", "-f", address, "here"])?;
    let restart = || {
        first.stop_engine()?;
        wait::until_true("the node to be down", PROPAGATION_TIMEOUT, || {
            Ok(cluster.flotilla("node ls")?.stdout.contains("Down"))
        })?;
        reaches(&cluster, "there", "here", "here")?;
        first.start_engine()
    };
    let silence = silence(second, "there", address.trim().parse()?, restart)?;
    ensure!(silence <= RESTART, "{silence:?} of silence");
    run(lab, &cluster, 1, "new", "")?;
    reaches(&cluster, "here", "new", "new")?;
    cluster.ok("rm -f here there new")?;
    cluster.ok("network rm ov")?;
    assert_no_leftovers(lab)
}

pub(crate) fn assert_echoes(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("network create -d overlay ov")?;
    run(lab, &cluster, 0, "here", "")?;
    run(lab, &cluster, 2, "there", "")?;
    reaches(&cluster, "here", "there", "there")?;
    let third = lab.host(2);
    let address = "{{.NetworkSettings.Networks.ov.IPAddress}}";
    let before = third.docker(&["inspect", "-f", address, "there"])?;
    let name = third.name();
    cluster.flotilla(&format!("node rm --force {name}"))?.ok()?;
    // Another host gets other addresses meanwhile.
    run(lab, &cluster, 1, "new", "")?;
    reaches(&cluster, "here", "new", "new")?;
    cluster
        .flotilla(&format!("node add {} --name {name}", third.tcp()))?
        .ok()?;
    for (from, to) in [
        ("here", "there"),
        ("there", "here"),
        ("new", "there"),
        ("there", "new"),
    ] {
        reaches(&cluster, from, to, to)?;
    }
    let after = third.docker(&["inspect", "-f", address, "there"])?;
    ensure!(before == after, "{before} {after}");
    cluster.ok("rm -f here there new")?;
    cluster.ok("network rm ov")?;
    assert_no_leftovers(lab)
}

pub(crate) fn grows_and_goes_on(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::of(&lab.endpoints()[..2], &[])?;
    cluster.ok("network create -d overlay ov")?;
    run(lab, &cluster, 0, "here", "")?;
    run(lab, &cluster, 1, "there", "")?;
    reaches(&cluster, "here", "there", "there")?;
    let load = "while sleep 0.05; do wget -qO- there || echo failed; done >/tmp/load 2>&1";
    cluster.ok(&format!("exec -d here sh -c '{load}'"))?;
    let first = lab.host(0);
    let third = lab.host(2);
    let lost = silence(first, "here", address(&cluster, "there")?, || {
        cluster
            .flotilla(&format!("node add {}", third.tcp()))?
            .ok()?;
        cluster.wait_until_ready(3)?;
        run(lab, &cluster, 2, "new", "")?;
        reaches(&cluster, "new", "there", "there")?;
        reaches(&cluster, "here", "new", "new")?;
        cluster.manager.kill()?;
        // A restarted switch keeps its last configuration.
        let switch = third.ps(&["-q", "-f", integration::agents::SWITCH])?;
        third.docker(&["restart", &switch])?;
        manual_network::reaches(first, "here", "new", "new")?;
        manual_network::reaches(third, "new", "there", "there")?;
        cluster.manager.start_again()?;
        cluster.wait_until_ready(3)
    })?;
    ensure!(lost.is_zero(), "the pings of {lost:?} are lost");
    cluster.assert_output("exec here sort -u /tmp/load", "there")
}

pub(crate) fn compose(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let project = Project::new(
        &cluster,
        "shop",
        "services:\n  web:\n    image: busybox\n    command: sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'\n  \
         db:\n    image: busybox\n    hostname: db\n    command: sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'\n\
         networks:\n  default:\n    driver: overlay\n",
    )?;
    project.ok("up -d --scale web=6")?;
    let nodes =
        cluster.ok("ps --format '{{.Label \"com.flotilla.node\"}}' --filter name=shop-web")?;
    let nodes: BTreeSet<_> = nodes.lines().map(str::to_owned).collect();
    ensure!(nodes.len() == 3, "the replicas are on {nodes:?}");
    for number in 1..=6 {
        reaches(&cluster, &format!("shop-web-{number}"), "db", "db")?;
    }
    project.ok("down -t 0")?;
    assert_no_leftovers(lab)
}

/// Returns the container that responds on a port of the manager.
fn answer(port: u16) -> Result<String> {
    let reply = http::get(&format!("tcp://127.0.0.1:{port}"), "/", RESPONSE_TIMEOUT)?;
    Ok(reply.text().trim().to_owned())
}

/// Waits until `count` containers have responded on a port of the manager, sequentially.
fn all_answer(port: u16, count: usize) -> Result<()> {
    wait::until_true(
        &format!("{count} replicas to answer"),
        PROPAGATION_TIMEOUT,
        || {
            let responses = (0..4 * count).filter_map(|_| answer(port).ok());
            Ok(responses.collect::<BTreeSet<_>>().len() == count)
        },
    )
}

/// Injects or clears a host fault.
type Fault = fn(&Host) -> Result<()>;

pub(crate) fn compose_with_faults(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let port = TcpListener::bind("[::]:0")?.local_addr()?.port();
    let who = "image: busybox\n    restart: unless-stopped\n    \
               command: sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'\n";
    let project = Project::new(
        &cluster,
        "shop",
        &format!(
            "services:\n  web:\n    {who}    ports: [\"{port}:80\"]\n  db:\n    hostname: db\n    {who}\
             networks:\n  default:\n    driver: overlay\n"
        ),
    )?;
    project.ok("up -d --scale web=6")?;
    all_answer(port, 6)?;
    let home = cluster.node_of("shop-db-1")?;
    let others = lab.hosts().iter().filter(|host| host.name() != home);
    let faults: [[Fault; 2]; 2] = [[Host::cut, Host::heal], [Host::power_off, Host::power_on]];
    for (host, [fails, returns]) in others.zip(faults) {
        let staying = (1..=6).map(|number| format!("shop-web-{number}"));
        let staying: Vec<_> = staying
            .filter(|name| cluster.node_of(name).is_ok_and(|node| node != host.name()))
            .collect();
        fails(host)?;
        for name in &staying {
            reaches(&cluster, name, "db", "db")?;
        }
        wait::until_true("the port to answer each time", PROPAGATION_TIMEOUT, || {
            Ok((0..12).all(|_| answer(port).is_ok()))
        })?;
        returns(host)?;
        cluster.wait_until_ready(3)?;
        all_answer(port, 6)?;
        for number in 1..=6 {
            reaches(&cluster, &format!("shop-web-{number}"), "db", "db")?;
        }
    }
    project.ok("down -t 0")?;
    assert_no_leftovers(lab)
}
