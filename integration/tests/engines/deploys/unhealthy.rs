//! The label `com.flotilla.on-unhealthy`.

use anyhow::Result;
use integration::cluster::Cluster;
use integration::deploys::TIMEOUT;
use integration::lab::Lab;

pub(super) fn restart(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let check =
        "--health-cmd 'test ! -e /stuck' --health-interval 1s --health-retries 2 --stop-timeout 0";
    let program = "busybox sh -c 'rm -f /stuck; echo started; exec sleep 600'";
    for (name, label) in [
        ("plain", ""),
        ("web", "-l com.flotilla.on-unhealthy=restart"),
    ] {
        cluster.ok(&format!("run -d --name {name} {check} {label} {program}"))?;
        cluster.wait_for_output(&format!("logs {name}"), "started", TIMEOUT)?;
        cluster.ok(&format!("exec {name} touch /stuck"))?;
    }
    cluster.wait_for_output("logs web", "started\nstarted", TIMEOUT)?;
    cluster.wait_for_output(
        "inspect -f {{.State.Health.Status}} plain web",
        "unhealthy\nhealthy",
        TIMEOUT,
    )?;
    cluster.assert_output("logs plain", "started")
}
