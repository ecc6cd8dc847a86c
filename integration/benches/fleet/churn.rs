//! Containers, tasks, clients and a node come and go at a steady pace. The managers' memory must not grow.
//!
//! The cluster remembers removed containers for ten minutes, and the newest 20,000 events. So the measured time begins once
//! these stores are full.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use flotilla_model::admin_api::State;
use integration::bench::{Client, Table, make, quantile};
use integration::fake_engine::Condition;
use integration::harness;

use crate::cluster::{Cluster, MEGA, Size};
use crate::creates::remove;
use crate::services;

const SIZE: Size = Size {
    engines: 100,
    each: 100,
};
const MANAGERS: usize = 3;
/// The time until the retained history reaches a steady size.
const FILLING_MINUTES: u64 = 11;
/// Number of containers replaced per minute, and of those that exist at any time.
const PER_MINUTE: u64 = 600;
const ALIVE: u64 = 200;
const TASKS: usize = 50;
/// Length in minutes of the first and last windows, whose medians are compared because memory use fluctuates.
const COMPARED: usize = 15;

pub(crate) fn churn(table: &mut Table) -> Result<()> {
    let minutes = harness::number("MINUTES", 60)?;
    let mut cluster = Cluster::start(SIZE, MANAGERS)?;
    services::create(&mut cluster.client()?, TASKS)?;
    table.part(
        &format!("churn, {cluster} (MB)"),
        ["first", "second", "third"],
    );
    let mut totals = Vec::new();
    let mut failed = 0;
    for minute in 0..FILLING_MINUTES + minutes {
        failed += one_minute(&mut cluster, minute)?;
        totals.push(show_memory(table, &cluster, minute)?);
    }
    show_growth(table, &mut totals[FILLING_MINUTES as usize - 1..]);
    table.at_most("clients that failed", "", "", f64::from(failed), 0.0);
    cluster.show_false_losses(table);
    Ok(())
}

/// Returns the number of failed clients, so that one failure does not discard an hour of measurements.
fn one_minute(cluster: &mut Cluster, minute: u64) -> Result<u32> {
    let mut failed = 0;
    let started = Instant::now();
    lose_a_node(cluster, minute as usize % SIZE.engines)?;
    services::roll(&mut cluster.client()?, TASKS)?;
    for step in 0..PER_MINUTE {
        let due = Duration::from_millis(step * 60_000 / PER_MINUTE);
        sleep(due.saturating_sub(started.elapsed()));
        if let Err(error) = replace_one(cluster, minute * PER_MINUTE + step) {
            eprintln!("{error:#}{}", cluster.log());
            failed += 1;
        }
    }
    Ok(failed)
}

/// Takes an engine down until its containers are rescheduled.
fn lose_a_node(cluster: &mut Cluster, index: usize) -> Result<()> {
    cluster.fleet.set(index, Condition::Gone);
    sleep(Duration::from_secs(4));
    cluster.fleet.set(index, Condition::Well);
    cluster.true_losses += MANAGERS;
    cluster.until_all(State::Ready)
}

/// A new client runs a container, removes the oldest one, and disconnects mid-stream. Managers are used round-robin.
fn replace_one(cluster: &Cluster, number: u64) -> Result<()> {
    let mut client = Client::connect(&cluster.managers[number as usize % MANAGERS].unix())?;
    let id = make(&mut client, &format!("churn-{number}"), None)?;
    if let Some(oldest) = number.checked_sub(ALIVE) {
        remove(&mut client, &format!("churn-{oldest}"))?;
    }
    client.get("/containers/json?limit=5", 200)?;
    let streams = [format!("/containers/{id}/stats"), "/events".to_owned()];
    client.follow(&streams[number as usize % 2]).map(drop)
}

/// Shows the memory of each manager, and returns the sum.
fn show_memory(table: &mut Table, cluster: &Cluster, minute: u64) -> Result<f64> {
    let usages = cluster.usages()?;
    let each = [0, 1, 2].map(|index| usages[index].resident_bytes as f64 / MEGA);
    let [first, second, third] = each.map(|megabytes| format!("{megabytes:.1}"));
    table.row(&format!("minute {}", minute + 1), &first, &second, &third);
    Ok(each.iter().sum())
}

fn show_growth(table: &mut Table, totals: &mut [f64]) {
    let all = totals.len();
    let some = COMPARED.min(totals.len().div_ceil(2));
    let first = quantile(&mut totals[..some], 0.5);
    let last = quantile(&mut totals[all - some..], 0.5);
    table.part(
        "memory of all managers (MB)",
        ["at first", "at last", "ratio"],
    );
    let what = format!("{} minutes of churn", all - 1);
    table.at_most(
        &what,
        &format!("{first:.1}"),
        &format!("{last:.1}"),
        last / first,
        1.1,
    );
}
