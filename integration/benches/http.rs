//! Compares HTTP mode with an nginx proxy in alternating rounds, with the same three tasks, headers and wrk load.

use std::net::TcpListener;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use integration::bench::http_load::{Run, load, nginx};
use integration::bench::{self, Table, quantile, time};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::{http, images, wait};

/// Number of measured rounds, after one warm-up round.
const ROUNDS: usize = 7;
const LOAD: [&str; 3] = ["--threads=1", "--connections=32", "--duration=2s"];
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    bench::in_lab(1, measure)
}

fn measure(table: &mut Table, lab: &Lab) -> Result<()> {
    lab.each(images::nginx)?;
    let cluster = Cluster::over(lab)?;
    let dir = tempfile::tempdir()?;
    let actual = free_port()?;
    cluster.ok("swarm init")?;
    cluster.ok(&format!("service create -d --no-resolve-image --replicas 3 -l com.flotilla.http=true -p {actual}:80 nginx"))?;
    cluster.wait_for_output("service ls --format {{.Replicas}}", "3/3", WAIT_TIMEOUT)?;
    let ports = [free_port()?, actual];
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    let _nginx = nginx(&cluster, dir.path(), &addresses[0])?;
    for address in ports.map(|port| format!("tcp://127.0.0.1:{port}")) {
        wait::until_true(&address, WAIT_TIMEOUT, || {
            Ok(http::get(&address, "/", WAIT_TIMEOUT)?.status == 200)
        })?;
    }
    let rounds =
        (0..=ROUNDS).map(|_| Ok([load(&addresses[0], &LOAD)?, load(&addresses[1], &LOAD)?]));
    report(table, &rounds.collect::<Result<Vec<_>>>()?[1..]);
    Ok(())
}

fn report(table: &mut Table, rounds: &[[Run; 2]]) {
    let both = |at: f64, of: fn(&Run) -> f64| {
        [0_usize, 1].map(|side| {
            quantile(
                &mut Vec::from_iter(rounds.iter().map(|round| of(&round[side]))),
                at,
            )
        })
    };
    let whole = |number: f64| format!("{number:.0}");
    table.part(
        "32 kept-alive connections, median",
        ["nginx", "the manager", "ratio"],
    );
    let [its, actual] = both(0.5, |run| run.rate);
    table.at_least(
        "requests a second",
        &whole(its),
        &whole(actual),
        actual / its,
        0.8,
    );
    let [its, actual] = both(0.5, |run| run.p99);
    table.at_most(
        "99th percentile",
        &time(its),
        &time(actual),
        actual / its,
        1.5,
    );
    let [its, actual] = both(1.0, |run| run.failed);
    table.at_most(
        "failed, in the worst round",
        &whole(its),
        &whole(actual),
        actual,
        0.0,
    );
}

fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("0.0.0.0:0")?.local_addr()?.port())
}
