//! Loss of a host with many kinds of containers: which are rescheduled, which are blocked, and what unblocks them.

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::lab::{Host, Lab};
use integration::wait;

use super::{
    HOSTNAME_SERVER, MOVE_TIMEOUT, answers, not_kept, only_on, runs_elsewhere, undrain_all,
};

const SLEEPS: &str = "busybox sleep 6000";

pub(super) fn moved(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let host = lab.host(0);
    only_on(lab, &cluster, host)?;
    let kinds = [
        ("classic", "-e reschedule:on-node-failure"),
        (
            "labelled",
            "-l com.flotilla.on-node-loss=move -v cache:/cache -v /srv:/srv",
        ),
        (
            "clock",
            "--restart always -v /etc/localtime:/etc/localtime:ro",
        ),
        ("borrower", "--restart always --volumes-from clock"),
    ];
    for (name, options) in kinds {
        cluster.ok(&format!("run -d --name {name} {options} {SLEEPS}"))?;
    }
    cluster.ok(&format!(
        "run -d --name draft --hostname web --restart always -p 80 {HOSTNAME_SERVER}"
    ))?;
    cluster.ok("rename draft web")?;
    cluster.ok("exec labelled touch /cache/old")?;
    let port = port_of(&cluster, "web")?;
    undrain_all(lab, &cluster)?;
    host.power_off()?;
    for name in kinds.map(|(name, _)| name).into_iter().chain(["web"]) {
        runs_elsewhere(&cluster, name, host)?;
    }
    ensure!(port_of(&cluster, "web")? == port, "it has another port");
    answers(port, "web")?;
    cluster.error_text("inspect draft")?;
    ensure!(cluster.node_of("borrower")? == cluster.node_of("clock")?);
    cluster.ok("exec borrower ls /etc/localtime")?;
    cluster.assert_output("exec labelled ls /cache", "")?;
    host.power_on()?;
    cluster.wait_until_ready(3)?;
    wait::until_true(
        "the old containers to be stopped and renamed",
        MOVE_TIMEOUT,
        || Ok(not_kept(host)?.is_empty()),
    )?;
    let old = host.dir().join("data/volumes/cache/_data/old");
    ensure!(old.exists(), "the old data is gone");
    Ok(())
}

fn port_of(cluster: &Cluster, container: &str) -> Result<u16> {
    let output = cluster.ok(&format!("port {container} 80"))?;
    Ok(output.rsplit(':').next().context("no port")?.parse()?)
}

pub(super) fn held(lab: &Lab) -> Result<()> {
    let (host, others) = lab.hosts().split_first().context("no host")?;
    own_image(host, "copied")?;
    own_image(host, "single")?;
    let saved = tempfile::tempdir()?;
    let saved = saved.path().join("single.tar").display().to_string();
    host.docker(&["save", "-o", &saved, "single"])?;
    let cluster = Cluster::over(lab)?;
    let run = |name: &str, rest: &str| {
        cluster.ok(&format!(
            "run -d --name {name} --restart always -e constraint:node==~{} {rest}",
            host.name()
        ))
    };
    run("copied", "copied sleep 6000")?;
    wait::until_true("a second copy of the image", MOVE_TIMEOUT, || {
        Ok(others
            .iter()
            .any(|other| other.docker(&["image", "inspect", "copied"]).is_ok()))
    })?;
    let memory: u64 = host.docker(&["info", "-f", "{{.MemTotal}}"])?.parse()?;
    let large = format!("--memory {} {SLEEPS}", memory / 3 * 2);
    run("large", &large)?;
    for name in ["blocker1", "blocker2"] {
        cluster.ok(&format!("run -d --name {name} {large}"))?;
    }
    run("bound", &format!("-v /srv:/srv {SLEEPS}"))?;
    run("anonymous", &format!("-v /data {SLEEPS}"))?;
    // Drained nodes get no copies of images.
    only_on(lab, &cluster, host)?;
    run("single", "single sleep 6000")?;
    host.power_off()?;
    undrain_all(lab, &cluster)?;
    runs_elsewhere(&cluster, "copied", host)?;
    waits(&cluster, "single", "its image single is on that node only")?;
    waits(&cluster, "large", "lack memory")?;
    cluster.ok("rm -f blocker1")?;
    runs_elsewhere(&cluster, "large", host)?;
    cluster.ok(&format!("load -i {saved}"))?;
    runs_elsewhere(&cluster, "single", host)?;
    waits(&cluster, "bound", "/srv")?;
    waits(&cluster, "anonymous", "volume")?;
    host.power_on()?;
    for name in ["bound", "anonymous"] {
        let line = format!("inspect -f '{{{{.State.Running}}}} {{{{.Node.Name}}}}' {name}");
        cluster.wait_for_output(&line, &format!("true {}", host.name()), MOVE_TIMEOUT)?;
    }
    Ok(())
}

/// Creates an image on this host only.
fn own_image(host: &Host, name: &str) -> Result<()> {
    host.docker(&["create", "--name", name, "busybox", name])?;
    host.docker(&["commit", name, name])?;
    host.docker(&["rm", name]).map(drop)
}

fn waits(cluster: &Cluster, container: &str, why: &str) -> Result<()> {
    wait::until_true(
        &format!("{container} to say why it waits"),
        MOVE_TIMEOUT,
        || {
            let status = cluster.ok(&format!(
                "ps -a --filter name={container} --format {{{{.Status}}}}"
            ))?;
            ensure!(
                status.starts_with("Host Down") && status.contains(why),
                "{status}"
            );
            Ok(true)
        },
    )
}
