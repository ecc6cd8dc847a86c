//! The cluster says why something has ended, waits or has no effect.

use anyhow::{Result, ensure};
use integration::lab::Lab;

use super::{CREATE, mentions, runs, swarm};

pub(super) fn tasks(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    for rest in [
        "huge --reserve-memory 900g busybox sleep 600",
        "sick --health-interval 1s --health-retries 1 --health-cmd 'echo schema is too old; exit 1' busybox sleep 600",
        "greedy --limit-memory 8m busybox dd if=/dev/zero of=/dev/null bs=64M",
        "idle --replicas 0 busybox sleep 600",
        "fine --replicas 2 busybox sleep 600",
    ] {
        cluster.ok(&format!("{CREATE} --name {rest}"))?;
    }
    let errors = |service| {
        cluster.ok(&format!(
            "service ps --no-trunc --format {{{{.Error}}}} {service}"
        ))
    };
    mentions("unhealthy container: schema is too old", || errors("sick"))?;
    mentions("non-zero exit (137): out of memory", || errors("greedy"))?;
    let explain = |name: &str| cluster.flotilla(&format!("explain {name}"));
    mentions("Its state is pending: no node fits", || {
        explain("huge")?.ok()
    })?;
    mentions("schema is too old", || explain("sick.1")?.ok())?;
    runs(&cluster, "fine", "2/2")?;
    let id = cluster.ok("service ps -q -f name=fine.2 fine")?;
    mentions("Its state is running", || explain(&id)?.ok())?;
    mentions("service idle has no tasks", || {
        explain("idle")?.error_text()
    })
}

pub(super) fn volume_options(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let deploy = |size: &str| {
        let file = format!(
            "services: {{app: {{image: busybox, command: sleep 600, stop_signal: KILL, volumes: ['data:/data']}}}}\n\
             volumes: {{data: {{driver_opts: {{type: tmpfs, device: tmpfs, o: size={size}}}}}}}"
        );
        let output = cluster.run_with(
            "stack deploy -d --resolve-image never -c - shop",
            file.as_bytes(),
        )?;
        let warns = output
            .stderr
            .contains("volume shop_data exists with other driver options (o)");
        output.ok().map(|_| warns)
    };
    ensure!(!deploy("1m")?, "a new volume gets a warning");
    runs(&cluster, "shop_app", "1/1")?;
    ensure!(!deploy("1m")?, "unchanged options get a warning");
    ensure!(deploy("2m")?, "changed options get no warning");
    Ok(())
}
