//! Containers created and started per second, through managers and by one engine alone.

use std::time::Duration;

use anyhow::Result;
use integration::bench::{Client, Table, at_once, make};
use integration::harness;

use crate::cluster::{Cluster, seconds};
use crate::numbers::interleaved_medians;

const CLIENTS: usize = 16;
const ROUNDS: usize = 3;
/// The containers of one round, and of the long run.
const FEW: usize = 320;
const MANY: u64 = 10_000;
/// Duration of a create and a start. Faster than any engine that really runs containers.
pub(crate) const ENGINE_LATENCY: (Duration, Duration) =
    (Duration::from_millis(5), Duration::from_millis(20));

pub(crate) fn rate(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    cluster.set_create_and_start(ENGINE_LATENCY);
    let endpoints = [cluster.raw_endpoint(), &cluster.endpoint()?];
    let mut requests = Vec::new();
    let [raw, here] = interleaved_medians(ROUNDS, |side| {
        let before = cluster.fleet.by_route();
        let took = seconds(|| create_all(endpoints[side], "made", FEW))?;
        requests.extend((side == 1).then(|| cluster.fleet.by_route().since(&before).work()));
        remove_all(endpoints[side], FEW)?;
        Ok(FEW as f64 / took)
    })?;
    cluster.set_create_and_start(Default::default());
    let what = format!("create + start, {CLIENTS} clients (ratio)");
    table.at_least(
        &what,
        &per_second(raw),
        &per_second(here),
        here / raw,
        0.333,
    );
    // Some rounds include the periodic resync.
    let each = requests.into_iter().min().unwrap_or_default() as f64 / FEW as f64;
    let bound = if cluster.managers.len() == 1 {
        4.05
    } else {
        6.0
    };
    table.at_most("engine requests for each", "2", "", each, bound);
    Ok(())
}

/// Creates as fast as managers can: engines take no time. The first error ends the bench.
pub(crate) fn many(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    let count = usize::try_from(harness::number("CREATES", MANY)?)?;
    let raw = raw_rate(cluster, count)?;
    let cost = measure(cluster, "made", count)?;
    let what = format!("{count} creates + starts, no error (ratio)");
    table.at_least(
        &what,
        &per_second(raw),
        &per_second(cost.rate),
        cost.rate / raw,
        0.5,
    );
    cost.show(table);
    let all = format!("{:.0}", cluster.megabytes()?);
    table.row("memory afterwards (MB)", "", "", &all);
    Ok(())
}

/// Returns the creates and starts a second of the engine alone.
pub(crate) fn raw_rate(cluster: &Cluster, count: usize) -> Result<f64> {
    Ok(count as f64 / seconds(|| create_all(cluster.raw_endpoint(), "made", count))?)
}

/// The rate of creates and starts, and the leader's cost for each.
#[derive(Debug, Default)]
pub(crate) struct Cost {
    pub(crate) rate: f64,
    pub(crate) cpu_seconds: f64,
    pub(crate) engine_requests: f64,
    bytes: f64,
}

impl Cost {
    pub(crate) fn show(&self, table: &mut Table) {
        let cpu = self.cpu_seconds * 1e3;
        let memory = self.bytes / 1e3;
        table.row(
            "  the leader's CPU for each (ms)",
            "",
            "",
            &format!("{cpu:.2}"),
        );
        table.row(
            "  the leader's memory for each (kB)",
            "",
            "",
            &format!("{memory:.1}"),
        );
    }
}

/// Creates and starts containers through the leader.
pub(crate) fn measure(cluster: &Cluster, prefix: &str, count: usize) -> Result<Cost> {
    let endpoint = cluster.endpoint()?;
    let before = cluster.usage()?;
    let requests = cluster.fleet.by_route();
    let took = seconds(|| create_all(&endpoint, prefix, count))?;
    let requests = cluster.fleet.by_route().since(&requests).work();
    let after = cluster.usage()?;
    let count = count as f64;
    Ok(Cost {
        rate: count / took,
        engine_requests: requests as f64 / count,
        cpu_seconds: (after.cpu_seconds - before.cpu_seconds) / count,
        bytes: (after.resident_bytes as f64 - before.resident_bytes as f64) / count,
    })
}

pub(crate) fn per_second(rate: f64) -> String {
    format!("{rate:.0} /s")
}

fn create_all(endpoint: &str, prefix: &str, count: usize) -> Result<()> {
    shared(endpoint, CLIENTS, count, |client, number| {
        make(client, &format!("{prefix}-{number}"), None).map(drop)
    })
}

fn remove_all(endpoint: &str, count: usize) -> Result<()> {
    shared(endpoint, CLIENTS, count, |client, number| {
        remove(client, &format!("made-{number}"))
    })
}

pub(crate) fn remove(client: &mut Client, name: &str) -> Result<()> {
    let path = format!("/containers/{name}?force=1");
    client.request("DELETE", &path, b"", 204).map(drop)
}

/// Runs `work` for each number below `count`, distributed over concurrent clients.
pub(crate) fn shared(
    endpoint: &str,
    clients: usize,
    count: usize,
    work: impl Fn(&mut Client, usize) -> Result<()> + Sync,
) -> Result<()> {
    let work = &work;
    let shares = (0..clients).map(|first| {
        move || {
            let mut client = Client::connect(endpoint)?;
            (first..count)
                .step_by(clients)
                .try_for_each(|number| work(&mut client, number))
        }
    });
    at_once(shares.collect())
}
