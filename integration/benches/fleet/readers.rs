//! Many readers at once: thousands of connections, and `docker stats`.

use anyhow::{Result, ensure};
use integration::bench::{Client, Table, time};
use integration::client::Docker;
use integration::fake_engine::Fleet;

use crate::cluster::{Cluster, TIMEOUT, seconds};
use crate::numbers::interleaved_medians;

const CONNECTIONS: usize = 4096;
/// The containers that `docker stats` shows, and the samples of each that are waited for.
const WATCHED: usize = 1000;
const SAMPLES: usize = 5;

/// All clients inspect a container in the same moment. The first error ends the bench.
pub(crate) fn connections(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    let endpoints = [cluster.raw_endpoint(), &cluster.endpoint()?];
    let ids = [&cluster.raw, &cluster.fleet].map(|fleet| spread_ids(fleet, WATCHED));
    let before = cluster.megabytes()?;
    let mut most = 0.0_f64;
    let [raw, here] = interleaved_medians(1, |side| {
        let mut clients = connected(endpoints[side], CONNECTIONS)?;
        let took = seconds(|| inspect_at_once(&mut clients, &ids[side]))?;
        most = most.max(cluster.megabytes()?);
        Ok(took)
    })?;
    let what = format!("{CONNECTIONS} clients inspect, no error (ratio)");
    table.row(
        &what,
        &time(raw),
        &time(here),
        &format!("{:.2}", here / raw),
    );
    let each = (most - before) * 1e3 / CONNECTIONS as f64;
    table.row("  memory for each (kB)", "", "", &format!("{each:.0}"));
    Ok(())
}

/// Opens connections. Each has been accepted before the next one is opened, so that none waits in a full backlog.
fn connected(endpoint: &str, count: usize) -> Result<Vec<Client>> {
    let one = |_| {
        let mut client = Client::connect_lightweight(endpoint)?;
        client.get("/_ping", 200)?;
        Ok(client)
    };
    (0..count).map(one).collect()
}

fn inspect_at_once(clients: &mut [Client], ids: &[String]) -> Result<()> {
    let paths = || {
        ids.iter()
            .cycle()
            .map(|id| format!("/containers/{id}/json"))
    };
    for (client, path) in clients.iter_mut().zip(paths()) {
        client.begin("GET", &path, b"")?;
    }
    let mut requests = clients.iter_mut().zip(paths());
    requests.try_for_each(|(client, path)| client.finish("GET", &path, 200).map(drop))
}

pub(crate) fn stats(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    let endpoints = [cluster.raw_endpoint(), &cluster.endpoint()?];
    let ids = [&cluster.raw, &cluster.fleet].map(|fleet| spread_ids(fleet, WATCHED));
    let [raw, here] = interleaved_medians(1, |side| stock_stats(endpoints[side], &ids[side]))?;
    let what = format!("docker stats --no-stream of {} (ratio)", ids[1].len());
    table.at_most(&what, &time(raw), &time(here), here / raw, 2.0);
    let share = follow_stats(cluster, &ids[1])?;
    table.row(
        "  CPU while it streams (% of a core)",
        "",
        "",
        &format!("{:.1}", share * 100.0),
    );
    Ok(())
}

/// Returns the seconds until the stock CLI has shown these containers once.
fn stock_stats(endpoint: &str, ids: &[String]) -> Result<f64> {
    let words = ["stats", "--no-stream", "--format", "{{.PIDs}}"].into_iter();
    let words: Vec<_> = words.chain(ids.iter().map(String::as_str)).collect();
    let output = Docker::new(endpoint)?.timeout(TIMEOUT).run(&words)?;
    let took = output.took.as_secs_f64();
    let shown = output.ok()?.lines().filter(|line| *line == "1").count();
    ensure!(
        shown == ids.len(),
        "{endpoint} has figures of {shown} containers"
    );
    Ok(took)
}

/// Returns the leader's CPU use, in cores, while it proxies one stream per container.
fn follow_stats(cluster: &Cluster, ids: &[String]) -> Result<f64> {
    let endpoint = cluster.endpoint()?;
    let follow =
        |id| Client::connect_lightweight(&endpoint)?.follow(&format!("/containers/{id}/stats"));
    let mut streams = ids.iter().map(follow).collect::<Result<Vec<_>>>()?;
    let mut sample = || streams.iter_mut().try_for_each(|one| one.line().map(drop));
    sample()?;
    let before = cluster.usage()?.cpu_seconds;
    let took = seconds(|| (0..SAMPLES).try_for_each(|_| sample()))?;
    Ok((cluster.usage()?.cpu_seconds - before) / took)
}

/// At most `count` running containers, equally many of each engine. A lost node keeps stopped originals, whose IDs refer to
/// their replacements.
fn spread_ids(fleet: &Fleet, count: usize) -> Vec<String> {
    let each = count.div_ceil(fleet.engines().len());
    let engines = fleet.engines().iter();
    let ids = engines.flat_map(|engine| {
        let running = engine
            .containers()
            .into_iter()
            .filter(|it| it.phase.is_up());
        running.map(|it| it.id).take(each)
    });
    ids.take(count).collect()
}
