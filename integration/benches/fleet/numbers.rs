//! An idle cluster: startup, memory, CPU and lookups.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use integration::bench::{self, Client, Table, Usage, interleaved, time};
use integration::fake_engine::Fleet;

use crate::cluster::{Cluster, MEGA, Start, seconds};

/// Time until connections that only the start needed are closed.
const SETTLE: Duration = Duration::from_secs(12);
/// Time from startup until periodic resyncs begin, which are part of the idle load.
const RESYNC_START: Duration = Duration::from_secs(62);
/// Time over which the CPU is measured.
const IDLE: Duration = Duration::from_secs(10);
const LOOKUPS: usize = 500;

pub(crate) fn start(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    let rate = format!("{:.0}", cluster.filled.rate);
    table.row("filling: creates + starts a second", "", "", &rate);
    bench::summarise(
        &format!("{}: creates a second", table.title()),
        cluster.filled.rate,
        "",
    )?;
    cluster.filled.show(table);
    let own = Usage::of(std::process::id())?.resident_bytes as f64 / MEGA;
    table.row(
        "the fleet and the raw engine (MB)",
        "",
        "",
        &format!("{own:.0}"),
    );
    Ok(())
}

pub(crate) fn restart(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    cluster.managers[0].stop()?;
    show_start(table, "restart", cluster.start_manager(0)?);
    cluster.until_voting()
}

fn show_start(table: &mut Table, what: &str, start: Start) {
    table.at_most(
        &format!("{what}: all listed (s)"),
        "",
        "",
        start.listed,
        10.0,
    );
    table.at_most(
        &format!("{what}: all counted (s)"),
        "",
        "",
        start.counted,
        40.0,
    );
}

pub(crate) fn idle(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    sleep(
        RESYNC_START
            .saturating_sub(cluster.since.elapsed())
            .max(SETTLE),
    );
    let before = cluster.usages()?;
    sleep(IDLE);
    let after = cluster.usages()?;
    let used = before
        .iter()
        .zip(&after)
        .map(|(a, b)| b.cpu_seconds - a.cpu_seconds);
    let share = used.fold(0.0, f64::max) / IDLE.as_secs_f64();
    table.at_most("idle CPU (% of a core)", "", "", share * 100.0, 5.0);
    Ok(())
}

pub(crate) fn memory(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    sleep(SETTLE);
    let peak = cluster
        .usages()?
        .iter()
        .map(|one| one.peak_bytes)
        .max()
        .unwrap_or_default();
    let peak = format!("peak {:.0}", peak as f64 / MEGA);
    table.headline("memory (MB)", ["", &peak], cluster.megabytes()?, 450.0)
}

/// Builds the path of a request from a container's ID.
type PathBuilder = fn(&str) -> String;

const LOOKUP_REQUESTS: [(&str, u16, PathBuilder); 4] = [
    ("inspect", 200, |id| format!("/containers/{id}/json")),
    ("inspect of what nobody has", 404, |id| {
        format!("/containers/no-{id}/json")
    }),
    ("list by id", 200, |id| {
        format!("/containers/json?all=1&filters=%7B%22id%22%3A%5B%22{id}%22%5D%7D")
    }),
    ("list with limit=5", 200, |_| {
        "/containers/json?limit=5".to_owned()
    }),
];

pub(crate) fn lookups(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    let mut clients = [Client::connect(cluster.raw_endpoint())?, cluster.client()?];
    let ids = [some_ids(&cluster.raw), some_ids(&cluster.fleet)];
    for (what, status, call) in LOOKUP_REQUESTS {
        let mut paths = ids
            .each_ref()
            .map(|ids| ids.iter().cycle().map(|id| call(id)));
        let [raw, here] = interleaved_medians(LOOKUPS, |side| {
            let path = paths[side].next().context("no container")?;
            seconds(|| clients[side].get(&path, status))
        })?;
        // An inspect passes through, so it takes two requests.
        let (unit, value, bound) = match what {
            "inspect" => ("added ms", (here - raw) * 1e3, 0.3),
            _ => ("ratio", here / raw, 2.0),
        };
        table.at_most(
            &format!("{what} ({unit})"),
            &time(raw),
            &time(here),
            value,
            bound,
        );
    }
    let [raw, here] = interleaved_medians(3, |side| {
        seconds(|| clients[side].drain("/containers/json?all=1"))
    })?;
    table.at_most(
        "list of all (ratio)",
        &time(raw),
        &time(here),
        here / raw,
        2.0,
    );
    Ok(())
}

/// Returns ten containers from each of the first ten engines. An engine's connection stays open after the first lookup.
fn some_ids(fleet: &Fleet) -> Vec<String> {
    let engines = fleet.engines().iter().take(10);
    engines
        .flat_map(|engine| engine.ids().into_iter().take(10))
        .collect()
}

/// Returns the medians of a measurement at the raw engine (side 0) and at the cluster (side 1).
pub(crate) fn interleaved_medians(
    rounds: usize,
    measure: impl FnMut(usize) -> Result<f64>,
) -> Result<[f64; 2]> {
    let measure = std::cell::RefCell::new(measure);
    let at = |side| measure.borrow_mut()(side);
    let medians = interleaved(rounds, &mut [Box::new(|| at(0)), Box::new(|| at(1))])?;
    Ok([medians[0], medians[1]])
}
