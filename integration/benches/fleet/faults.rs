//! The loss of a node, of the leader, and of all connections at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use api_compat::protocol::route::Operation;
use flotilla_model::admin_api::{self, Node, State};
use integration::bench::{Client, Table, make, quantile};
use integration::fake_engine::{Condition, Engine, Requests};
use integration::{harness, wait};
use serde_json::Value;

use crate::cluster::{Cluster, GRACE, TIMEOUT, poll_slowly, seconds};
use crate::creates::{remove, shared};

/// Number of containers that move when a node is lost.
const MOVED: usize = 100;
/// The node that is lost.
const LOST: usize = 7;

pub(crate) fn losses(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    let [noticed, moved] = lose(cluster, Condition::Silent)?;
    table.at_most("host silent: noticed (s)", "", "", noticed, 5.0);
    // A fake engine still accepts connections, and containers without a published port get twice the grace.
    let moved = moved - 2.0 * GRACE.as_secs_f64();
    table.at_most(
        &format!("  {MOVED} run elsewhere, without grace (s)"),
        "",
        "",
        moved,
        8.0,
    );
    let [noticed, moved] = lose(cluster, Condition::Gone)?;
    table.at_most("engine gone: noticed (s)", "", "", noticed, 2.0);
    let moved = moved - GRACE.as_secs_f64();
    table.at_most(
        "  they run elsewhere, without grace (s)",
        "",
        "",
        moved,
        5.0,
    );
    Ok(())
}

/// Returns the seconds from a fault until it is detected, and until the node's containers run elsewhere.
fn lose(cluster: &mut Cluster, fault: Condition) -> Result<[f64; 2]> {
    let endpoint = cluster.endpoint()?;
    let mut client = cluster.client()?;
    let name = cluster
        .fleet
        .engines()
        .get(LOST)
        .context("too few engines")?
        .name();
    shared(&endpoint, 4, MOVED, |client, number| {
        make(client, &format!("moved-{number}"), Some(name)).map(drop)
    })?;
    let mut node = || client.json::<Node>(&format!("{}/{name}", admin_api::NODES));
    // Right after a probe is the worst moment.
    let seen = node()?.last_seen;
    wait::until_true("a probe", TIMEOUT, || Ok(node()?.last_seen != seen))?;
    let started = Instant::now();
    cluster.fleet.set(LOST, fault);
    wait::until_true("the loss", TIMEOUT, || {
        Ok(node()?.status.state == State::Down)
    })?;
    let noticed = started.elapsed().as_secs_f64();
    (0..MOVED).try_for_each(|number| until_elsewhere(&mut client, number, name))?;
    let moved = started.elapsed().as_secs_f64();
    cluster.true_losses += cluster.managers.len();
    cluster.fleet.set(LOST, Condition::Well);
    cluster.until_all(State::Ready)?;
    shared(&endpoint, 4, MOVED, |client, number| {
        remove(client, &format!("moved-{number}"))
    })?;
    Ok([noticed, moved])
}

fn until_elsewhere(client: &mut Client, number: usize, lost: &str) -> Result<()> {
    wait::until_true("a container to run elsewhere", TIMEOUT, || {
        let it: Value = client.json(&format!("/containers/moved-{number}/json"))?;
        Ok(it["State"]["Running"] == true && it["Node"]["Name"] != lost)
    })
}

pub(crate) fn leader(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    if cluster.managers.len() < 3 {
        return Ok(());
    }
    let kills = (0..harness::number("KILLS", 3)?).map(|_| kill_leader(cluster));
    let (mut took, read): (Vec<_>, Vec<_>) = kills.collect::<Result<_>>()?;
    let median = format!("median {:.2}", quantile(&mut took, 0.5));
    table.at_most(
        "leader lost: changes again, longest (s)",
        "",
        &median,
        quantile(&mut took, 1.0),
        1.5,
    );
    table.at_most(
        "  engines reread",
        "",
        "",
        read.iter().sum::<u64>() as f64,
        0.0,
    );
    Ok(())
}

/// Returns the seconds until a survivor has created and started a container, and the number of new sessions with
/// engines.
fn kill_leader(cluster: &mut Cluster) -> Result<(f64, u64)> {
    let leader = cluster.leader()?;
    let survivor = &cluster.managers[(leader + 1) % cluster.managers.len()];
    let mut client = Client::connect(&survivor.tcp())?;
    let before = cluster.fleet.by_route();
    let took = seconds(|| {
        cluster.managers[leader].kill()?;
        make(&mut client, "after", None)
    })?;
    remove(&mut client, "after")?;
    let sessions = cluster
        .fleet
        .by_route()
        .since(&before)
        .of(Operation::Events);
    cluster.start_manager(leader)?;
    cluster.until_voting()?;
    Ok((took, sessions))
}

/// All engines disconnect and reconnect simultaneously: after a network fault at the managers, and after a restart.
pub(crate) fn storm(table: &mut Table, cluster: &mut Cluster) -> Result<()> {
    reconnect_all(table, cluster, "all engines come back (s)", |_| {})?;
    let what = "all come back from a restart (s)";
    reconnect_all(table, cluster, what, Engine::forget_events)
}

fn reconnect_all(
    table: &mut Table,
    cluster: &mut Cluster,
    what: &str,
    meanwhile: fn(&Engine),
) -> Result<()> {
    let set_all = |to| (0..cluster.size.engines).for_each(|index| cluster.fleet.set(index, to));
    set_all(Condition::Gone);
    cluster.until_all(State::Down)?;
    cluster.fleet.engines().iter().for_each(|it| meanwhile(it));
    let before = cluster.fleet.by_route();
    let mut most = 0.0_f64;
    let (took, slowest) = under_read_load(cluster.client()?, || {
        set_all(Condition::Well);
        seconds(|| wait_for_resync(cluster, &before, &mut most))
    })?;
    let requests = cluster.fleet.by_route().since(&before);
    let inspects = format!("{} inspects", requests.of(Operation::ContainerInspect));
    table.at_most(what, "", &inspects, took, 20.0);
    table.at_most("  most memory meanwhile (MB)", "", "", most, 500.0);
    table.at_most("  slowest list meanwhile (s)", "", "", slowest, 1.0);
    cluster.true_losses += cluster.managers.len() * cluster.size.engines;
    Ok(())
}

/// Waits until every manager has read every engine's lists, the inspects have ended and all nodes are ready. Records
/// the peak memory of any manager.
fn wait_for_resync(cluster: &Cluster, before: &Requests, most: &mut f64) -> Result<()> {
    let sessions = (cluster.size.engines * cluster.managers.len()) as u64;
    let mut inspects = None;
    poll_slowly("all lists and inspects", || {
        *most = most.max(cluster.megabytes()?);
        let requests = cluster.fleet.by_route().since(before);
        let now =
            (requests.of(Operation::VolumeList) >= sessions).then(|| cluster.fleet.inspects());
        Ok(std::mem::replace(&mut inspects, now) == now && now.is_some())
    })?;
    cluster.until_all(State::Ready)
}

/// Runs `work` while a client requests short lists. Returns its result and the slowest list's duration in seconds.
pub(crate) fn under_read_load<T>(
    mut client: Client,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, f64)> {
    let is_done = AtomicBool::new(false);
    scope(|scope| {
        let asking = scope.spawn(|| {
            let mut slowest = 0.0_f64;
            while !is_done.load(Ordering::Relaxed) {
                slowest = slowest.max(seconds(|| client.get("/containers/json?limit=5", 200))?);
                sleep(Duration::from_millis(50));
            }
            anyhow::Ok(slowest)
        });
        let done = work();
        is_done.store(true, Ordering::Relaxed);
        let slowest = asking.join().map_err(|_| anyhow!("a client panicked"))?;
        Ok((done?, slowest?))
    })
}
