//! Clients see one network: the bridges and switches of its hosts are in no event, count or prune.

use anyhow::{Result, ensure};
use integration::lab::{Host, Lab};
use integration::pool::Pool;
use integration::wait;

use crate::cluster::{FOLLOWS, nothing_is_left, reaches, run};

pub(crate) fn one_network(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    let counts = "info -f '{{.Containers}} {{.ContainersRunning}} {{.Images}}'";
    // A host may need a copy of busybox, which has another id in containerd's store.
    for host in lab.hosts() {
        let made = pool.ok(&format!(
            "create -e constraint:node=={} busybox",
            host.name()
        ))?;
        pool.ok(&format!("rm {made}"))?;
    }
    let images = pool.ok("info -f {{.Images}}")?;
    #[expect(
        clippy::disallowed_methods,
        reason = "real engines go by the real clock"
    )]
    let since = jiff::Timestamp::now();
    let id = pool.ok("network create -d overlay ov")?;
    for index in 0..3 {
        run(lab, &pool, index, &format!("c{index}"), "")?;
    }
    pool.says(counts, &format!("3 3 {images}"))?;
    let usage = pool.ok("system df -v")?;
    ensure!(!usage.contains("switch"), "{usage}");
    let squatter = keep_switch_stopped(&pool, lab.host(2))?;
    let ended = pool.ok("create -e constraint:node==host3 busybox")?;
    let pruned = pool.ask("POST", "/containers/prune", b"")?.json()?;
    ensure!(
        pruned["ContainersDeleted"] == serde_json::json!([ended]),
        "{pruned}"
    );
    lab.host(2).docker(&["rm", "-f", &squatter])?;
    reaches(&pool, "c0", "c2", "c2")?;
    pool.says(
        "system prune -af --filter label=com.flotilla.switch",
        "Total reclaimed space: 0B",
    )?;
    reaches(&pool, "c1", "c2", "c2")?;
    pool.ok("rm -f c0 c1 c2")?;
    nothing_is_left(lab)?;
    pool.says("network prune -f", "Deleted Networks:\nov")?;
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
    pool.comes_to_say(&events, story.concat().trim(), FOLLOWS)
}

/// Stops a host's switch, and gives its address to a container so that it cannot start. Returns that container.
fn keep_switch_stopped(pool: &Pool, host: &Host) -> Result<String> {
    let switch = || host.docker(&["ps", "-aq", "-f", "label=com.flotilla.switch"]);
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
    pool.manager.hang()?;
    host.docker(&["stop", &first])?;
    host.docker(&["start", &squatter])?;
    pool.manager.resume()?;
    wait::until_true("a new switch", FOLLOWS, || {
        let now = switch()?;
        Ok(!now.is_empty() && now != first)
    })?;
    pool.wait_until_ready(3)?;
    Ok(squatter)
}
