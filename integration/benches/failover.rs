//! Leader failover and replication overhead: the time until writes succeed again, and write latency with three managers
//! versus one.
//!
//! `KILLS` is the number of kills (default 200).

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, scope};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use flotilla_model::admin_api;
use integration::bench::{self, Client, Probe, Table, interleaved, quantile};
use integration::lab::{Lab, Spec};
use integration::managers::Managers;
use integration::{harness, http};

const MANAGERS: usize = 3;
const ROUNDS: usize = 5;
const EACH: usize = 20;
/// Timeout for one response.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between reads, which would otherwise starve the engines of CPU.
const READ_PAUSE: Duration = Duration::from_millis(10);
/// A read that takes longer has failed.
const READ: Duration = Duration::from_secs(2);
const CONTAINER: &[u8] = br#"{"Image":"busybox","Cmd":["true"],"HostConfig":{"Memory":16777216}}"#;

fn main() -> ExitCode {
    bench::main(measure)
}

fn measure(table: &mut Table) -> Result<()> {
    let lab = Lab::start(&Spec::hosts(MANAGERS))?;
    let mut managers = Managers::start(&lab, MANAGERS)?;
    changes(table, &managers)?;
    kills(table, &mut managers)
}

/// Compares writes at a single manager, at the leader of three, and at a follower.
fn changes(table: &mut Table, managers: &Managers<'_>) -> Result<()> {
    let lab = Lab::start(&Spec::hosts(1))?;
    let single = Managers::start(&lab, 1)?;
    let leader = managers.leader()?;
    let other = (leader + 1) % MANAGERS;
    let connect = |managers: &Managers<'_>, index| Client::connect(&managers.unix(index));
    for (what, change, count) in [
        ("a label of a node", label as Change, 1.0),
        ("create and rm of a container", container, 2.0),
    ] {
        let mut alone = connect(&single, 0)?;
        let mut leading = connect(managers, leader)?;
        let mut following = connect(managers, other)?;
        let mut probes: [Probe<'_>; 3] = [
            Box::new(|| median(&mut alone, change)),
            Box::new(|| median(&mut leading, change)),
            Box::new(|| median(&mut following, change)),
        ];
        let medians = interleaved(ROUNDS, &mut probes)?;
        table.part(&format!("{what} (ms)"), ["1 manager", "3 managers", "more"]);
        for (at, took) in [
            ("at the leader", medians[1]),
            ("at another one", medians[2]),
        ] {
            table.at_most(
                at,
                &format!("{:.2}", medians[0]),
                &format!("{took:.2}"),
                took - medians[0],
                3.0 * count,
            );
        }
    }
    Ok(())
}

type Change = fn(&mut Client, usize) -> Result<()>;

fn label(client: &mut Client, number: usize) -> Result<()> {
    let path = format!("{}/host1/update", admin_api::NODES);
    let body = format!(r#"{{"AddLabels":{{"number":"{number}"}}}}"#);
    client
        .request("POST", &path, body.as_bytes(), 200)
        .map(drop)
}

fn container(client: &mut Client, _: usize) -> Result<()> {
    let response = client.request("POST", "/containers/create", CONTAINER, 201)?;
    let response: serde_json::Value = serde_json::from_slice(response)?;
    let id = response["Id"].as_str().context("no id")?.to_owned();
    client
        .request("DELETE", &format!("/containers/{id}"), b"", 204)
        .map(drop)
}

/// Returns the median in milliseconds.
fn median(client: &mut Client, change: Change) -> Result<f64> {
    let mut took = Vec::with_capacity(EACH);
    for number in 0..EACH {
        let started = Instant::now();
        change(client, number)?;
        took.push(started.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(quantile(&mut took, 0.5))
}

/// The result of one leader kill.
struct Failover {
    /// Seconds until a create succeeded at a survivor.
    took: f64,
    reads: usize,
    failed: usize,
}

fn kills(table: &mut Table, managers: &mut Managers<'_>) -> Result<()> {
    let kills = harness::number("KILLS", 200)?;
    let mut all = Vec::new();
    for number in 0..usize::try_from(kills)? {
        all.push(kill(managers, number).with_context(|| format!("kill {number}"))?);
        managers.start_all()?;
        managers.until_settled()?;
    }
    let mut took: Vec<f64> = all.iter().map(|one| one.took).collect();
    let reads: usize = all.iter().map(|one| one.reads).sum();
    let failed: usize = all.iter().map(|one| one.failed).sum();
    let shown = format!("{kills} kills");
    table.part("until a change works again (s)", ["", "", "seconds"]);
    table.row(
        "p50",
        &shown,
        "",
        &format!("{:.3}", quantile(&mut took, 0.5)),
    );
    table.at_most("p99", &shown, "", quantile(&mut took, 0.99), 1.5);
    table.at_most("longest", &shown, "", quantile(&mut took, 1.0), 4.0);
    table.part("reads at survivors meanwhile", ["", "", "failed"]);
    table.at_most(
        "lists of containers",
        &format!("{reads} reads"),
        "",
        failed as f64,
        0.0,
    );
    Ok(())
}

/// Kills the leader while both survivors serve list requests.
fn kill(managers: &mut Managers<'_>, number: usize) -> Result<Failover> {
    let leader = managers.leader()?;
    let survivors = [1, 2].map(|next| managers.unix((leader + next) % MANAGERS));
    let target = &survivors[number % survivors.len()];
    let over = AtomicBool::new(false);
    scope(|scope| {
        let readers = survivors
            .each_ref()
            .map(|endpoint| scope.spawn(|| read(endpoint, &over)));
        let outcome = managers.kill(leader).and_then(|()| until_changed(target));
        over.store(true, Ordering::Relaxed);
        let counts = readers.map(|reader| reader.join().unwrap_or((0, 1)));
        Ok(Failover {
            took: outcome?,
            reads: counts.iter().map(|(reads, _)| reads).sum(),
            failed: counts.iter().map(|(_, failed)| failed).sum(),
        })
    })
}

/// Lists containers in a loop. Returns the numbers of reads and of failures.
fn read(endpoint: &str, over: &AtomicBool) -> (usize, usize) {
    let mut reads = 0;
    let mut failed = 0;
    while !over.load(Ordering::Relaxed) {
        let reply = http::get(endpoint, "/containers/json?all=1", READ);
        reads += 1;
        failed += usize::from(!reply.is_ok_and(|reply| reply.status == 200));
        thread::sleep(READ_PAUSE);
    }
    (reads, failed)
}

/// Returns the seconds until a create succeeds, retrying on errors.
fn until_changed(endpoint: &str) -> Result<f64> {
    let started = Instant::now();
    loop {
        let reply = http::request(endpoint, "POST", "/containers/create", CONTAINER, TIMEOUT)?;
        if reply.status == 201 {
            let took = started.elapsed().as_secs_f64();
            let created = reply.json()?;
            let path = format!("/containers/{}", created["Id"].as_str().context("no id")?);
            let removed = http::request(endpoint, "DELETE", &path, b"", TIMEOUT)?;
            ensure!(removed.status == 204, "{}", removed.text());
            return Ok(took);
        }
        ensure!(started.elapsed() < TIMEOUT, "{}", reply.text());
    }
}
