//! A manager's clock that was wrong for a moment stops nothing.

use anyhow::Result;
use integration::clock::Clock;
use integration::cluster::Cluster;
use integration::flotilla::Flotilla;
use integration::lab::Lab;
use integration::wait;

use super::{CREATE, TIMEOUT, mentions, runs, update_is};

pub(super) fn jump(lab: &Lab) -> Result<()> {
    let clock = Clock::new()?;
    let mut manager = Flotilla::prepared(&lab.endpoints(), &[])?;
    manager.follow(clock.clone());
    manager.start_again()?;
    let mut cluster = Cluster::behind(manager, lab.hosts().len())?;
    cluster.ok("swarm init")?;
    cluster.ok(&format!("{CREATE} --name web busybox sleep 600"))?;
    runs(&cluster, "web", "1/1")?;
    for round in ["running", "started", "restarted"] {
        let restart = |cluster: &mut Cluster| {
            cluster.manager.stop()?;
            cluster.manager.start_again()?;
            cluster.wait_until_ready(lab.hosts().len())
        };
        clock.set(2 * 3600)?;
        match round {
            "running" => mentions("clock has jumped", || Ok(cluster.manager.log()))?,
            _ => {
                restart(&mut cluster)?;
                mentions("behind this manager's", || Ok(cluster.run("info")?.stderr))?;
            }
        }
        cluster.ok(&format!(
            "service update -d --no-resolve-image --label-add round={round} web"
        ))?;
        clock.set(0)?;
        if round == "restarted" {
            restart(&mut cluster)?;
        }
        let running = || cluster.ok("ps -q -f name=web");
        let killed = running()?;
        cluster.ok(&format!("kill {killed}"))?;
        wait::until_true("another task", TIMEOUT, || {
            running().map(|it| !it.is_empty() && it != killed)
        })?;
        cluster.ok("service update -d --no-resolve-image --force web")?;
        update_is(&cluster, "web", "completed")?;
    }
    Ok(())
}
