//! The cost of a connection through the ingress, compared with a direct connection to the node and with a plain proxy.

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, ExitCode, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::bench::{self, Probe, Table, interleaved, quantile, time};
use integration::cluster::Cluster;
use integration::lab::{Host, Lab};
use integration::wait;

const ROUNDS: usize = 5;
/// Connections, each with one request, per round.
const ROUND_TRIPS: usize = 300;
/// Blocks of 64 KiB per round: 512 MiB.
const BLOCKS: usize = 8192;
const BLOCK: usize = 64 << 10;
/// Number of idle connections: as many as a manager accepts with 20,000 file descriptors, a common limit.
const IDLE: usize = 8_500;
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The server in the container. It responds to `flood N` with N blocks, to `hold` with nothing, and to other lines with
/// `pong`. It exits when its standard input closes.
const SERVER: &str = r#"
if ($child = fork) { <STDIN>; kill 9, $child; exit }
$SIG{CHLD} = "IGNORE";
$s = IO::Socket::INET->new(LocalPort => 80, Listen => 1024, ReuseAddr => 1) or die;
$h = IO::Socket::INET->new(LocalPort => 81, Listen => 1024, ReuseAddr => 1) or die;
if (!fork) { while ($c = $h->accept) { push @held, $c } exit }
while ($c = $s->accept) {
    if (!fork) {
        $c->autoflush(1);
        $block = "\0" x 65536;
        while (<$c>) { if (/flood (\d+)/) { for (1 .. $1) { print $c $block } } else { print $c "pong\n" } }
        exit;
    }
    close $c;
}
"#;

fn main() -> ExitCode {
    bench::in_lab(1, measure)
}

fn measure(table: &mut Table, lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=it --stop-signal=KILL -p 80 -p 81 busybox sleep 3600")?;
    let server = serve(&cluster, host)?;
    let port = |private: u16| -> Result<u16> {
        let shown = cluster.ok(&format!("port it {private}"))?;
        let (_, number) = shown.rsplit_once(':').context("no port")?;
        Ok(number.parse()?)
    };
    let number = port(80)?;
    let held = port(81)?;
    let node: SocketAddr = format!("{}:{number}", host.address()).parse()?;
    let entry: SocketAddr = ([127, 0, 0, 1], number).into();
    for address in [node, entry] {
        wait::until_true(&format!("an answer at {address}"), WAIT_TIMEOUT, || {
            Ok(question(address).is_ok())
        })?;
    }
    latency(table, node, entry)?;
    throughput(table, node, entry)?;
    idle(table, &cluster, ([127, 0, 0, 1], held).into())?;
    drop(cluster);
    end(server)
}

fn serve(cluster: &Cluster, host: &Host) -> Result<Child> {
    let pid = cluster.ok("inspect -f {{.State.Pid}} it")?;
    let mut command = host.command("nsenter")?;
    command.args(["--net", "--target", &pid, "--"]);
    command.args(["perl", "-MIO::Socket::INET", "-e", SERVER]);
    Ok(command.stdin(Stdio::piped()).spawn()?)
}

fn end(mut server: Child) -> Result<()> {
    drop(server.stdin.take());
    server.wait()?;
    Ok(())
}

fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, WAIT_TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    Ok(stream)
}

/// Connects, sends a line and reads the response.
fn question(address: SocketAddr) -> Result<TcpStream> {
    let mut stream = connect(address)?;
    call(&mut stream)?;
    Ok(stream)
}

fn call(stream: &mut TcpStream) -> Result<()> {
    stream.write_all(b"ping\n")?;
    let mut response = String::new();
    BufReader::new(&mut *stream).read_line(&mut response)?;
    ensure!(response == "pong\n", "{response:?}");
    Ok(())
}

fn latency(table: &mut Table, node: SocketAddr, entry: SocketAddr) -> Result<()> {
    let connections = |address| {
        move || {
            let mut times = Vec::with_capacity(ROUND_TRIPS);
            for _ in 0..ROUND_TRIPS {
                let started = Instant::now();
                question(address)?;
                times.push(started.elapsed().as_secs_f64());
            }
            Ok(quantile(&mut times, 0.5))
        }
    };
    let questions = |address| {
        move || {
            let mut stream = connect(address)?;
            let mut times = Vec::with_capacity(ROUND_TRIPS);
            for _ in 0..ROUND_TRIPS {
                let started = Instant::now();
                call(&mut stream)?;
                times.push(started.elapsed().as_secs_f64());
            }
            Ok(quantile(&mut times, 0.5))
        }
    };
    let mut probes: [Probe<'_>; 4] = [
        Box::new(connections(node)),
        Box::new(connections(entry)),
        Box::new(questions(node)),
        Box::new(questions(entry)),
    ];
    let medians = interleaved(ROUNDS, &mut probes)?;
    table.part(
        "one more hop, median",
        ["to the node", "by the manager", "ms more"],
    );
    for (what, at) in [("connect and be answered", 0), ("be answered", 2)] {
        let direct = medians[at];
        let hop = medians[at + 1];
        table.at_most(what, &time(direct), &time(hop), (hop - direct) * 1e3, 0.5);
    }
    Ok(())
}

/// Returns the seconds to receive all blocks.
fn flood(address: SocketAddr) -> Result<f64> {
    let mut stream = connect(address)?;
    let started = Instant::now();
    stream.write_all(format!("flood {BLOCKS}\n").as_bytes())?;
    let mut left = BLOCKS * BLOCK;
    let mut buffer = vec![0; BLOCK];
    while left > 0 {
        let length = stream.read(&mut buffer)?;
        ensure!(length > 0, "the stream ended with {left} bytes left");
        left -= length;
    }
    Ok(started.elapsed().as_secs_f64())
}

fn throughput(table: &mut Table, node: SocketAddr, entry: SocketAddr) -> Result<()> {
    let plain = plain_proxy(node)?;
    let mut probes: [Probe<'_>; 3] = [
        Box::new(|| flood(node)),
        Box::new(|| flood(plain)),
        Box::new(|| flood(entry)),
    ];
    let medians = interleaved(ROUNDS, &mut probes)?;
    let rate = |seconds: f64| format!("{:.0} MB/s", (BLOCKS * BLOCK) as f64 / seconds / 1e6);
    table.part("throughput", ["plain proxy", "the manager", "ratio"]);
    table.at_least(
        "one stream",
        &rate(medians[1]),
        &rate(medians[2]),
        medians[1] / medians[2],
        0.9,
    );
    table.row("to the node", &rate(medians[0]), "", "");
    Ok(())
}

/// Returns a minimal proxy: two threads per connection that read and write.
fn plain_proxy(to: SocketAddr) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(to) else {
                return;
            };
            for stream in [&client, &server] {
                drop(stream.set_nodelay(true));
            }
            let pairs = [
                (client.try_clone(), server.try_clone()),
                (Ok(server), Ok(client)),
            ];
            for (from, to) in pairs {
                let (Ok(from), Ok(to)) = (from, to) else {
                    return;
                };
                thread::spawn(move || copy(from, to));
            }
        }
    });
    Ok(address)
}

fn copy(mut from: TcpStream, mut to: TcpStream) {
    let mut buffer = vec![0; BLOCK];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    drop(to.shutdown(Shutdown::Write));
}

fn idle(table: &mut Table, cluster: &Cluster, entry: SocketAddr) -> Result<()> {
    let pid = cluster.manager.pid().context("the manager has ended")?;
    let before = resident(pid)?;
    let mut held = Vec::with_capacity(IDLE);
    for _ in 0..IDLE {
        held.push(connect(entry)?);
    }
    let sockets = || Ok(std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() > 2 * IDLE);
    wait::until_true("the manager to have joined all", WAIT_TIMEOUT, sockets)?;
    let after = resident(pid)?;
    let each = (after - before) / IDLE as f64;
    table.part(
        "connections that are silent",
        ["before", "with them", "kB each"],
    );
    table.at_most(
        &format!("{IDLE} connections"),
        &format!("{:.0} MB", before / 1e6),
        &format!("{:.0} MB", after / 1e6),
        each / 1e3,
        20.0,
    );
    Ok(())
}

/// Resident memory of a process in bytes.
fn resident(pid: u32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let mut words = line.context("no VmRSS")?.split_whitespace();
    let kilobytes: f64 = words.nth(1).context("no number")?.parse()?;
    Ok(kilobytes * 1024.0)
}
