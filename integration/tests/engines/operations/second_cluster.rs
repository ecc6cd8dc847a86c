//! A manager that is rebuilt from its old settings takes no host from the cluster that still runs.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::lab::Lab;

use super::mentions;

const REFUSAL: &str = "another Flotilla cluster manages it";

pub(super) fn refused(lab: &Lab) -> Result<()> {
    let mut first = Cluster::over(lab)?;
    let endpoints = lab.endpoints();
    // Only one host has a container. The others are idle.
    first.ok("run -d --stop-signal KILL -e constraint:node==host1 busybox sleep 600")?;
    first.wait_until_measured()?;
    let second = Cluster::begun(&endpoints, &[])?;
    let info = second.run("info")?;
    let info = info.stdout + &info.stderr;
    ensure!(
        info.contains("--join") && info.matches(REFUSAL).count() >= 3,
        "{info}"
    );
    let add = |index: usize| second.flotilla(&format!("node add {}", endpoints[index]));
    let refused = add(0)?.error_text()?;
    ensure!(refused.contains(REFUSAL), "{refused}");
    second.assert_output("ps -aq", "")?;
    mentions("has tried to add this node", || Ok(first.manager.log()))?;

    first.flotilla("node rm --force host2")?.ok()?;
    add(1)?.ok()?;
    first.manager.kill()?;
    add(0)?.ok()?;
    add(2)?.ok()?;
    second.wait_until_ready(3)?;
    lab.each(|host| {
        let volumes = host.docker(&["volume", "ls", "-q"])?;
        ensure!(!volumes.contains("claim"), "{} has {volumes}", host.name());
        Ok(())
    })
}
