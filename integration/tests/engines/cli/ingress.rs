//! Ingress: published ports on the manager.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::harness::{Case, case};
use integration::images::noise;
use integration::lab::{Host, Lab};
use integration::wait;

use crate::cli::{WAIT_TIMEOUT, contains};

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("a_published_port_is_served_by_manager_and_node", both),
        case("an_ipv6_only_port_is_local_to_its_node", on_ipv6_alone),
        case("a_port_on_a_nodes_address_goes_to_that_node", of_a_node),
        case("a_port_is_open_when_start_returns", at_once),
        case("random_ports_are_unique_and_kept", random),
        case("a_conflict_on_an_allocated_port_is_reported", taken),
        case("a_port_in_use_on_the_manager_is_not_allocated", own),
        case("a_range_gives_one_of_its_ports", range),
        case("containers_sharing_a_port_are_load_balanced", balanced),
        case("a_dead_backend_is_skipped", dead),
        case("a_cut_node_is_skipped_at_once", cut),
        case("a_port_conflict_names_the_owner", unrelated),
        case("healthy_containers_are_reached_first", health),
        case("long_streams_arrive_intact_in_both_directions", long),
        case("datagrams_are_forwarded", udp),
        case("compose_publishes_at_the_manager", compose),
        case("a_manager_beside_an_engine_leaves_its_ports_alone", beside),
        case("ingress_can_be_disabled", off),
    ]
}

/// A server that responds with its host name, which here is the container's name.
const HOSTNAME_SERVER: &str =
    "busybox sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'";

/// Returns a port that is free on this machine and on all hosts.
fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("[::]:0")?.local_addr()?.port())
}

/// Returns the response to one connection, to a host or the manager.
fn call(address: &str, port: u16) -> Result<String> {
    let address: SocketAddr = format!("{address}:{port}").parse()?;
    let mut stream = TcpStream::connect_timeout(&address, WAIT_TIMEOUT)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    ensure!(head.contains(" 200 "), "{head}");
    Ok(body.trim().to_owned())
}

const MANAGER: &str = "127.0.0.1";

fn wait_for_response(address: &str, port: u16, who: &str) -> Result<()> {
    wait::until_true(&format!("{who} at {address}:{port}"), WAIT_TIMEOUT, || {
        Ok(call(address, port).is_ok_and(|response| response == who))
    })
}

/// Waits until the port is closed.
fn wait_until_refused(port: u16) -> Result<()> {
    wait::until_true(&format!("port {port} to be closed"), WAIT_TIMEOUT, || {
        Ok(TcpStream::connect((MANAGER, port)).is_err())
    })
}

/// Counts the responses by container.
fn answers(port: u16, times: usize) -> Result<BTreeMap<String, usize>> {
    let mut responses = BTreeMap::new();
    for _ in 0..times {
        *responses.entry(call(MANAGER, port)?).or_default() += 1;
    }
    Ok(responses)
}

fn address_of<'a>(lab: &'a Lab, node: &str) -> Result<&'a str> {
    Ok(lab.host_named(node)?.address())
}

fn both(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let port = free_port()?;
    cluster.ok(&format!(
        "run -d --name=web --hostname=web -p {port}:80 {HOSTNAME_SERVER}"
    ))?;
    let node = address_of(lab, &cluster.node_of("web")?)?;
    wait_for_response(node, port, "web")?;
    wait_for_response(MANAGER, port, "web")?;
    wait_for_response("[::1]", port, "web")?;
    let shown = format!("{node}:{port}");
    cluster.assert_output("port web 80", &shown)?;
    contains(
        &cluster.ok("ps --format {{.Ports}}")?,
        &format!("{shown}->80/tcp"),
    )?;
    // The port is open only while the container runs.
    cluster.ok("stop -t 0 web")?;
    wait_until_refused(port)?;
    cluster.ok("start web")?;
    wait_for_response(MANAGER, port, "web")?;
    cluster.ok("rm -f web")?;
    wait_until_refused(port)?;
    // A port published on one address of the node is not opened at the manager.
    cluster.ok(&format!(
        "run -d --name=own -p 127.0.0.1:{port}:80 {HOSTNAME_SERVER}"
    ))?;
    wait::until("its server", WAIT_TIMEOUT, || {
        cluster.ok("exec own wget -q -O - 127.0.0.1:80").map(Some)
    })?;
    wait_until_refused(port)
}

fn on_ipv6_alone(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let port = free_port()?;
    cluster.ok(&format!(
        "run -d --name=six -p '[::]:{port}:80' {HOSTNAME_SERVER}"
    ))?;
    cluster.assert_output("port six", &format!("80/tcp -> [::]:{port}"))?;
    cluster.assert_output("ps --format {{.Ports}}", &format!("[::]:{port}->80/tcp"))?;
    ensure!(
        TcpStream::connect((MANAGER, port)).is_err(),
        "the manager listens on it"
    );
    // The port is free in IPv4, even on the same node.
    let node = cluster.node_of("six")?;
    cluster.ok(&format!(
        "run -d --name=four --hostname=four -p 0.0.0.0:{port}:80 -e constraint:node=={node} {HOSTNAME_SERVER}"
    ))?;
    wait_for_response(MANAGER, port, "four")
}

fn of_a_node(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let port = free_port()?;
    for host in lab.hosts() {
        let name = host.name();
        let address = host.address();
        cluster.ok(&format!(
            "run -d --name=on-{name} -p {address}:{port}:80 --hostname={name} {HOSTNAME_SERVER}"
        ))?;
        wait_for_response(address, port, name)?;
        let node = cluster.node_of(&format!("on-{name}"))?;
        ensure!(node == name, "{address} of {name} is on {node}");
        let port = free_port()?;
        cluster.assert_error(
            &format!("run -p {address}:{port}:80 -e constraint:node!={name} {HOSTNAME_SERVER}"),
            &format!("excluded by address {address}, which is on {name}"),
        )?;
    }
    // No node has this address. The container is created, and the engine's own error is shown.
    let error_text = cluster.error_text(&format!(
        "run --name=lost -p 192.0.2.1:{port}:80 {HOSTNAME_SERVER}"
    ))?;
    contains(&error_text, "cannot assign requested address")?;
    let node = cluster.node_of("lost")?;
    contains(&error_text, &format!("(on node {node})"))
}

/// As with an engine, the port opens before the start returns and closes before the stop returns.
fn at_once(lab: &Lab) -> Result<()> {
    const ROUNDS: usize = 30;
    let cluster = Cluster::over(lab)?;
    let port = free_port()?;
    cluster.ok(&format!("create --name=web -p {port}:80 busybox sleep 600"))?;
    let change = |change: &str| {
        let response = cluster.call("POST", &format!("/containers/web/{change}"), b"")?;
        ensure!(response.status == 204, "{change}: {}", response.text());
        // No server runs in the container, so a connection may end at once.
        let refused = TcpStream::connect((MANAGER, port)).err();
        Ok(refused.is_some_and(|error| error.kind() == ErrorKind::ConnectionRefused))
    };
    for round in 0..ROUNDS {
        ensure!(!change("start")?, "round {round}: it is not listened on");
        ensure!(
            change("stop?t=0")?,
            "round {round}: it is listened on still"
        );
    }
    Ok(())
}

fn long(lab: &Lab) -> Result<()> {
    const BYTES: usize = 32 << 20;
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=echo --stop-signal=KILL -p 80 busybox nc -ll -p 80 -e cat")?;
    let port = number(&cluster, "echo")?;
    wait::until("the first echo", WAIT_TIMEOUT, || {
        let mut stream = TcpStream::connect((MANAGER, port))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.write_all(b"?")?;
        Ok(Some(stream.read_exact(&mut [0])?))
    })?;
    let sent = noise(BYTES);
    for round in 0..3 {
        let stream = TcpStream::connect((MANAGER, port))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let mut back = Vec::with_capacity(BYTES);
        std::thread::scope(|scope| {
            let up = scope.spawn(|| {
                (&stream).write_all(&sent)?;
                stream.shutdown(Shutdown::Write)
            });
            // The manager waits for a slow client.
            if round == 1 {
                std::thread::sleep(Duration::from_millis(300));
            }
            let down = (&stream).read_to_end(&mut back);
            up.join().map_err(|_| anyhow::anyhow!("it panicked"))??;
            anyhow::Ok(down?)
        })?;
        ensure!(back == sent, "{} bytes of {BYTES} came back", back.len());
    }
    Ok(())
}

/// Returns the host port of the container's port 80.
fn number(cluster: &Cluster, name: &str) -> Result<u16> {
    let shown = cluster.ok(&format!("port {name} 80"))?;
    let (_, number) = shown.rsplit_once(':').context("no port")?;
    Ok(number.parse()?)
}

fn random(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::of(&lab.endpoints(), &["--random-ports=21000-21999"])?;
    let names: Vec<String> = (0..12).map(|round| format!("web-{round}")).collect();
    let run = &|name: &str| {
        cluster.ok(&format!(
            "run -d --name={name} --hostname={name} -p 80 {HOSTNAME_SERVER}"
        ))
    };
    let ran: Result<Vec<_>> = std::thread::scope(|scope| {
        let runs: Vec<_> = names
            .iter()
            .map(|name| scope.spawn(move || run(name)))
            .collect();
        let ended = runs.into_iter().map(|run| run.join().expect("no panic"));
        ended.collect()
    });
    ran?;
    let mut ports = BTreeSet::new();
    let mut nodes = BTreeSet::new();
    for name in &names {
        let number = number(&cluster, name)?;
        ensure!((21_000..22_000).contains(&number), "{name} has {number}");
        ensure!(ports.insert(number), "two have {number}");
        wait_for_response(MANAGER, number, name)?;
        nodes.insert(cluster.node_of(name)?);
    }
    ensure!(nodes.len() == 3, "{nodes:?}");
    cluster.ok(&format!(
        "run -d --name=all --hostname=all -P --expose 80 {HOSTNAME_SERVER}"
    ))?;
    let all = number(&cluster, "all")?;
    ensure!(
        (21_000..22_000).contains(&all) && ports.insert(all),
        "-P got {all}"
    );
    wait_for_response(MANAGER, all, "all")?;
    cluster.ok("commit --change 'EXPOSE 80' all exposing")?;
    cluster.ok("run -d --name=image --hostname=image -P exposing")?;
    let image = number(&cluster, "image")?;
    ensure!(
        (21_000..22_000).contains(&image) && ports.insert(image),
        "-P got {image}"
    );
    wait_for_response(MANAGER, image, "image")?;
    let before = number(&cluster, "web-0")?;
    cluster.ok("restart -t 0 web-0")?;
    ensure!(number(&cluster, "web-0")? == before, "it has another port");
    cluster.ok("stop -t 0 web-0")?;
    cluster.ok("start web-0")?;
    wait_for_response(MANAGER, before, "web-0")?;
    cluster.manager.kill()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    ensure!(number(&cluster, "web-0")? == before, "it has another port");
    wait_for_response(MANAGER, before, "web-0")?;
    // The port is reserved while the container is stopped, and free once it is removed.
    cluster.ok("stop -t 0 web-0")?;
    let again = number_of_all(&cluster, 6)?;
    ensure!(!again.contains(&before), "{before} was given away");
    Ok(())
}

fn number_of_all(cluster: &Cluster, count: usize) -> Result<BTreeSet<u16>> {
    let mut numbers = BTreeSet::new();
    for round in 0..count {
        let name = format!("more-{round}");
        cluster.ok(&format!("run -d --name={name} -p 80 {HOSTNAME_SERVER}"))?;
        numbers.insert(number(cluster, &name)?);
    }
    Ok(numbers)
}

/// A script on a host that ends together with the test.
struct Perl(Child);

impl Perl {
    fn start(host: &Host, prefix: &[&str], script: &str) -> Result<Self> {
        let until_we_leave = "if ($child = fork) { <STDIN>; kill 9, $child; exit }";
        let script = format!("{until_we_leave} {script}");
        let mut command = host.command("env")?;
        command.args(prefix);
        command.args(["perl", "-MIO::Socket::INET", "-e", &script]);
        Ok(Self(command.stdin(Stdio::piped()).spawn()?))
    }

    fn end(mut self) -> Result<()> {
        drop(self.0.stdin.take());
        self.0.wait()?;
        Ok(())
    }
}

/// An unmanaged program listens on the port that the manager chose.
fn taken(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let endpoints = [host.tcp()];
    let cluster = Cluster::of(&endpoints, &["--random-ports=24000-24000"])?;
    let listen = "$s = IO::Socket::INET->new(LocalPort => 24000, Listen => 1) or die; sleep 60";
    let listener = Perl::start(host, &[], listen)?;
    let address: SocketAddr = format!("{}:24000", host.address()).parse()?;
    wait::until_true("the listener", WAIT_TIMEOUT, || {
        Ok(TcpStream::connect(address).is_ok())
    })?;
    let refused = cluster.error_text(&format!(
        "run -d --name=web --hostname=web -p 80 {HOSTNAME_SERVER}"
    ))?;
    contains(
        &refused,
        "the cluster chose host port 24000/tcp for this container",
    )?;
    contains(&refused, "remove the container and create it again")?;
    cluster.assert_error(
        &format!("run -d -p 80 {HOSTNAME_SERVER}"),
        "all tcp ports from 24000 to 24000 are taken",
    )?;
    listener.end()?;
    cluster.ok("start web")?;
    wait_for_response(MANAGER, 24_000, "web")
}

/// Something on the manager's machine listens on the port. Clients of the manager would reach it instead of the
/// container.
fn own(lab: &Lab) -> Result<()> {
    const ELSEWHERE: &str = "127.0.0.2";
    let cluster = Cluster::of(
        &lab.endpoints(),
        &[
            "--random-ports=24100-24101",
            &format!("--entry-point-address={ELSEWHERE}"),
        ],
    )?;
    let tcp = TcpListener::bind((ELSEWHERE, 24_100))?;
    let _udp = UdpSocket::bind((ELSEWHERE, 24_101))?;
    cluster.ok(&format!(
        "run -d --name=web --hostname=web -p 80 -p 53/udp {HOSTNAME_SERVER}"
    ))?;
    ensure!(
        number(&cluster, "web")? == 24_101,
        "{}",
        number(&cluster, "web")?
    );
    contains(&cluster.ok("port web 53/udp")?, ":24100")?;
    wait_for_response(ELSEWHERE, 24_101, "web")?;
    ensure!(
        TcpStream::connect((MANAGER, 24_101)).is_err(),
        "it listens on other addresses"
    );
    // A request for exactly this port gets a warning, and gets the port once it is free.
    let run = format!("run -d --name=asked --hostname=asked -p 24100:80 {HOSTNAME_SERVER}");
    let requested = cluster.run(&run)?;
    contains(
        &requested.stderr,
        "port 24100/tcp is not open at the manager: another process on its machine is using the port",
    )?;
    drop(tcp);
    wait_for_response(ELSEWHERE, 24_100, "asked")
}

fn range(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for name in ["one", "two"] {
        cluster.ok(&format!(
            "run -d --name={name} -p 22100-22101:80 {HOSTNAME_SERVER}"
        ))?;
    }
    let numbers = BTreeSet::from([number(&cluster, "one")?, number(&cluster, "two")?]);
    ensure!(numbers == BTreeSet::from([22_100, 22_101]), "{numbers:?}");
    // Both ports are taken in the cluster. The third container still gets one of them, on a node where it is free.
    cluster.ok(&format!(
        "run -d --name=three -p 22100-22101:80 {HOSTNAME_SERVER}"
    ))?;
    let third = number(&cluster, "three")?;
    ensure!((22_100..=22_101).contains(&third), "{third}");
    Ok(())
}

fn three(lab: &Lab, port: u16) -> Result<Cluster> {
    let cluster = Cluster::of(
        &lab.endpoints(),
        &["--log=info,flotilla_balancer=debug,flotilla_ingress=debug"],
    )?;
    // The container outlives its server.
    let server = "sh -c 'hostname >/tmp/index.html; httpd -p 80 -h /tmp; exec sleep 600'";
    for name in ["web-a", "web-b", "web-c"] {
        cluster.ok(&format!(
            "run -d --name={name} --hostname={name} --label com.flotilla.entry=web --stop-signal=KILL -p {port}:80 busybox {server}"
        ))?;
    }
    let all = ["web-a", "web-b", "web-c"].map(|name| cluster.node_of(name));
    let nodes: BTreeSet<String> = all.into_iter().collect::<Result<_>>()?;
    ensure!(nodes.len() == 3, "{nodes:?}");
    wait::until_true("all three to answer", WAIT_TIMEOUT, || {
        Ok(answers(port, 6).is_ok_and(|answers| answers.len() == 3))
    })?;
    Ok(cluster)
}

fn balanced(lab: &Lab) -> Result<()> {
    let port = free_port()?;
    let cluster = three(lab, port)?;
    let counts = answers(port, 30)?;
    ensure!(counts.values().all(|count| *count == 10), "{counts:?}");
    cluster.ok("rm -f web-b")?;
    wait::until_true("two to answer", WAIT_TIMEOUT, || {
        Ok(answers(port, 4)?.len() == 2)
    })?;
    Ok(())
}

fn dead(lab: &Lab) -> Result<()> {
    let port = free_port()?;
    let cluster = three(lab, port)?;
    // The server is dead but the container still runs. Only a failing connection can show that.
    cluster.ok("exec web-b killall -KILL httpd")?;
    let counts = answers(port, 30)?;
    ensure!(counts.keys().eq(["web-a", "web-c"]), "{counts:?}");
    // The manager learns of an exit no earlier than its clients, yet no new connection may fail.
    let ended = std::thread::scope(|scope| {
        let killed = scope.spawn(|| cluster.ok("kill web-a"));
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(2) {
            let requested = Instant::now();
            if let Err(error) = call(MANAGER, port) {
                // A connection that was open when its container was killed is cut, as anywhere.
                tolerate(&error)?;
            }
            ensure!(
                requested.elapsed() < Duration::from_secs(6),
                "{:?}",
                requested.elapsed()
            );
        }
        killed.join().expect("no panic")
    });
    ended?;
    for _ in 0..10 {
        call(MANAGER, port)?;
    }
    Ok(())
}

/// Accepts the error of a connection that was open when its container was killed.
fn tolerate(error: &anyhow::Error) -> Result<()> {
    let text = format!("{error:#}");
    if text.contains("reset") || text.contains("no response") {
        return Ok(());
    }
    bail!("{text}")
}

fn cut(lab: &Lab) -> Result<()> {
    let port = free_port()?;
    let cluster = three(lab, port)?;
    let host = lab.host(1);
    let logged = cluster.manager.log().len();
    let started = Instant::now();
    host.cut()?;
    // Before the loss is detected, connections skip the container on that node. Afterwards it is left out.
    for _ in 0..24 {
        let requested = Instant::now();
        call(MANAGER, port)?;
        let took = requested.elapsed();
        ensure!(took < Duration::from_secs(3), "{took:?}");
    }
    // A backend that failed is ejected for five seconds, so only one connection in that time waits for it.
    let log = cluster.manager.log();
    let attempts = log[logged..]
        .lines()
        .filter(|line| line.contains("skipped") && line.contains("node=host2"));
    let attempts = u64::try_from(attempts.count())?;
    ensure!(
        attempts <= 1 + started.elapsed().as_secs() / 5,
        "{attempts} connections waited for one lost node"
    );
    cluster.wait_until_ready(2)?;
    let counts = answers(port, 10)?;
    ensure!(counts.len() == 2, "{counts:?}");
    host.heal()?;
    cluster.wait_until_ready(3)?;
    wait::until_true("all three to answer", WAIT_TIMEOUT, || {
        Ok(answers(port, 6)?.len() == 3)
    })
}

fn unrelated(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    let port = free_port()?;
    // A container that has never run does not keep the port.
    cluster.error_text(&format!(
        "run --name=failed -p {port}:80 busybox no-such-program"
    ))?;
    cluster.ok(&format!(
        "run -d --name=first --hostname=first -p {port}:80 {HOSTNAME_SERVER}"
    ))?;
    wait_for_response(MANAGER, port, "first")?;
    let second = cluster.run(&format!(
        "run -d --name=second --hostname=second -p {port}:80 {HOSTNAME_SERVER}"
    ))?;
    let node = cluster.node_of("second")?;
    ensure!(node != cluster.node_of("first")?);
    contains(
        &second.stderr,
        &format!("port {port} of the cluster is routed to container first"),
    )?;
    contains(&second.stderr, &format!("reached at {node}:{port} only"))?;
    second.ok()?;
    wait_for_response(address_of(lab, &node)?, port, "second")?;
    let counts = answers(port, 6)?;
    ensure!(
        counts.len() == 1 && counts.contains_key("first"),
        "{counts:?}"
    );
    // The first keeps the port while it is stopped, also across a restart of the manager.
    cluster.ok("stop -t 0 first")?;
    wait_until_refused(port)?;
    cluster.ok("restart -t 0 second")?;
    cluster.manager.kill()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    wait_for_response(address_of(lab, &node)?, port, "second")?;
    ensure!(call(MANAGER, port).is_err(), "the port has passed on");
    cluster.ok("rename first renamed")?;
    cluster.ok("start renamed")?;
    wait_for_response(MANAGER, port, "first")?;
    // Once the first is removed, the second gets the port.
    cluster.ok("rm -f failed renamed")?;
    wait_for_response(MANAGER, port, "second")
}

/// As on an engine, a container is reachable before its health check has passed. If another container is healthy,
/// that one is preferred.
fn health(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let port = free_port()?;
    let run = |name: &str| {
        cluster.ok(&format!(
            "run -d --name={name} --hostname={name} --label com.flotilla.entry=web --stop-signal=KILL -p {port}:80 \
             --health-cmd='test -e /well' --health-interval=300ms --health-retries=1 {HOSTNAME_SERVER}"
        ))
    };
    run("one")?;
    // `docker run` has returned, so the port is open. The server may need a moment longer.
    ensure!(
        TcpStream::connect((MANAGER, port)).is_ok(),
        "the port is closed"
    );
    wait_for_response(MANAGER, port, "one")?;
    cluster.wait_for_output(
        "inspect -f {{.State.Health.Status}} one",
        "unhealthy",
        WAIT_TIMEOUT,
    )?;
    wait_for_response(MANAGER, port, "one")?;
    run("two")?;
    cluster.ok("exec two touch /well")?;
    wait::until_true("the healthy one alone to answer", WAIT_TIMEOUT, || {
        Ok(answers(port, 6)?.get("two") == Some(&6))
    })?;
    cluster.ok("exec two rm /well")?;
    wait::until_true("both to answer", WAIT_TIMEOUT, || {
        Ok(answers(port, 6)?.len() == 2)
    })
}

/// A server that returns every datagram.
const ECHO: &str = "$s = IO::Socket::INET->new(LocalPort => 7, Proto => 'udp') or die; \
                    while ($from = $s->recv($it, 9999)) { $s->send($it, 0, $from) }";

fn udp(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let port = free_port()?;
    cluster.ok(&format!(
        "run -d --name=echo --stop-signal=KILL -p {port}:7/udp busybox sleep 600"
    ))?;
    let host = lab.host_named(&cluster.node_of("echo")?)?;
    // The image has no UDP server, so the host's perl runs one in the container's network namespace.
    let pid = cluster.ok("inspect -f {{.State.Pid}} echo")?;
    let echo = Perl::start(host, &["nsenter", "--net", "--target", &pid, "--"], ECHO)?;
    let clients: Vec<UdpSocket> = (0..3)
        .map(|_| {
            let socket = UdpSocket::bind((MANAGER, 0))?;
            socket.connect((MANAGER, port))?;
            socket.set_read_timeout(Some(Duration::from_millis(500)))?;
            Ok(socket)
        })
        .collect::<Result<_>>()?;
    for (round, client) in clients.iter().enumerate() {
        let sent = format!("datagram {round}");
        wait::until_true("an echo", WAIT_TIMEOUT, || {
            // A datagram is lost if nobody listens yet.
            let _ = client.send(sent.as_bytes());
            let mut buffer = [0; 100];
            let received = client.recv(&mut buffer);
            Ok(received.is_ok_and(|length| buffer[..length] == *sent.as_bytes()))
        })?;
    }
    cluster.ok("rm -f echo")?;
    echo.end()
}

fn compose(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--random-ports=23000-23999"])?;
    let port = free_port()?;
    let file = format!(
        "
services:
  web:
    image: busybox
    command: sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'
    hostname: web
    stop_signal: KILL
    ports: ['{port}:80']
  any:
    image: busybox
    command: sh -c 'hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp'
    stop_signal: KILL
    ports: ['80']
    deploy: {{ replicas: 3 }}
"
    );
    let project = Project::new(&cluster, "it", &file)?;
    project.ok("up -d")?;
    wait_for_response(MANAGER, port, "web")?;
    let shown = project.ok("port any 80")?;
    let (_, number) = shown.rsplit_once(':').context("no port")?;
    let number = number.parse()?;
    wait::until(&shown, WAIT_TIMEOUT, || call(MANAGER, number).map(Some))?;
    project.is_up_to_date()?;
    // Recreated, it keeps the port, and there is no warning about its predecessor.
    let recreated = project.run("up -d --force-recreate web")?;
    ensure!(
        recreated.code == 0 && !recreated.stderr.contains("of the cluster is routed"),
        "{recreated:?}"
    );
    wait_for_response(MANAGER, port, "web")?;
    project.ok("down -t 0")?;
    wait_until_refused(port)
}

/// A manager that runs on host 1 itself, for the engines of host 1 and 2.
fn beside(lab: &Lab) -> Result<()> {
    let here = lab.host(0);
    let there = lab.host(1);
    let manager = integration::flotilla::Flotilla::start_beside(here, &[here.unix(), there.tcp()])?;
    let cluster = Cluster::behind(manager, 2)?;
    let port = 8080;
    let on = |host: &Host, name: &str| {
        cluster.ok(&format!(
            "run -d --name={name} --hostname={name} -e constraint:node=={} --label com.flotilla.entry=web --stop-signal=KILL \
             -p {port}:80 {HOSTNAME_SERVER}",
            host.name()
        ))
    };
    // Containers on another node are reached through the manager's host.
    on(there, "far")?;
    wait_for_response(there.address(), port, "far")?;
    wait_for_response(here.address(), port, "far")?;
    // An unrelated container cannot take the port from the manager.
    cluster.assert_error(
        &format!(
            "create -e constraint:node=={} -p {port}:80 {HOSTNAME_SERVER}",
            here.name()
        ),
        "port 8080/tcp, which its manager keeps for container far",
    )?;
    // A replica on the manager's own host gets the port, although the manager listened on it.
    on(here, "near")?;
    wait_for_response(here.address(), port, "near")?;
    cluster.ok("restart -t 0 near")?;
    wait_for_response(here.address(), port, "near")?;
    // It keeps the port while it is stopped, and while its engine is down and returns.
    cluster.ok("stop -t 0 near")?;
    std::thread::sleep(Duration::from_secs(2));
    ensure!(
        call(here.address(), port).is_err(),
        "the manager took the port"
    );
    cluster.ok("start near")?;
    wait_for_response(here.address(), port, "near")?;
    cluster.ok("update --restart=always near")?;
    here.kill_engine()?;
    std::thread::sleep(Duration::from_secs(2));
    here.recover()?;
    wait_for_response(here.address(), port, "near")?;
    cluster.wait_until_ready(2)?;
    // Once it is removed, the other container gets the port immediately.
    cluster.ok("rm -f near")?;
    let output = call(here.address(), port)?;
    ensure!(output == "far", "{output}");
    Ok(())
}

fn off(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--entry-point=off"])?;
    let port = free_port()?;
    cluster.ok(&format!(
        "run -d --name=web --hostname=web -p {port}:80 {HOSTNAME_SERVER}"
    ))?;
    wait_for_response(address_of(lab, &cluster.node_of("web")?)?, port, "web")?;
    wait_until_refused(port)
}
