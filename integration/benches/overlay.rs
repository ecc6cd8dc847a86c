//! Compares overlay networks with Docker's attachable overlay in alternating rounds, on the same two hosts and a link
//! with realistic packet sizes.

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use integration::bench::{self, Table, interleaved, quantile, time};
use integration::cluster::Cluster;
use integration::lab::{self, ClientNetwork, Host, Lab, Spec};
use rustix::net::sockopt::{Timeout, set_socket_timeout};

const ROUNDS: usize = 9;
/// The time for which data flows in each round.
const FLOW: Duration = Duration::from_secs(1);
const BLOCK: usize = 256 << 10;
/// Round trips, and lookups, of each round.
const ROUND_TRIPS: usize = 500;
const STARTS: usize = 5;
/// Duration of a partition, long enough for names and addresses to be withdrawn.
const CUT: Duration = Duration::from_secs(20);
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);
const LATE: Duration = Duration::from_secs(90);
/// The maximum standard Ethernet frame size.
const FRAME: f64 = 1514.0;

const STREAM: u16 = 5001;
const ECHO: u16 = 5002;
/// The engine's embedded DNS server.
const NAMES: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11)), 53);

fn main() -> ExitCode {
    bench::main(measure)
}

fn measure(table: &mut Table) -> Result<()> {
    if let Some(reason) = lab::unavailable() {
        println!("not measured: {reason}");
        return Ok(());
    }
    let lab = Lab::start(&Spec::hosts(2))?;
    lab.each(true_to_size)?;
    let cluster = Cluster::over(&lab)?;
    // Docker's overlay is not encrypted either.
    cluster.flotilla("settings encryption=off")?.ok()?;
    let reference = dockers(&lab)?;
    let actual = flotillas(&lab, &cluster)?;
    table.part(
        "one network over two hosts",
        ["Docker's", "Flotilla's", "ratio"],
    );
    speed(table, &lab, &reference, &actual)?;
    faults(table, &lab, &reference, &actual)?;
    memory(table, &lab)?;
    starts(table, &lab, &cluster)?;
    drop(cluster);
    lab.end()
}

/// Limits a host to the packet sizes of a physical NIC, without segmentation offload.
fn true_to_size(host: &Host) -> Result<()> {
    let mut command = host.command("ip")?;
    let set = command.args(["link", "set", "eth0", "gso_max_segs", "1"]);
    ensure!(
        set.status()?.success(),
        "the wire of {} cannot be set",
        host.name()
    );
    Ok(())
}

/// Two containers of a network, on two hosts.
struct Pair {
    from: ClientNetwork,
    to: ClientNetwork,
    address: Ipv4Addr,
    /// The name of the second one.
    name: String,
}

impl Pair {
    fn new(lab: &Lab, network: &str) -> Result<Self> {
        let name = format!("{network}2");
        let address = format!("{{{{.NetworkSettings.Networks.{network}.IPAddress}}}}");
        let address = lab.host(1).docker(&["inspect", "-f", &address, &name])?;
        Ok(Self {
            from: ClientNetwork::of_container(lab.host(0), &format!("{network}1"))?,
            to: ClientNetwork::of_container(lab.host(1), &name)?,
            address: address.trim().parse()?,
            name,
        })
    }
}

/// Docker's own overlay, which needs an engine-level swarm.
fn dockers(lab: &Lab) -> Result<Pair> {
    let first = lab.host(0);
    let second = lab.host(1);
    first.docker(&["swarm", "init", "--advertise-addr", first.address()])?;
    let token = first.docker(&["swarm", "join-token", "-q", "worker"])?;
    let manager = format!("{}:2377", first.address());
    second.docker(&["swarm", "join", "--token", token.trim(), &manager])?;
    first.docker(&[
        "network",
        "create",
        "-d",
        "overlay",
        "--attachable",
        "theirs",
    ])?;
    for (host, name) in [(first, "theirs1"), (second, "theirs2")] {
        let run = ["run", "-d", "--name", name, "--network", "theirs"];
        host.docker(&[&run[..], &["busybox", "sleep", "3600"]].concat())?;
    }
    Pair::new(lab, "theirs")
}

fn flotillas(lab: &Lab, cluster: &Cluster) -> Result<Pair> {
    cluster.ok("network create -d overlay ours")?;
    for (host, name) in lab.hosts().iter().zip(["ours1", "ours2"]) {
        let node = host.name();
        cluster.ok(&format!(
            "run -d --name {name} --network ours -e constraint:node=={node} busybox sleep 3600"
        ))?;
    }
    Pair::new(lab, "ours")
}

fn speed(table: &mut Table, lab: &Lab, reference: &Pair, actual: &Pair) -> Result<()> {
    let started = sent(lab.host(0))?;
    let flows = interleaved(
        ROUNDS,
        &mut [Box::new(|| flow(reference)), Box::new(|| flow(actual))],
    )?;
    let ended = sent(lab.host(0))?;
    let size = (ended.0 - started.0) / (ended.1 - started.1);
    ensure!(
        size <= FRAME,
        "frames of {size} bytes: this wire flatters everybody"
    );
    let gigabits = |bytes: f64| format!("{:.2} Gbit/s", bytes * 8e-9);
    let [their_flow, our_flow] = flows[..] else {
        return Err(anyhow!("two networks"));
    };
    let shown = [gigabits(their_flow), gigabits(our_flow)];
    table.at_least("TCP", &shown[0], &shown[1], our_flow / their_flow, 0.9);
    let trips = interleaved(
        ROUNDS,
        &mut [
            Box::new(|| round_trip(reference)),
            Box::new(|| round_trip(actual)),
        ],
    )?;
    let ratio = trips[1] / trips[0];
    table.at_most("round trip", &time(trips[0]), &time(trips[1]), ratio, 1.5);
    let switch = lab
        .host(0)
        .docker(&["inspect", "-f", "{{index .HostConfig.Dns 0}}", "ours1"])?;
    let switch = SocketAddr::new(switch.parse()?, NAMES.port());
    let lookups = interleaved(
        ROUNDS,
        &mut [
            Box::new(|| look_up(reference, NAMES)),
            Box::new(|| look_up(actual, NAMES)),
            Box::new(|| look_up(actual, switch)),
        ],
    )?;
    bench::summarise(
        "DNS lookup in an overlay, x swarm mode",
        lookups[1] / lookups[0],
        "<= 1.5",
    )?;
    table.row(
        "look-up without the engine's forwarding",
        "",
        &time(lookups[2]),
        "",
    );
    let millis = lookups[1] * 1e3;
    table.at_most(
        "look-up (ms)",
        &time(lookups[0]),
        &time(lookups[1]),
        millis,
        1.0,
    );
    Ok(())
}

/// Bytes and packets that a host has sent over the wire.
fn sent(host: &Host) -> Result<(f64, f64)> {
    let count = |what: &str| -> Result<f64> {
        let path = format!("/sys/class/net/eth0/statistics/tx_{what}");
        let output = host.command("cat")?.arg(path).output()?.stdout;
        Ok(String::from_utf8(output)?.trim().parse()?)
    };
    Ok((count("bytes")?, count("packets")?))
}

/// Runs `server` in the second container and `client` in the first one. The server has begun to listen by then.
fn between<S: Send, T>(
    pair: &Pair,
    listen: impl FnOnce() -> Result<S> + Send,
    serve: impl FnOnce(S) -> Result<()> + Send,
    client: impl FnOnce() -> Result<T> + Send,
) -> Result<T>
where
    T: Send,
{
    let (ready, listening) = std::sync::mpsc::sync_channel(1);
    thread::scope(|scope| {
        let server = scope.spawn(move || {
            pair.to.enter()?;
            let socket = listen()?;
            ready.send(())?;
            serve(socket)
        });
        let client = scope.spawn(move || {
            pair.from.enter()?;
            listening.recv().context("no server")?;
            client()
        });
        let outcome = client.join().map_err(|_| anyhow!("the client panicked"))?;
        server
            .join()
            .map_err(|_| anyhow!("the server panicked"))??;
        outcome
    })
}

/// Returns the throughput of one connection in bytes per second.
fn flow(pair: &Pair) -> Result<f64> {
    let drain = |listener: TcpListener| {
        let (mut stream, _) = listener.accept()?;
        let mut block = vec![0; BLOCK];
        while stream.read(&mut block)? > 0 {}
        stream.write_all(b"!")?;
        Ok(())
    };
    let send = || {
        let mut stream = TcpStream::connect_timeout(&(pair.address, STREAM).into(), WAIT_TIMEOUT)?;
        let block = vec![0; BLOCK];
        let started = Instant::now();
        let mut bytes = 0.0;
        while started.elapsed() < FLOW {
            stream.write_all(&block)?;
            bytes += BLOCK as f64;
        }
        stream.shutdown(std::net::Shutdown::Write)?;
        // Wait until the server has received everything.
        stream.read_exact(&mut [0])?;
        Ok(bytes / started.elapsed().as_secs_f64())
    };
    let listen = || {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, STREAM))?;
        // The server must not block forever if the client cannot connect.
        set_socket_timeout(&listener, Timeout::Recv, Some(WAIT_TIMEOUT))?;
        Ok(listener)
    };
    between(pair, listen, drain, send)
}

/// Echoes datagrams until an empty one arrives or a read times out.
fn echo(socket: UdpSocket) -> Result<()> {
    let mut packet = [0; 64];
    while let Ok((length, client)) = socket.recv_from(&mut packet) {
        if length == 0 {
            break;
        }
        // The client retries.
        drop(socket.send_to(&packet[..length], client));
    }
    Ok(())
}

fn listen() -> Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, ECHO))?;
    socket.set_read_timeout(Some(LATE))?;
    Ok(socket)
}

fn client(to: impl Into<SocketAddr>, timeout: Duration) -> Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect(to.into())?;
    socket.set_read_timeout(Some(timeout))?;
    Ok(socket)
}

/// Returns the median round-trip time.
fn round_trip(pair: &Pair) -> Result<f64> {
    let call = || {
        let socket = client((pair.address, ECHO), WAIT_TIMEOUT)?;
        let times = questions(|| {
            socket.send(b"there?")?;
            Ok(socket.recv(&mut [0; 64])?)
        });
        socket.send(b"")?;
        times
    };
    between(pair, listen, echo, call)
}

/// Returns the median duration of a request.
fn questions(mut call: impl FnMut() -> Result<usize>) -> Result<f64> {
    let mut times = Vec::with_capacity(ROUND_TRIPS);
    for _ in 0..ROUND_TRIPS {
        let started = Instant::now();
        call()?;
        times.push(started.elapsed().as_secs_f64());
    }
    Ok(quantile(&mut times, 0.5))
}

/// Returns the median time to resolve the container on the other host.
fn look_up(pair: &Pair, server: SocketAddr) -> Result<f64> {
    within(&pair.from, || {
        let socket = client(server, WAIT_TIMEOUT)?;
        questions(|| {
            ensure!(finds(&socket, &pair.name)?, "{} has no address", pair.name);
            Ok(0)
        })
    })
}

/// Runs something in a container's network.
fn within<T: Send>(network: &ClientNetwork, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    thread::scope(|scope| {
        let running = scope.spawn(|| {
            network.enter()?;
            work()
        });
        running.join().map_err(|_| anyhow!("it panicked"))?
    })
}

/// Returns true if a name has an address.
fn finds(socket: &UdpSocket, name: &str) -> Result<bool> {
    let mut query = vec![
        0,
        7,
        1,
        0,
        0,
        1,
        0,
        0,
        0,
        0,
        0,
        0,
        u8::try_from(name.len())?,
    ];
    query.extend(name.as_bytes());
    query.extend([0, 0, 1, 0, 1]);
    socket.send(&query)?;
    let mut reply = [0; 512];
    let length = socket.recv(&mut reply)?;
    Ok(length > query.len() && reply[7] > 0)
}

fn faults(table: &mut Table, lab: &Lab, reference: &Pair, actual: &Pair) -> Result<()> {
    let mut silences = Vec::new();
    for host in lab.hosts().iter().cycle().take(6) {
        silences.push(silence(actual, || kill_switch(host))?.as_secs_f64());
    }
    let median = quantile(&mut silences, 0.5);
    let most = quantile(&mut silences, 1.0);
    let shown = [format!("median {}", time(median)), time(most)];
    table.at_most(
        "silence after a killed switch (s)",
        &shown[0],
        &shown[1],
        most,
        1.5,
    );
    let second = lab.host(1);
    second.cut()?;
    thread::sleep(CUT);
    second.heal()?;
    let healed = Instant::now();
    let [their, our] = thread::scope(|scope| {
        [reference, actual]
            .map(|pair| scope.spawn(move || back(pair, healed)))
            .map(|waiting| waiting.join().map_err(|_| anyhow!("it panicked")))
    });
    let their = their??;
    let our = our??;
    let shown = [their, our].map(|one| time(one.as_secs_f64()));
    let what = "name and way back after a healed cut (s)";
    // The manager probes an unreachable host about once a second.
    table.at_most(what, &shown[0], &shown[1], our.as_secs_f64(), 2.0);
    Ok(())
}

fn kill_switch(host: &Host) -> Result<()> {
    let switch = host.ps(&["-q", "-f", "label=com.flotilla.switch"])?;
    let pid = host.docker(&["inspect", "-f", "{{.State.Pid}}", switch.trim()])?;
    let killed = host.command("kill")?.args(["-KILL", pid.trim()]).status()?;
    ensure!(killed.success(), "the switch cannot be killed");
    // Recovery happens within this time or not at all.
    thread::sleep(WAIT_TIMEOUT);
    Ok(())
}

/// Returns the longest time without a reply from the other host while `work` goes on.
fn silence(pair: &Pair, work: impl FnOnce() -> Result<()>) -> Result<Duration> {
    let is_over = AtomicBool::new(false);
    let call = || {
        let socket = client((pair.address, ECHO), Duration::from_millis(5))?;
        let mut last = Instant::now();
        let mut longest = Duration::ZERO;
        loop {
            // Sending may fail while the switch is down.
            drop(socket.send(b"there?"));
            if socket.recv(&mut [0; 64]).is_ok() {
                longest = longest.max(last.elapsed());
                last = Instant::now();
                if is_over.load(Ordering::Relaxed) {
                    socket.send(b"")?;
                    return Ok(longest);
                }
                thread::sleep(Duration::from_millis(2));
            }
            ensure!(last.elapsed() < LATE, "no reply for {LATE:?}");
        }
    };
    thread::scope(|scope| {
        let asking = scope.spawn(|| between(pair, listen, echo, call));
        let worked = work();
        is_over.store(true, Ordering::Relaxed);
        let longest = asking.join().map_err(|_| anyhow!("it panicked"))?;
        worked.and(longest)
    })
}

/// Returns the time since `healed` until the other container is found by name, and replies.
fn back(pair: &Pair, healed: Instant) -> Result<Duration> {
    let call = || {
        let timeout = Duration::from_millis(50);
        let names = client(NAMES, timeout)?;
        let way = client((pair.address, ECHO), timeout)?;
        loop {
            let is_found = finds(&names, &pair.name).unwrap_or(false);
            drop(way.send(b"there?"));
            if way.recv(&mut [0; 64]).is_ok() && is_found {
                let took = healed.elapsed();
                way.send(b"")?;
                return Ok(took);
            }
            ensure!(healed.elapsed() < LATE, "{} is not back", pair.name);
        }
    };
    between(pair, listen, echo, call)
}

fn memory(table: &mut Table, lab: &Lab) -> Result<()> {
    for host in lab.hosts() {
        let switch = host.ps(&["-q", "-f", "label=com.flotilla.switch"])?;
        let pid = host.docker(&["inspect", "-f", "{{.State.Pid}}", switch.trim()])?;
        let status = format!("/proc/{}/status", pid.trim());
        let output = host.command("cat")?.arg(status).output()?.stdout;
        let output = String::from_utf8(output)?;
        let line = output.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let most = line.context("no memory")?.trim().trim_end_matches(" kB");
        let megabytes = most.parse::<f64>()? / 1024.0;
        let what = format!("memory of the switch on {} (MB)", host.name());
        table.at_most(&what, "-", &format!("{megabytes:.1} MB"), megabytes, 5.0);
    }
    Ok(())
}

/// The first container of a network creates the bridge and switch; the second reuses them.
fn starts(table: &mut Table, lab: &Lab, cluster: &Cluster) -> Result<()> {
    let node = lab.host(0).name();
    let mut first = [vec![], vec![]];
    let mut second = [vec![], vec![]];
    for round in 0..=STARTS {
        for (kind, driver) in ["bridge", "overlay"].into_iter().enumerate() {
            cluster.ok(&format!("network create -d {driver} new"))?;
            let run = |name: &str| {
                let started = Instant::now();
                let line = format!("run -d --name {name} --network new -e constraint:node=={node}");
                cluster.ok(&format!("{line} busybox sleep 600"))?;
                anyhow::Ok(started.elapsed().as_secs_f64())
            };
            let took = (run("one")?, run("two")?);
            if round > 0 {
                first[kind].push(took.0);
                second[kind].push(took.1);
            }
            cluster.ok("rm -f one two")?;
            cluster.ok("network rm new")?;
        }
    }
    table.part(
        "`docker run` in a new network",
        ["bridge", "overlay", "result"],
    );
    let [bridge, overlay] = first.map(|mut times| quantile(&mut times, 0.5));
    let more = overlay - bridge;
    table.at_most(
        "first container (s more)",
        &time(bridge),
        &time(overlay),
        more,
        0.5,
    );
    let [bridge, overlay] = second.map(|mut times| quantile(&mut times, 0.5));
    let ratio = overlay / bridge;
    table.at_most(
        "second container",
        &time(bridge),
        &time(overlay),
        ratio,
        1.2,
    );
    Ok(())
}
