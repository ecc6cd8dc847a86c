//! Clients see a single network: per-host bridges and switches appear in no event, count or prune.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::lab::{Host, Lab};
use integration::wait;

use crate::overlay::cluster::{PROPAGATION_TIMEOUT, assert_no_leftovers, reaches, run};

pub(crate) fn one_network(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let counts = "info -f '{{.Containers}} {{.ContainersRunning}} {{.Images}}'";
    // A host may need a copy of busybox, which has another ID in containerd's store.
    for host in lab.hosts() {
        let created = cluster.ok(&format!(
            "create -e constraint:node=={} busybox",
            host.name()
        ))?;
        cluster.ok(&format!("rm {created}"))?;
    }
    let images = cluster.ok("info -f {{.Images}}")?;
    #[expect(
        clippy::disallowed_methods,
        reason = "real engines go by the real clock"
    )]
    let since = jiff::Timestamp::now();
    let id = cluster.ok("network create -d overlay ov")?;
    for index in 0..3 {
        run(lab, &cluster, index, &format!("c{index}"), "")?;
    }
    cluster.assert_output(counts, &format!("3 3 {images}"))?;
    let usage = cluster.ok("system df -v")?;
    ensure!(!usage.contains("switch"), "{usage}");
    let squatter = keep_switch_stopped(&cluster, lab.host(2))?;
    let ended = cluster.ok("create -e constraint:node==host3 busybox")?;
    let pruned = cluster.call("POST", "/containers/prune", b"")?.json()?;
    ensure!(
        pruned["ContainersDeleted"] == serde_json::json!([ended]),
        "{pruned}"
    );
    lab.host(2).docker(&["rm", "-f", &squatter])?;
    reaches(&cluster, "c0", "c2", "c2")?;
    cluster.assert_output(
        "system prune -af --filter label=com.flotilla.switch",
        "Total reclaimed space: 0B",
    )?;
    reaches(&cluster, "c1", "c2", "c2")?;
    cluster.ok("rm -f c0 c1 c2")?;
    assert_no_leftovers(lab)?;
    cluster.assert_output("network prune -f", "Deleted Networks:\nov")?;
    let events = format!(
        "events --since {since} --until 0s -f type=network -f network=ov --format '{{{{.Action}}}} {{{{.Actor.Attributes.type}}}} {{{{.Actor.ID}}}}'"
    );
    let story = [
        ("create", 1),
        ("connect", 4),
        ("disconnect", 4),
        ("destroy", 1),
    ];
    let story = story.map(|(action, count)| format!("{action} overlay {id}\n").repeat(count));
    cluster.wait_for_output(&events, story.concat().trim(), PROPAGATION_TIMEOUT)
}

/// Stops a host's switch, and gives its address to a container so that it cannot start. Returns that container.
fn keep_switch_stopped(cluster: &Cluster, host: &Host) -> Result<String> {
    let switch = || host.ps(&["-aq", "-f", integration::agents::SWITCH]);
    let first = switch()?;
    let address = host.docker(&[
        "inspect",
        "-f",
        "{{.NetworkSettings.Networks.ov.IPAddress}}",
        &first,
    ])?;
    let squatter = host.docker(&[
        "create",
        "--network",
        "ov",
        "--ip",
        &address,
        "busybox",
        "sleep",
        "600",
    ])?;
    cluster.manager.hang()?;
    host.docker(&["stop", &first])?;
    host.docker(&["start", &squatter])?;
    cluster.manager.resume()?;
    wait::until_true("a new switch", PROPAGATION_TIMEOUT, || {
        let now = switch()?;
        Ok(!now.is_empty() && now != first)
    })?;
    cluster.wait_until_ready(3)?;
    Ok(squatter)
}
