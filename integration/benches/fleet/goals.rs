//! The goals for large clusters, each measured once at the size that it is stated for.

use anyhow::{Context, Result, bail};
use integration::bench::{Table, time};

use crate::cluster::{Cluster, Size};
use crate::creates::{per_second, raw_rate};
use crate::{faults, list, numbers, services};

pub(crate) fn goals(table: &mut Table) -> Result<()> {
    let [small, large, wide] = list::<Size>("SIZES", "100x100,1000x100,5000x20")?[..] else {
        bail!("SIZES needs three values: a small, a large and a wide cluster");
    };
    let baseline = measure(table, small, 1, |table, cluster| {
        let raw = raw_rate(cluster, small.containers())?;
        let here = cluster.filled.rate;
        let what = "creates + starts (ratio)";
        table.at_least(what, &per_second(raw), &per_second(here), here / raw, 0.5);
        Ok(cluster.filled.cpu_seconds)
    })?;
    measure(table, large, 1, |table, cluster| {
        show_rate(table, cluster, 2000.0);
        numbers::memory(table, cluster)?;
        numbers::lookups(table, cluster)?;
        faults::storm(table, cluster)?;
        services::update(table, cluster)
    })?;
    measure(table, large, 3, |table, cluster| {
        show_rate(table, cluster, 1000.0);
        numbers::memory(table, cluster)?;
        faults::storm(table, cluster)
    })?;
    measure(table, wide, 1, |table, cluster| {
        let cpu = cluster.filled.cpu_seconds;
        let what = format!("CPU for each, over {} nodes (ratio)", small.engines);
        table.at_most(&what, "", &time(cpu), cpu / baseline, 1.5);
        Ok(())
    })
}

/// Runs `parts` on a new cluster.
fn measure<T>(
    table: &mut Table,
    size: Size,
    managers: usize,
    parts: impl FnOnce(&mut Table, &mut Cluster) -> Result<T>,
) -> Result<T> {
    let mut cluster = Cluster::start(size, managers)?;
    cluster.show_title(table);
    numbers::start(table, &mut cluster)?;
    let result = parts(table, &mut cluster).with_context(|| cluster.log())?;
    cluster.show_false_losses(table);
    Ok(result)
}

fn show_rate(table: &mut Table, cluster: &Cluster, goal: f64) {
    let cost = &cluster.filled;
    table.at_least("creates + starts a second", "", "", cost.rate, goal);
    table.at_most(
        "engine requests for each",
        "2",
        "",
        cost.engine_requests,
        6.0,
    );
}
