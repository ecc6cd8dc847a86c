//! Deploys three replicas with Compose under steady load. A fifth of the releases are broken, and a tenth of the clients are
//! killed. No request may fail, and each deploy must leave one whole version. `DEPLOYS` sets their number.
//!
//! Before that, it times the updates of projects with several services, beside the same on one engine. The argument `times` ends it
//! there.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use integration::bench::{self, Table, Usage};
use integration::client::Docker;
use integration::cluster::Cluster;
use integration::deploys::{Shop, TIMEOUT, under_load};
use integration::lab::{Host, Lab};

const REPLICAS: usize = 3;
const ROUNDS: usize = 11;
/// The most seconds that the cluster may add to an `up` that changes nothing.
const MAX_OVERHEAD: f64 = 0.3;

fn main() -> ExitCode {
    bench::in_lab(4, measure)
}

fn measure(table: &mut Table, lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints()[..3], &[])?;
    for services in [1, 8, 50] {
        update(table, &cluster, lab.host(3), services)?;
    }
    if !bench::is_selected("load") {
        return Ok(());
    }
    let shop = Shop::new(
        cluster.docker(),
        REPLICAS,
        "networks: {default: {driver: overlay}}",
    )?;
    shop.deploy("v0")?;
    unchanged(table, &shop, lab.host(3))?;
    let deploys = std::env::var("DEPLOYS").map_or(Ok(100), |count| count.parse())?;
    let hosts = Vec::from_iter(lab.hosts()[..3].iter().map(Host::address));
    let mut seconds = Vec::new();
    let served = under_load(&hosts, || {
        (1..=deploys).try_for_each(|number| {
            seconds.extend(deploy(&shop, number)?.map(|took| took.as_secs_f64()));
            Ok(())
        })
    })?;
    ensure!(
        served
            .versions
            .iter()
            .all(|version| version.starts_with('v')),
        "{:?} have served",
        served.versions
    );
    served
        .failures
        .iter()
        .take(10)
        .for_each(|failure| eprintln!("{failure}"));
    table.part(
        &format!("{deploys} deploys under load"),
        ["requests", "", "result"],
    );
    table.at_most(
        "failed requests",
        &served.requests.to_string(),
        "",
        served.failures.len() as f64,
        0.0,
    );
    table.row(
        "median time of a good deploy",
        "",
        "",
        &bench::time(bench::quantile(&mut seconds, 0.5)),
    );
    Ok(())
}

/// Returns how long `up` took, if the release was good and the client was not killed.
fn deploy(shop: &Shop, number: u32) -> Result<Option<Duration>> {
    match number % 10 {
        3 => shop.deploy_broken(&format!("crash{number}"))?,
        7 => shop.deploy_broken(&format!("sick{number}"))?,
        5 => {
            // Most requests are sent early, so the kills are closer together there.
            let delay =
                Duration::from_millis(150).mul_f64(1.45_f64.powf((number / 10 % 10).into()));
            shop.kill_up(&format!("v{number}"), || {
                std::thread::sleep(delay);
                Ok(())
            })?;
            // This waits for a create that is still in progress.
            shop.run("", "ps")?.ok()?;
            shop.settled_version()?
        }
        _ => return Ok(Some(shop.deploy(&format!("v{number}"))?.took)),
    };
    Ok(None)
}

fn unchanged(table: &mut Table, shop: &Shop, single: &Host) -> Result<()> {
    let alone = Shop::new(single.client(), REPLICAS, "services: {}")?;
    alone.deploy("v0")?;
    let up = |shop: &Shop| {
        let output = shop.run("v0", "up -d")?;
        ensure!(
            output.code == 0 && !output.stderr.contains("Recreate"),
            "{output:?}"
        );
        Ok(output.took.as_secs_f64())
    };
    let medians = bench::interleaved(
        ROUNDS,
        &mut [Box::new(|| up(&alone)), Box::new(|| up(shop))],
    )?;
    table.part(
        "an unchanged `up -d`",
        ["one engine", "cluster", "difference"],
    );
    table.at_most(
        "seconds",
        &bench::time(medians[0]),
        &bench::time(medians[1]),
        medians[1] - medians[0],
        MAX_OVERHEAD,
    );
    alone.run("v0", "down")?.ok().map(drop)
}

/// Times one update of services that are ready at once, and whose health is checked every 10 seconds.
fn update(table: &mut Table, cluster: &Cluster, single: &Host, services: usize) -> Result<()> {
    let replicas = if services > 8 { 1 } else { 2 };
    let service = |number| {
        format!(
            "s{number}: {{image: busybox, command: sleep 3600, stop_signal: SIGKILL, scale: {replicas}, environment: [VERSION], \
             healthcheck: {{test: 'true', interval: 10s}}, labels: {{com.flotilla.update: start-first}}}}"
        )
    };
    let all = Vec::from_iter((0..services).map(service)).join(", ");
    let manager = cluster.manager.pid().context("the manager does not run")?;
    // Returns the seconds of the first `up`, those of the second, and the manager's CPU seconds until its old containers are gone.
    let measure = |docker: &Docker| {
        let shop = Shop::new(docker, replicas, "services: {}")?;
        shop.write("compose.yaml", &format!("services: {{{all}}}"))?;
        let up = |version| {
            let output = shop.run(version, "up -d --wait")?;
            ensure!(output.code == 0, "{output:?}");
            Ok(output.took.as_secs_f64())
        };
        let first = up("v1")?;
        let before = Usage::of(manager)?.cpu_seconds;
        let second = up("v2")?;
        cluster.wait_for_output("ps -aq -f name=.old-", "", TIMEOUT)?;
        let cpu = Usage::of(manager)?.cpu_seconds - before;
        shop.run("v2", "down")?.ok().map(|_| (first, second, cpu))
    };
    let (_, alone, _) = measure(single.client())?;
    let (first, clustered, cpu) = measure(cluster.docker())?;
    let title = format!("`up -d --wait` of a new release, {services} × {replicas} containers");
    table.part(&title, ["baseline", "cluster", "ratio"]);
    let (what, baseline, bound) = match services > 8 {
        true => ("against the first `up`", first, 1.2),
        false => ("against one engine", alone, 0.5),
    };
    let [one, other] = [baseline, clustered].map(bench::time);
    table.at_most(what, &one, &other, clustered / baseline, bound);
    table.row("CPU of the manager", "", &bench::time(cpu), "");
    Ok(())
}
