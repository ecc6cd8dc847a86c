//! Volumes of a cluster: each is created on the node of its first container, and later containers find it there.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::compose::Project;
use integration::harness::{Case, case, number};
use integration::lab::{Host, Lab};
use integration::pool::Pool;
use integration::wait;

use crate::{WAIT_TIMEOUT, contains};

/// Number of managers that are killed while containers with volumes are created; `VOLUME_KILLS` overrides it.
const VOLUME_KILLS: u64 = 3;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("a_volume_goes_where_its_first_container_goes", late_bound),
        case("a_volume_is_created_with_its_options", as_asked),
        case("an_invalid_volume_gets_the_engine_error", engine_messages),
        case("a_volume_may_name_its_node", named_node),
        case("volumes_with_the_same_name_are_distinguished", twins),
        case(
            "shared_and_per_node_volumes_do_not_pin_containers",
            on_every_node,
        ),
        case("unused_volumes_are_pruned", pruned),
        case("a_failed_create_leaves_no_empty_volume", failed_create),
        case("a_volume_on_a_lost_node_is_not_duplicated", lost_node),
        case(
            "a_volume_is_removed_when_its_node_is_back",
            removed_while_down,
        ),
        case("an_inherited_volume_counts_as_in_use", lent),
        case("a_volume_removed_out_of_band_is_forgotten", out_of_band),
        case("a_killed_manager_remembers_its_volumes", manager_killed),
        case(
            "interrupted_creates_leave_no_duplicates",
            killed_during_creates,
        ),
        case("compose_keeps_the_data_of_a_project", compose),
        case("compose_projects_keep_their_volumes_apart", two_projects),
    ]
}

/// Returns the nodes whose engines have a volume of this name.
fn holders(lab: &Lab, name: &str) -> Result<Vec<String>> {
    let mut holders = Vec::new();
    for host in lab.hosts() {
        if host
            .docker(&["volume", "ls", "-q"])?
            .lines()
            .any(|volume| volume == name)
        {
            holders.push(host.name().to_owned());
        }
    }
    Ok(holders)
}

/// Returns the only node whose engine has the volume. Fails if there is not exactly one.
fn holder(lab: &Lab, name: &str) -> Result<String> {
    let mut found = holders(lab, name)?;
    ensure!(found.len() == 1, "{name} is on {found:?}");
    Ok(found.remove(0))
}

fn nowhere(lab: &Lab, name: &str) -> Result<()> {
    let found = holders(lab, name)?;
    ensure!(found.is_empty(), "{name} is on {found:?}");
    Ok(())
}

const MOUNTPOINT: &str = "volume inspect -f {{.Mountpoint}}";

fn late_bound(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    pool.assert_output("volume create data", "data")?;
    pool.assert_output("volume create data", "data")?;
    pool.assert_output("volume ls -q", "data")?;
    pool.assert_output(&format!("{MOUNTPOINT} data"), "")?;
    pool.assert_output("volume ls -q --filter dangling=true", "data")?;
    pool.assert_output("volume ls -q --filter dangling=false", "")?;
    pool.assert_output("volume ls -q --filter node=host1", "")?;
    nowhere(lab, "data")?;
    let volumes = "system df --format '{{.Type}} {{.TotalCount}} {{.Active}} {{.Size}}'";
    contains(&pool.ok(volumes)?, "Local Volumes 1 0 0B")?;
    contains(
        &pool.ok("system df -v --format '{{json .Volumes}}'")?,
        r#""Name":"data""#,
    )?;
    pool.assert_output("run --rm -v data:/d busybox sh -c 'echo kept >/d/it'", "")?;
    contains(&pool.ok(volumes)?, "Local Volumes 1 0 5B")?;
    let node = holder(lab, "data")?;
    contains(&pool.ok(&format!("{MOUNTPOINT} data"))?, "/data/_data")?;
    pool.assert_output(&format!("volume ls -q --filter node={node}"), "data")?;
    // Without a container, the volume still determines the node.
    for round in 0..3 {
        pool.assert_output("run --rm -v data:/d busybox cat /d/it", "kept")?;
        let by_mount = format!(
            "run --rm --name=m{round} --mount type=volume,src=data,dst=/d busybox cat /d/it"
        );
        pool.assert_output(&by_mount, "kept")?;
    }
    let error_text = pool.error_text(&format!(
        "run --rm -v data:/d -e constraint:node!={node} busybox true"
    ))?;
    contains(
        &error_text,
        &format!("excluded by volume data, which is on {node}"),
    )?;
    pool.ok("create --name=user -v data:/d busybox true")?;
    pool.assert_error("volume rm data", "remove data: volume is in use - [")?;
    pool.ok("rm user")?;
    pool.assert_output("volume rm data", "data")?;
    nowhere(lab, "data")?;
    pool.assert_output("volume ls -q", "")?;
    pool.assert_error("volume rm data", "get data: no such volume")?;
    pool.assert_output("volume rm -f data", "data")?;
    // A volume that was created by naming it in `docker run` behaves the same.
    pool.assert_output("run --rm -v named:/d busybox sh -c 'echo kept >/d/it'", "")?;
    pool.assert_output("run --rm -v named:/d busybox cat /d/it", "kept")?;
    holder(lab, "named")?;
    // A volume that was never mounted leaves nothing either.
    pool.ok("volume create never")?;
    pool.assert_output("volume rm never named", "never\nnamed")?;
    pool.assert_output("volume ls -q", "")
}

/// An engine creates the volumes first, and keeps them when it then fails to mount one over a file.
fn failed_create(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    pool.ok("volume create host1/existing")?;
    pool.error_text("create -v existing:/d -v pinned:/bin/sh busybox true")?;
    pool.error_text("create -v stray:/bin/sh busybox true")?;
    wait::until_true("the new volumes to be removed", WAIT_TIMEOUT, || {
        let events = lab.hosts()[0].docker(&[
            "events",
            "--since=5m",
            "--until=0s",
            "--filter=volume=pinned",
            "--format={{.Action}}",
        ])?;
        let left = [holders(lab, "pinned")?, holders(lab, "stray")?].concat();
        Ok(events.contains("destroy") && left.is_empty())
    })?;
    pool.assert_output("volume ls -q", "existing")?;
    ensure!(holder(lab, "existing")? == "host1");
    Ok(())
}

fn as_asked(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    pool.ok("volume create --label a=b -o type=tmpfs -o device=tmpfs -o o=size=1m data")?;
    let shown = "volume inspect -f '{{.Driver}} {{json .Labels}} {{json .Options}}' data";
    let before = pool.ok(shown)?;
    pool.assert_output(
        "volume ls -q --filter label=a=b --filter driver=local",
        "data",
    )?;
    pool.assert_output("volume ls -q --filter label=a=c", "")?;
    // A client sees the same before and after an engine has created it.
    pool.ok("run -d --name=it -v data:/d busybox sleep 600")?;
    pool.assert_output(shown, &before)?;
    let node = lab.host_named(&holder(lab, "data")?)?;
    let created = node.docker(&[
        "volume",
        "inspect",
        "-f",
        "{{json .Labels}} {{json .Options}}",
        "data",
    ])?;
    ensure!(
        before == format!("local {created}"),
        "{before} was made as {created}"
    );
    contains(&pool.ok("exec it df -k /d")?, "1024")?;
    // As with an engine, a second create returns the existing volume, whatever options it has.
    pool.assert_output("volume create --label x=y data", "data")?;
    pool.assert_output("volume create -o type=nfs data", "data")?;
    pool.assert_output("volume create -o nosuch=x data", "data")?;
    pool.assert_output(shown, &before)?;
    // An anonymous volume.
    let name = pool.ok("volume create")?;
    ensure!(name.len() == 64, "{name}");
    let made_up = lab.host(0).docker(&["volume", "create"])?;
    for field in ["{{json .Labels}}", "{{json .Options}}"] {
        let reference = lab
            .host(0)
            .docker(&["volume", "inspect", "-f", field, &made_up])?;
        pool.assert_output(&format!("volume inspect -f '{field}' {name}"), &reference)?;
    }
    Ok(())
}

fn engine_messages(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    let reference = lab.host(0).tcp();
    for body in [
        r#"{"Name":"!"}"#,
        r#"{"Name":"h/x"}"#,
        r#"{"Name":"ab","DriverOpts":{"nosuch":"x"}}"#,
        r#"{"Name":"ab","DriverOpts":{"type":"tmpfs"}}"#,
        r#"{"Name":"ab","DriverOpts":{"device":"tmpfs"}}"#,
        r#"{"Name":"ab","DriverOpts":{"size":"tmpfs"}}"#,
        r#"{"Name":5}"#,
        "[]",
        "{",
    ] {
        let actual = pool.call("POST", "/volumes/create", body.as_bytes())?;
        let engine =
            integration::wire::call(&reference, "POST", "/volumes/create", body.as_bytes())?;
        ensure!(
            (actual.status, actual.message()?) == (engine.status, engine.message()?),
            "{body}: {actual:?}; an engine: {engine:?}"
        );
    }
    let refused = pool.call(
        "POST",
        "/volumes/create",
        br#"{"Name":"ab","Driver":"nosuch"}"#,
    )?;
    ensure!(refused.status == 404, "{refused:?}");
    contains(
        &refused.message()?,
        "create ab: error looking up volume plugin nosuch: plugin \"nosuch\" not found",
    )?;
    let refused = pool.call(
        "POST",
        "/volumes/create",
        br#"{"Name":"ab","ClusterVolumeSpec":{}}"#,
    )?;
    ensure!(refused.status == 501, "{refused:?}");
    let kind = br#"{"Name":"ab","Labels":{"com.flotilla.volume":"everywhere"}}"#;
    let refused = pool.call("POST", "/volumes/create", kind)?;
    ensure!(refused.status == 400, "{refused:?}");
    contains(&refused.message()?, "\"shared\"")?;
    // Errors that only the host can detect appear when the volume is created, and the container is then refused.
    pool.ok("volume create -o size=10m ab")?;
    pool.assert_error("create --name=it -v ab:/d busybox true", "quota")?;
    pool.assert_output("ps -aq", "")?;
    pool.assert_output("volume rm ab", "ab")
}

fn named_node(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    pool.assert_output("volume create host2/data", "data")?;
    ensure!(holder(lab, "data")? == "host2");
    pool.assert_output("volume ls -q", "data")?;
    contains(
        &pool.ok(&format!("{MOUNTPOINT} host2/data"))?,
        "/data/_data",
    )?;
    pool.assert_error("volume create host1/data", "on node host2")?;
    for name in ["a1", "a2"] {
        pool.ok(&format!(
            "run -d --name={name} -v data:/d busybox sleep 600"
        ))?;
        ensure!(pool.node_of(name)? == "host2");
    }
    pool.ok("rm -f a1 a2")?;
    pool.assert_output("volume rm host2/data", "host2/data")?;
    pool.assert_output("volume ls -q", "")?;
    nowhere(lab, "data")
}

fn twins(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    pool.assert_output("run --rm -v data:/d busybox sh -c 'echo ours >/d/it'", "")?;
    let node = holder(lab, "data")?;
    let other = lab
        .hosts()
        .iter()
        .find(|host| host.name() != node)
        .context("another host")?;
    other.docker(&["volume", "create", "data"])?;
    let twin = format!("{}/data", other.name());
    let mut both = ["data".to_owned(), twin.clone()];
    both.sort();
    pool.wait_for_output("volume ls -q", &both.join("\n"), WAIT_TIMEOUT)?;
    // The volume that the cluster's containers use is chosen.
    pool.assert_output("run --rm -v data:/d busybox cat /d/it", "ours")?;
    pool.ok(&format!("volume rm {twin}"))?;
    pool.assert_output("volume ls -q", "data")?;
    ensure!(holder(lab, "data")? == node);
    // Two unused volumes with the same name are ambiguous.
    for host in [lab.host(0), lab.host(1)] {
        host.docker(&["volume", "create", "old"])?;
    }
    pool.wait_for_output(
        "volume ls -q --filter name=old",
        "host1/old\nhost2/old",
        WAIT_TIMEOUT,
    )?;
    pool.assert_error("volume inspect old", "use host1/old or host2/old")?;
    pool.assert_error("volume create old", "use host1/old or host2/old")?;
    pool.assert_error("volume rm old", "use host1/old or host2/old")?;
    pool.assert_error("volume rm -f old", "use host1/old or host2/old")?;
    ensure!(holders(lab, "old")? == ["host1", "host2"]);
    pool.assert_error("run --rm -v old:/d busybox true", "each has different data")?;
    pool.ok("volume rm host1/old")?;
    // The first use through the cluster decides which volume the name refers to.
    pool.ok("run -d --name=it -v old:/d busybox sleep 600")?;
    ensure!(pool.node_of("it")? == "host2");
    // A volume with one instance per node includes only instances that the cluster created, not other volumes with
    // that name.
    other.docker(&["volume", "create", "own"])?;
    pool.wait_for_output("volume ls -q --filter name=own", "own", WAIT_TIMEOUT)?;
    let on = format!("-e constraint:node=={node}");
    pool.ok(&format!(
        "run --rm {on} --mount type=volume,src=own,dst=/o,volume-label=com.flotilla.volume=per-node busybox true"
    ))?;
    ensure!(holders(lab, "own")?.len() == 2);
    pool.assert_output("volume rm -f own", "own")?;
    ensure!(holder(lab, "own")? == other.name());
    Ok(())
}

fn on_every_node(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    pool.ok("volume create --label com.flotilla.volume=shared all")?;
    pool.ok("volume create --label com.flotilla.volume=per-node own")?;
    pool.assert_output("volume ls -q", "all\nown")?;
    for name in ["a1", "a2", "a3"] {
        pool.ok(&format!(
            "run -d --name={name} -v all:/a -v own:/o busybox sleep 600"
        ))?;
    }
    ensure!(holders(lab, "all")?.len() == 3 && holders(lab, "own")?.len() == 3);
    pool.assert_output("volume ls -q", "all\nhost1/own\nhost2/own\nhost3/own")?;
    for host in lab.hosts() {
        let format = "{{index .Labels \"com.flotilla.volume\"}}";
        let label = host.docker(&["volume", "inspect", "-f", format, "all"])?;
        ensure!(label == "shared", "{label}");
    }
    // The plain name works for every client.
    pool.assert_output("volume inspect -f {{.Name}} all own", "all\nown")?;
    pool.assert_output("volume ls -q --filter dangling=true", "")?;
    let node = pool.node_of("a1")?;
    pool.ok("rm -f a1")?;
    pool.assert_output(&format!("volume rm {node}/own"), &format!("{node}/own"))?;
    ensure!(holders(lab, "own")?.len() == 2);
    pool.assert_error("volume rm own", "volume is in use")?;
    pool.assert_error("volume rm all", "volume is in use")?;
    pool.ok("rm -f a2 a3")?;
    pool.assert_output("volume rm own all", "own\nall")?;
    pool.assert_output("volume ls -q", "")?;
    nowhere(lab, "own")?;
    nowhere(lab, "all")
}

fn pruned(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    let anonymous = pool.ok("volume create")?;
    pool.ok("volume create --label a=b unbound")?;
    pool.ok("run --rm -v bound:/d busybox true")?;
    pool.ok("create --name=user -v used:/d -v /anonymous busybox true")?;
    pool.ok("create --name=gone -v /anonymous busybox true")?;
    pool.ok("rm gone")?;
    // Only anonymous volumes are removed.
    let output = pool.ok("volume prune -f")?;
    contains(&output, &anonymous)?;
    ensure!(
        output.lines().filter(|line| line.len() == 64).count() == 2,
        "{output}"
    );
    let names = "volume ls --format {{.Name}} --filter name=bound --filter name=used";
    pool.assert_output(names, "bound\nunbound\nused")?;
    let output = pool.ok("volume prune -f -a --filter label=a=b")?;
    contains(&output, "unbound")?;
    pool.assert_output(names, "bound\nused")?;
    let output =
        pool.ok("volume prune -f -a --filter node=host1 --filter node=host2 --filter node=host3")?;
    contains(&output, "bound")?;
    pool.assert_output(names, "used")?;
    nowhere(lab, "bound")?;
    // The name is free, so the volume can be created on another node.
    pool.ok("volume create bound")?;
    pool.assert_output(&format!("{MOUNTPOINT} bound"), "")?;
    pool.ok("rm -v user")?;
    pool.assert_output("volume ls -q", "bound\nused")?;
    // As an engine does, a prune keeps volumes that are more than a local directory, on every node.
    for name in ["disk", "mounted-disk"] {
        pool.ok(&format!(
            "volume create -o type=tmpfs -o device=tmpfs {name}"
        ))?;
    }
    pool.ok("run --rm -v mounted-disk:/d busybox true")?;
    pool.ok("volume prune -f -a")?;
    pool.assert_output("volume ls -q", "disk\nmounted-disk")?;
    nowhere(lab, "used")
}

/// Creates a volume with data. Returns its host.
fn with_data<'l>(lab: &'l Lab, pool: &Pool) -> Result<&'l Host> {
    pool.ok("volume create data")?;
    pool.assert_output("run --rm -v data:/d busybox sh -c 'echo kept >/d/it'", "")?;
    lab.host_named(&holder(lab, "data")?)
}

/// Waits until the manager reports that the host's node is lost.
fn notices(pool: &Pool, host: &Host) -> Result<()> {
    wait::until_true("the loss to be noticed", WAIT_TIMEOUT, || {
        let warnings = pool.ok("info -f '{{json .Warnings}}'")?;
        Ok(warnings.contains(host.name()))
    })
}

fn lost_node(lab: &Lab) -> Result<()> {
    let mut pool = Pool::over(lab)?;
    let host = with_data(lab, &pool)?;
    host.cut()?;
    notices(&pool, host)?;
    let refused = |pool: &Pool| {
        let error_text = pool.error_text("run --rm -v data:/d busybox true")?;
        contains(&error_text, &format!("{} is down", host.name()))?;
        contains(
            &error_text,
            &format!("excluded by volume data, which is on {}", host.name()),
        )?;
        pool.assert_output("volume ls -q", "data")?;
        let error_text = pool.error_text("volume inspect data")?;
        contains(
            &error_text,
            &format!("node {} is not reachable", host.name()),
        )?;
        let error_text = pool.error_text("volume create data")?;
        contains(
            &error_text,
            &format!("node {} is not reachable", host.name()),
        )?;
        pool.assert_error(
            "volume rm data",
            &format!("node {} is not reachable", host.name()),
        )
    };
    refused(&pool)?;
    // A manager that has never seen the node up knows it too.
    pool.manager.kill()?;
    pool.manager.start_again()?;
    pool.wait_until_ready(2)?;
    refused(&pool)?;
    host.heal()?;
    pool.wait_until_ready(3)?;
    pool.assert_output("run --rm -v data:/d busybox cat /d/it", "kept")?;
    ensure!(holder(lab, "data")? == host.name());
    Ok(())
}

fn removed_while_down(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    let host = with_data(lab, &pool)?;
    host.kill_engine()?;
    // Remove a volume before the loss is detected, and one afterwards.
    pool.assert_output("volume rm -f data", "data")?;
    notices(&pool, host)?;
    pool.assert_output("volume rm -f data", "data")?;
    pool.assert_output("volume ls -q", "")?;
    pool.assert_error("volume inspect data", "no such volume")?;
    // The name is free, and the next volume with it is a new one.
    pool.assert_output(
        "run --rm -v data:/d busybox sh -c 'cat /d/it || echo new'",
        "new",
    )?;
    host.start_engine()?;
    host.wait_until_responsive()?;
    pool.wait_until_ready(3)?;
    wait::until_true("the removal", WAIT_TIMEOUT, || {
        Ok(host.docker(&["volume", "ls", "-q"])?.is_empty())
    })?;
    pool.assert_output("volume ls -q", "data")?;
    ensure!(holder(lab, "data")? != host.name());
    Ok(())
}

fn lent(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    let owner = pool.ok("run -d --name=owner -v data:/d busybox sleep 600")?;
    let guest = pool.ok("run -d --name=guest --volumes-from owner busybox sleep 600")?;
    let host = lab.host_named(&pool.node_of("guest")?)?;
    for force in ["", "-f "] {
        pool.assert_error(
            &format!("volume rm {force}data"),
            &format!("remove data: volume is in use - [{owner}, {guest}]"),
        )?;
    }
    pool.ok("rm -f owner")?;
    let in_use = format!("remove data: volume is in use - [{guest}]");
    pool.assert_error("volume rm data", &in_use)?;
    host.cut()?;
    notices(&pool, host)?;
    pool.assert_error("volume rm -f data", &in_use)?;
    host.heal()?;
    pool.wait_until_ready(3)?;
    pool.ok("rm -f guest")?;
    pool.assert_output("volume rm data", "data")
}

fn out_of_band(lab: &Lab) -> Result<()> {
    let mut pool = Pool::over(lab)?;
    let host = with_data(lab, &pool)?;
    host.docker(&["volume", "rm", "data"])?;
    pool.wait_for_output("volume ls -q", "", WAIT_TIMEOUT)?;
    pool.assert_error("volume inspect data", "no such volume")?;
    // The same while no manager runs.
    let host = with_data(lab, &pool)?;
    pool.manager.kill()?;
    host.docker(&["volume", "rm", "data"])?;
    pool.manager.start_again()?;
    pool.wait_until_ready(3)?;
    pool.wait_for_output("volume ls -q", "", WAIT_TIMEOUT)?;
    // A mounted volume is not forgotten, even if its engine no longer reports it.
    pool.ok("run -d --name=it -v data:/d busybox sleep 600")?;
    let node = pool.node_of("it")?;
    pool.manager.kill()?;
    pool.manager.start_again()?;
    pool.wait_until_ready(3)?;
    pool.ok("rm -f it")?;
    pool.assert_output("volume ls -q", "data")?;
    ensure!(holder(lab, "data")? == node);
    Ok(())
}

fn manager_killed(lab: &Lab) -> Result<()> {
    let mut pool = Pool::over(lab)?;
    pool.ok("volume create --label a=b data")?;
    let shown = "volume inspect -f '{{.CreatedAt}} {{json .Labels}} {{.Mountpoint}}' data";
    let before = pool.ok(shown)?;
    pool.manager.kill()?;
    pool.manager.start_again()?;
    pool.wait_until_ready(3)?;
    pool.assert_output(shown, &before)?;
    // The engine had created the volume when the manager was killed, but not the container.
    pool.manager.kill()?;
    lab.host(1)
        .docker(&["volume", "create", "--label", "a=b", "data"])?;
    pool.manager.start_again()?;
    pool.wait_until_ready(3)?;
    pool.assert_output("volume ls -q", "data")?;
    pool.ok("run -d --name=it -v data:/d busybox sleep 600")?;
    ensure!(pool.node_of("it")? == "host2");
    pool.ok("rm -f it")?;
    pool.manager.kill()?;
    pool.manager.start_again()?;
    pool.wait_until_ready(3)?;
    pool.ok("run -d --name=it -v data:/d busybox sleep 600")?;
    ensure!(pool.node_of("it")? == "host2");
    Ok(())
}

fn killed_during_creates(lab: &Lab) -> Result<()> {
    let mut pool = Pool::over(lab)?;
    for round in 0..number("VOLUME_KILLS", VOLUME_KILLS)? {
        let names: Vec<_> = (0..4).map(|number| format!("v{round}-{number}")).collect();
        for name in &names[..2] {
            pool.ok(&format!("volume create --label a=b {name}"))?;
        }
        std::thread::scope(|scope| -> Result<()> {
            for name in &names {
                let docker = pool.docker().clone();
                let mount = format!("{name}:/d");
                scope.spawn(move || {
                    docker.run(&["run", "-d", "-v", &mount, "busybox", "sleep", "600"])
                });
            }
            std::thread::sleep(Duration::from_millis(35 * round % 150));
            pool.manager.kill()
        })?;
        pool.manager.start_again()?;
        pool.wait_until_ready(3)?;
        for name in &names {
            pool.ok(&format!(
                "run --rm -v {name}:/d busybox sh -c 'echo kept >/d/it'"
            ))?;
            pool.assert_output(&format!("run --rm -v {name}:/d busybox cat /d/it"), "kept")?;
            holder(lab, name)?;
        }
        let left = pool.ok("ps -aq")?.replace('\n', " ");
        if !left.is_empty() {
            pool.ok(&format!("rm -f {left}"))?;
        }
        pool.ok(&format!("volume rm {}", names.join(" ")))?;
        pool.assert_output("volume ls -q", "")?;
        for name in &names {
            nowhere(lab, name)?;
        }
    }
    Ok(())
}

const PROJECT: &str = r#"
services:
  db:
    image: busybox
    command: sh -c 'date +%s%N >>/data/starts; touch /ready; sleep 600'
    stop_signal: SIGKILL
    network_mode: bridge
    volumes: [ "data:/data" ]
    healthcheck: { test: test -e /ready, interval: 300ms, retries: 60 }
  web:
    image: busybox
    command: sleep 600
    stop_signal: SIGKILL
    network_mode: bridge
    depends_on: { db: { condition: service_healthy } }
    volumes: [ "data:/data:ro", "cache:/cache" ]
volumes:
  data:
  cache: { labels: { kind: cache } }
"#;

fn compose(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    let project = Project::new(&pool, "it", PROJECT)?;
    let ok = |line: &str| project.ok(line);
    ok("up -d")?;
    pool.assert_output("volume ls -q", "it_cache\nit_data")?;
    let node = holder(lab, "it_data")?;
    ensure!(
        holder(lab, "it_cache")? == node,
        "web has its volumes on two nodes"
    );
    ensure!(pool.node_of("it-db-1")? == node && pool.node_of("it-web-1")? == node);
    let starts = ok("exec -T web cat /data/starts")?;
    project.is_up_to_date()?;
    // The containers are removed, but the data is kept and found again.
    ok("down -t 0")?;
    pool.assert_output("ps -aq", "")?;
    pool.assert_output("volume ls -q", "it_cache\nit_data")?;
    ok("up -d")?;
    ensure!(holder(lab, "it_data")? == node && pool.node_of("it-web-1")? == node);
    let more = ok("exec -T web cat /data/starts")?;
    ensure!(
        more.starts_with(&starts) && more.lines().count() == 2,
        "{starts} became {more}"
    );
    ok("up -d --force-recreate")?;
    ensure!(ok("exec -T web cat /data/starts")?.lines().count() == 3);
    ok("down -v -t 0")?;
    pool.assert_output("volume ls -q", "")?;
    nowhere(lab, "it_data")?;
    nowhere(lab, "it_cache")
}

fn two_projects(lab: &Lab) -> Result<()> {
    let pool = Pool::over(lab)?;
    let ok = |name: &str, line: &str| Project::new(&pool, name, PROJECT)?.ok(line);
    for project in ["one", "two", "three"] {
        ok(project, "up -d")?;
    }
    let nodes: Result<std::collections::BTreeSet<_>> = ["one", "two", "three"]
        .iter()
        .map(|project| holder(lab, &format!("{project}_data")))
        .collect();
    ensure!(nodes?.len() == 3, "the projects are not spread");
    ok("one", "down -v -t 0")?;
    pool.assert_output(
        "volume ls -q",
        "three_cache\nthree_data\ntwo_cache\ntwo_data",
    )?;
    ok("two", "exec -T web test -s /data/starts")?;
    ok("two", "down -v -t 0")?;
    ok("three", "down -v -t 0")?;
    pool.assert_output("volume ls -q", "")?;
    for host in lab.hosts() {
        let left = host.docker(&["volume", "ls", "-q"])?;
        ensure!(left.is_empty(), "{} has {left}", host.name());
    }
    Ok(())
}
