//! Copies of images between nodes: only missing layers are sent, whatever the kinds of image store.

use std::time::Duration;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Suite, case};
use integration::lab::{Host, HostSpec, Lab, Spec};
use integration::{images, wait};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const MIB: usize = 1 << 20;
const BASE_BYTES: usize = 24 * MIB;
/// The first of the two hosts with each store.
const CLASSIC: usize = 0;
const CONTAINERD: usize = 2;
const OLD: usize = 4;

pub(crate) fn suite() -> Suite {
    let containerd = HostSpec::default().containerd();
    let spec = Spec::hosts(2).and(containerd.clone()).and(containerd);
    let cases = vec![
        case("the_classic_store_sends_only_missing_layers", |lab| {
            only_missing(lab, CLASSIC, &[CLASSIC + 1, CONTAINERD, OLD])
        }),
        case("containerds_store_sends_only_missing_layers", |lab| {
            only_missing(lab, CONTAINERD, &[CONTAINERD + 1, CLASSIC, OLD])
        }),
        case("an_old_engine_sends_only_missing_layers", |lab| {
            only_missing(lab, OLD, &[CLASSIC])
        }),
        case(
            "an_image_is_complete_if_the_base_is_stored_differently",
            stored_differently,
        ),
        case("a_service_with_a_digest_runs_on_the_other_store", pinned),
        case(
            "an_update_reads_its_image_once_for_each_kind_of_store",
            update,
        ),
        case("compose_sends_an_image_ahead_to_all_replicas", compose),
    ];
    Suite::new("layers", spec.and(HostSpec::old()), cases)
}

fn extend(cluster: &Cluster, host: &Host, base: &str, name: &str, bytes: usize) -> Result<()> {
    images::extend(host, base, name, bytes)?;
    let id = host.docker(&["images", "-q", "--no-trunc", name])?;
    cluster.wait_for_output(&format!("images -q --no-trunc {name}"), &id, WAIT_TIMEOUT)
}

/// Runs an image on a host, and returns the bytes that the host has received.
fn run_on(cluster: &Cluster, host: &Host, image: &str, layers: usize) -> Result<usize> {
    let [before, _] = host.traffic()?;
    let node = format!("-e constraint:node=={}", host.name());
    let line = format!("run --rm {node} {image} sh -c 'ls /layer.* | wc -l'");
    cluster.assert_output(&line, &layers.to_string())?;
    Ok(usize::try_from(host.traffic()?[0] - before)?)
}

/// An incomplete image in containerd's store runs, but cannot be passed on.
fn expect_complete(host: &Host, image: &str) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    host.docker(&["save", "-o", &file.path().display().to_string(), image])?;
    let bytes = file.path().metadata()?.len();
    ensure!(
        bytes > BASE_BYTES as u64,
        "{} saves {bytes} bytes",
        host.name()
    );
    Ok(())
}

fn only_missing(lab: &Lab, source: usize, targets: &[usize]) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let source = lab.host(source);
    cluster.wait_until_measured()?;
    let targets = Vec::from_iter(targets.iter().map(|index| lab.host(*index)));
    let repository = source.name();
    let base = format!("{repository}:base");
    extend(&cluster, source, "busybox", &base, BASE_BYTES)?;
    for target in &targets {
        run_on(&cluster, target, &base, 1)?;
    }
    // The larger layer does not fit into the manager's memory.
    for bytes in [6 * MIB, MIB] {
        let name = format!("{repository}:{bytes}");
        extend(&cluster, source, &base, &name, bytes)?;
        for target in &targets {
            let received = run_on(&cluster, target, &name, 2)?;
            ensure!(
                received < bytes + MIB,
                "{} got {received} bytes for {name}",
                target.name()
            );
            expect_complete(target, &name)?;
        }
    }
    Ok(())
}

/// The target has the base's layers uncompressed, and the source has them compressed.
fn stored_differently(lab: &Lab) -> Result<()> {
    let [classic, source, target] = [CLASSIC, CONTAINERD, CONTAINERD + 1].map(|it| lab.host(it));
    images::extend(source, "busybox", "other:base", BASE_BYTES)?;
    let file = tempfile::NamedTempFile::new()?;
    for (from, to) in [(source, classic), (classic, target)] {
        from.docker(&[
            "save",
            "-o",
            &file.path().display().to_string(),
            "other:base",
        ])?;
        to.load_image(file.path())?;
    }
    let cluster = Cluster::over(lab)?;
    extend(&cluster, source, "other:base", "other:new", MIB)?;
    run_on(&cluster, target, "other:new", 2)?;
    expect_complete(target, "other:new")
}

/// In containerd's store a local image has a digest, which the CLI adds to the service's spec.
fn pinned(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let source = lab.host(CONTAINERD);
    let target = lab.host(CLASSIC);
    extend(&cluster, source, "busybox", "pinned:1", MIB)?;
    let digest = source.docker(&["images", "-q", "--no-trunc", "pinned:1"])?;
    cluster.ok("swarm init")?;
    let options = format!(
        "-q --name web --stop-signal KILL --constraint node.hostname=={}",
        target.name()
    );
    cluster.ok(&format!(
        "service create {options} pinned:1@{digest} sleep 600"
    ))?;
    cluster.ok("service scale web=2")?;
    let states = cluster.ok("service ps --format {{.DesiredState}} web")?;
    ensure!(states == "Running\nRunning", "{states}");
    cluster.ok("service rm web").map(drop)
}

fn until_all_have(hosts: &[Host], image: &str) -> Result<()> {
    hosts.iter().try_for_each(|host| {
        wait::until_true(&format!("{image} on {}", host.name()), WAIT_TIMEOUT, || {
            Ok(!host.docker(&["images", "-q", image])?.is_empty())
        })
    })
}

fn update(lab: &Lab) -> Result<()> {
    let hosts = &lab.hosts()[..OLD];
    let source = lab.host(CLASSIC);
    let cluster = Cluster::of(&lab.endpoints()[..OLD], &[])?;
    cluster.ok("swarm init")?;
    cluster.ok("service create -q --name web --mode global --update-delay 1h --stop-signal KILL busybox sleep 600")?;
    extend(&cluster, source, "busybox", "ahead:1", BASE_BYTES)?;
    let [_, before] = source.traffic()?;
    cluster.ok("service update -d --no-resolve-image --image ahead:1 web")?;
    until_all_have(hosts, "ahead:1")?;
    // One target has the classic store and two have containerd's, so a read for each would send three times the size.
    let sent = usize::try_from(source.traffic()?[1] - before)?;
    ensure!(sent < 3 * BASE_BYTES, "the source has sent {sent} bytes");
    cluster.ok("service rm web").map(drop)
}

fn compose(lab: &Lab) -> Result<()> {
    let hosts = &lab.hosts()[..2];
    let source = lab.host(CLASSIC);
    let cluster = Cluster::of(&lab.endpoints()[..2], &[])?;
    extend(&cluster, source, "busybox", "replica:1", MIB)?;
    let labels = "-l com.docker.compose.project=shop -l com.docker.compose.service=web";
    let mut id = String::new();
    for host in hosts {
        let node = format!("-e constraint:node=={}", host.name());
        id = cluster.ok(&format!("run -d {labels} {node} busybox sleep 600"))?;
    }
    let node = format!("-e constraint:node=={}", source.name());
    cluster.ok(&format!(
        "create {labels} -l com.docker.compose.replace={id} {node} replica:1"
    ))?;
    until_all_have(hosts, "replica:1")
}
