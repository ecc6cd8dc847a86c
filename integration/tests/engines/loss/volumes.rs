//! Moving volumes to other hosts together with the containers that mount them.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::wait;
use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::{MOVE_TIMEOUT, SETTLE_TIMEOUT, host_of};

/// Creates files typical of a database: several owners and modes, links, holes, long names, a socket, an empty
/// directory.
const FILL: &str = "cd /data; chmod 700 .; chown 70:70 .; mkdir -p base/1 empty; chown 70:70 base; chmod 750 base; \
                    dd if=/dev/urandom of=base/1/table bs=1M count=40 2>/dev/null; chmod 600 base/1/table; \
                    chown 70:70 base/1/table; ln base/1/table base/1/hard; ln -s base/1/table soft; ln -s /nowhere broken; \
                    dd if=/dev/zero of=hole bs=1 count=1 seek=50M 2>/dev/null; mkfifo pipe; chmod 4755 hole; \
                    echo x > \"a name with spaces, and quite long: $(seq -s- 60)\"; touch -d @1000000000 old";
/// Prints names, modes, owners, types, times and link counts, then the contents.
const DESCRIBE_FILES: &str = "cd /data; find . | sort | while read -r f; do stat -c '%n %a %u %g %F %Y %h' \"$f\"; done; \
                    find . -type f | sort | while read -r f; do md5sum \"$f\"; done; readlink soft; readlink broken";

/// The extended attribute that engines put into archives.
const CAPABILITY: &str = "security.capability";
/// Its value for `cap_net_bind_service=ep`.
const MAY_BIND: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

fn shell(cluster: &Cluster, container: &str, script: &str) -> Result<String> {
    let mut command = cluster.docker().command()?;
    let done = command
        .args(["exec", container, "sh", "-c", script])
        .output()?;
    ensure!(
        done.status.success(),
        "{}",
        String::from_utf8_lossy(&done.stderr)
    );
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

/// Returns the name of another host of the lab.
fn other(lab: &Lab, than: &str) -> String {
    let mut names = lab.hosts().iter().map(|host| host.name().to_owned());
    names.find(|name| name != than).unwrap_or_default()
}

pub(super) fn moved(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    cluster.ok("network create back")?;
    cluster.ok("volume create --label tier=one data")?;
    cluster
        .ok("run -d --name db --restart always --network back -v data:/data busybox sleep 6000")?;
    cluster.ok("run -d --name web --network back -v log:/log busybox sleep 6000")?;
    shell(&cluster, "db", FILL)?;
    let before = shell(&cluster, "db", DESCRIBE_FILES)?;
    let from = cluster.node_of("db")?;
    let to = other(lab, &from);
    let file = |node| {
        anyhow::Ok(
            lab.host_named(node)?
                .dir()
                .join("data/volumes/data/_data/old"),
        )
    };
    setxattr(file(&from)?, CAPABILITY, &MAY_BIND, XattrFlags::empty())?;
    // Engines leave this one out of archives.
    setxattr(file(&from)?, "user.tier", b"one", XattrFlags::empty())?;
    let planned = cluster
        .flotilla(&format!("volume move data {to} --dry-run"))?
        .ok()?;
    ensure!(
        planned.contains("data, log would move")
            && planned.contains("db")
            && planned.contains("web"),
        "{planned}"
    );
    let moved = cluster.flotilla(&format!("volume move data {to}"))?.ok()?;
    ensure!(moved.contains("moved: data, log is on"), "{moved}");
    wait::until_true("the move to be logged", SETTLE_TIMEOUT, || {
        Ok(cluster.manager.log().contains("volumes were moved"))
    })?;
    for name in ["db", "web"] {
        ensure!(cluster.node_of(name)? == to, "{name} is elsewhere");
    }
    let after = shell(&cluster, "db", DESCRIBE_FILES)?;
    ensure!(before == after, "before:\n{before}\nafter:\n{after}");
    let mut capability = [0_u8; MAY_BIND.len()];
    getxattr(file(&to)?, CAPABILITY, &mut capability)?;
    ensure!(capability == MAY_BIND, "{capability:?}");
    let mut tier = [0_u8; 3];
    getxattr(file(&to)?, "user.tier", &mut tier)?;
    ensure!(tier == *b"one", "{tier:?}");
    cluster.assert_output("volume inspect -f {{.Labels.tier}} data", "one")?;
    cluster.assert_output("ps -a --format {{.Names}} --filter name=db", "db")?;
    let helpers =
        |host: &integration::lab::Host| host.ps(&["-aq", "--filter", "label=com.flotilla.helper"]);
    wait::until_true("all helpers to be gone", SETTLE_TIMEOUT, || {
        let left = lab
            .hosts()
            .iter()
            .map(helpers)
            .collect::<Result<Vec<_>>>()?;
        Ok(left.iter().all(String::is_empty))
    })?;
    shell(&cluster, "db", "echo mine >/note")?;
    // The manager is killed during the next move and resumes it after a restart.
    let third = lab.hosts().iter().map(|host| host.name());
    let third = third.filter(|name| *name != from && *name != to);
    let third = third.last().unwrap_or_default().to_owned();
    cluster
        .flotilla(&format!("volume move data {third} --detach"))?
        .ok()?;
    wait::until_true("db to stop", SETTLE_TIMEOUT, || {
        let line = "inspect -f {{.State.Running}} db";
        Ok(cluster.run(line)?.stdout.trim() != "true")
    })?;
    cluster.manager.kill()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(3)?;
    wait::until_true("db to run on the third host", MOVE_TIMEOUT, || {
        let line = "inspect -f '{{.State.Running}} {{.Node.Name}}' db";
        Ok(cluster.run(line)?.stdout.trim() == format!("true {third}"))
    })?;
    let after = shell(&cluster, "db", DESCRIBE_FILES)?;
    ensure!(before == after, "before:\n{before}\nafter:\n{after}");
    // This original has a file outside the volume.
    wait::until_true("the original's file", SETTLE_TIMEOUT, || {
        Ok(cluster
            .run("cp db.superseded:/note -")?
            .stdout
            .contains("mine"))
    })
}

pub(super) fn drained(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name db --restart always -v data:/data busybox sleep 6000")?;
    shell(&cluster, "db", "echo kept > /data/it")?;
    let from = host_of(lab, &cluster, "db")?.name().to_owned();
    let planned = cluster.flotilla(&format!("node drain {from} --dry-run --with-volumes"))?;
    let planned = planned.ok()?;
    ensure!(planned.contains(", with volume data"), "{planned}");
    cluster
        .flotilla(&format!("node drain {from} --with-volumes --wait"))?
        .ok()?;
    ensure!(cluster.node_of("db")? != from, "it is still there");
    ensure!(shell(&cluster, "db", "cat /data/it")?.trim() == "kept");
    cluster.flotilla(&format!("node undrain {from}"))?.ok()?;
    Ok(())
}

/// Each long command draws a status line on a terminal, and erases it at the end.
pub(super) fn progress(lab: &Lab) -> Result<()> {
    const ERASE_LINE: &str = "\x1b[2K";
    let cluster = Cluster::over(lab)?;
    cluster.ok(
        "run -d --name db --restart always --stop-signal KILL -v data:/data busybox sleep 6000",
    )?;
    let to = other(lab, &cluster.node_of("db")?);
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup");
    for (line, title) in [
        (format!("volume move data {to}"), "Moving volume ["),
        (
            format!("node drain {to} --with-volumes --wait"),
            "Draining ",
        ),
        (format!("backup {}", backup.display()), "Backing up ["),
    ] {
        let terminal = cluster.flotilla_on_terminal(&line)?;
        let screen = terminal.finish(MOVE_TIMEOUT)?.ok()?;
        let rest = screen.rsplit_once(title).map(|(_, rest)| rest);
        let is_erased = rest.is_some_and(|rest| rest.contains(ERASE_LINE));
        ensure!(is_erased, "`{line}` showed {screen:?}");
    }
    // A rebalance waits while the nodes are new. Its message must not share a line with the status.
    let rebalance = cluster.flotilla_on_terminal("rebalance")?;
    rebalance.expect(&format!("{ERASE_LINE}waiting: "), MOVE_TIMEOUT)?;
    rebalance.expect("moves started: 0", MOVE_TIMEOUT)
}
