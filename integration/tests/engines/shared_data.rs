//! Writable directories that several containers share.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::harness::{Suite, case};
use integration::lab::{Host, HostSpec, Lab, Spec};
use integration::wait;

const VOLUMES: &str = "/var/lib/docker/volumes";

pub(crate) fn suite() -> Suite {
    let cases = vec![
        case("a_pull_includes_nested_data", nested),
        case("binds_inside_and_above_data_see_it", live_data),
        case("an_adopted_container_gets_edits", adopted),
        case("lost_data_is_not_replaced_by_the_seed", lost_data),
        case("a_full_disk_leaves_a_directory_in_use_whole", |lab| {
            full_disk(lab.host(0))
        }),
        case("an_old_engine_leaves_a_directory_in_use_whole", |lab| {
            full_disk(lab.host(1))
        }),
    ];
    Suite::new("shared_data", Spec::hosts(1).and(HostSpec::old()), cases)
}

fn compose_file(binds: [&str; 2]) -> String {
    let [a, b] = binds.map(|bind| {
        format!("{{image: busybox, command: sleep 600, stop_signal: SIGKILL, volumes: ['{bind}']}}")
    });
    format!("services: {{a: {a}, b: {b}}}")
}

fn nested(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&[lab.host(0).tcp()], &[])?;
    let file = compose_file(["./data/in/sub:/sub", "./data:/data"]);
    let project = Project::new(&cluster, "nested", &file)?;
    for path in ["data/top", "data/in/sub/changed", "data/in/sub/removed"] {
        project.write(path, "client")?;
    }
    project.ok("up -d a")?;
    project.ok("up -d")?;
    project
        .ok("exec b sh -c 'cd /data/in/sub; printf container | tee changed >new; rm removed'")?;
    ensure!(project.flotilla("files ls -q")?.ok()?.lines().count() == 2);

    project.flotilla("files pull ./data ./copy")?.ok()?;
    let read = |path| fs::read_to_string(project.dir().join("copy").join(path)).unwrap_or_default();
    let found = ["top", "in/sub/changed", "in/sub/new", "in/sub/removed"].map(read);
    ensure!(
        found == ["client", "container", "container", ""],
        "{found:?}"
    );

    project.ok("down")?;
    for command in ["push --dry-run", "rm"] {
        let output = project.flotilla(&format!("files {command} ./data"))?;
        let warns = output.stderr.contains("data/in/sub is stored separately");
        ensure!(output.code == 0 && warns, "{output:?}");
    }
    project.flotilla("files rm ./data/in/sub")?.ok().map(drop)
}

fn live_data(lab: &Lab) -> Result<()> {
    const IDLE: &str = "image: busybox, command: sleep 600, stop_signal: SIGKILL";
    const READ: &str = "exec backup cat /app.db /all/data/app.db /all/new/file";
    const WRITE: &str = "exec db sh -c 'printf paid | tee /data/app.db >/new/file'";
    let cluster = Cluster::of(&[lab.host(0).tcp()], &[])?;
    let file = |name: &str, keys: &str| {
        format!(
            "name: {name}
services:
  backup: {{{IDLE}, volumes: ['./data/app.db:/app.db:ro', '.:/all:ro']}}
  db: {{{IDLE}, volumes: ['./data:/data', './new:/new'], {keys}}}"
        )
    };
    let project = Project::new(&cluster, "live", &file("live", ""))?;
    project.write("data/app.db", "seed")?;
    project.ok("up -d backup")?;
    project.ok("up -d")?;
    project.ok(WRITE)?;
    ensure!(project.ok(READ)? == "paidpaidpaid");
    project.is_up_to_date()?;
    project.ok("down")?;

    let second = Project::new(&cluster, "live", &file("live", ""))?;
    second.write("data/app.db", "seed")?;
    let dir = second.dir().display();
    cluster.assert_output(
        &format!("run --rm -v {dir}/data:/d busybox cat /d/app.db"),
        "paid",
    )?;
    second.flotilla("files pull ./data ./copy")?.ok()?;
    ensure!(fs::read_to_string(second.dir().join("copy/app.db"))? == "paid");
    second.flotilla("files rm --project live")?.ok()?;

    // The reader cannot know that the writer will come.
    let late = Project::new(&cluster, "late", &file("late", "profiles: [db]"))?;
    late.write("data/app.db", "seed")?;
    late.ok("up -d")?;
    let error = late.run("up -d db")?.error_text()?;
    ensure!(error.contains("late-backup-1 has a copy of"), "{error}");
    late.ok("--profile db up -d")?;
    late.ok(WRITE)?;
    ensure!(late.ok(READ)? == "paidpaidpaid");
    late.ok("--profile db down")?;
    late.flotilla("files rm --project late")?.ok()?;

    // A service cannot bind data, whichever comes first.
    let mount = format!("type=bind,src={}/data,dst=/d,ro", late.dir().display());
    cluster.ok("swarm init")?;
    cluster.ok(&format!(
        "service create -q --name reader --stop-signal KILL --mount {mount} busybox sleep 600"
    ))?;
    let error = late.run("up -d db")?.error_text()?;
    ensure!(error.contains("a service gets only a copy of"), "{error}");
    cluster.ok("service rm reader")?;
    late.ok("--profile db down")?;
    late.flotilla("files rm --project late")?.ok().map(drop)
}

/// The cluster has not created these containers as far as it knows, as after a restore of the managers.
fn adopted(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let cluster = Cluster::of(&[host.tcp()], &[])?;
    let file = compose_file(["./data:/files", "./conf:/files:ro"]);
    let project = Project::new(&cluster, "adopted", &file)?;
    let edit = |text| {
        project.write("data/file", text)?;
        project.write("conf/file", text)
    };
    edit("one")?;
    project.ok("up -d")?;
    let remove = format!("node rm --force {}", host.name());
    cluster.flotilla(&remove)?.ok()?;
    cluster
        .flotilla(&format!("node add {}", host.tcp()))?
        .ok()?;
    cluster.wait_until_ready(1)?;
    wait::until_true("the data to be found", Duration::from_secs(30), || {
        Ok(cluster
            .flotilla("volume ls")?
            .ok()?
            .lines()
            .all(|it| !it.contains("is lost")))
    })?;
    edit("second")?;
    project.ok("up -d")?;
    for service in ["a", "b"] {
        let found = project.ok(&format!("exec {service} cat /files/file"))?;
        ensure!(found == "second", "{service}: {found}");
    }
    project.is_up_to_date()?;
    project.ok("down")?;
    project.flotilla("files rm ./data")?.ok().map(drop)
}

/// Neither a reader nor a writer gets the client's files in place of data that is lost.
fn lost_data(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let file = compose_file(["./data:/data", "./app.db:/app.db"]);
    let project = Project::new(&cluster, "lost", &file)?;
    for path in ["data/row", "app.db"] {
        project.write(path, "seed")?;
    }
    project.ok("up -d")?;
    project.ok("exec b sh -c 'printf paid >/app.db'")?;
    wait::until_true("the written file", Duration::from_secs(60), || {
        Ok(project.flotilla("files ls -q")?.ok()?.lines().count() == 2)
    })?;
    let node = project.node()?;
    project.ok("down")?;
    cluster.flotilla(&format!("node rm --force {node}"))?.ok()?;

    let dir = project.dir().display();
    let read = format!("run --rm -v {dir}/data:/d:ro -v {dir}/app.db:/f:ro busybox cat /d/row /f");
    cluster.assert_error(
        &format!("run --rm -v {dir}:/all:ro busybox true"),
        "is lost",
    )?;
    for (service, path) in [("a", "./data"), ("b", "./app.db")] {
        cluster.assert_error(&read, "is lost")?;
        let error = project.run(&format!("up -d {service}"))?.error_text()?;
        ensure!(error.contains("is lost"), "{error}");
        project.flotilla(&format!("files rm {path}"))?.ok()?;
    }
    cluster.assert_output(&read, "seedseed")
}

/// Runs the case with the host's volumes on a small disk.
fn full_disk(host: &Host) -> Result<()> {
    host.shell(&format!("mount -t tmpfs -o size=64m tmpfs {VOLUMES}"))?;
    let outcome = update_on_full_disk(host);
    host.shell(&format!("umount -l {VOLUMES}"))?;
    outcome
}

fn update_on_full_disk(host: &Host) -> Result<()> {
    let cluster = Cluster::of(&[host.tcp()], &["--disk-check-interval", "off"])?;
    let project = Project::new(&cluster, "shared", &compose_file(["./d:/d"; 2]))?;
    let edit = |text: &str, bytes| {
        (0..8).try_for_each(|number| project.write(&format!("d/{number}"), &text.repeat(bytes)))
    };
    let expect = |text: &str, bytes: usize| {
        let seen = project.ok(&format!(
            "exec b sh -c 'echo $(cat /d/? | wc -c) $(cat /d/? | tr -dc {text} | wc -c)'"
        ))?;
        ensure!(seen == format!("{0} {0}", 8 * bytes), "{seen}");
        Ok(())
    };
    // Leaves room for some of the new files.
    let fill = || {
        host.shell(&format!("cd {VOLUMES}; head -c 500k /dev/zero >room; head -c 64M /dev/zero >filler || true; rm room"))
    };
    let free = || host.shell(&format!("rm {VOLUMES}/filler"));
    edit("a", 100_000)?;
    project.ok("up -d")?;

    edit("b", 200_000)?;
    let first = project.dir().join("d/0");
    chown(&first, Some(7), Some(8))?;
    fs::set_permissions(&first, fs::Permissions::from_mode(0o4711))?;
    project.ok("up --no-start a")?;
    fill()?;
    let error = project.run("up -d a")?.error_text()?;
    ensure!(error.contains("no space left"), "{error}");
    expect("a", 100_000)?;
    free()?;
    let output = project.run("up -d")?;
    ensure!(
        output.code == 0 && !output.stderr.contains("has written"),
        "{output:?}"
    );
    expect("b", 200_000)?;
    let attributes = project.ok("exec b stat -c %a:%u:%g:%h /d/0")?;
    ensure!(attributes == "4711:7:8:1", "{attributes}");

    // A push into a written directory is all or nothing too.
    project.ok("exec b touch /d/written")?;
    edit("c", 400_000)?;
    fill()?;
    let error = project.flotilla("files push ./d")?.error_text()?;
    ensure!(error.contains("no space left"), "{error}");
    expect("b", 200_000)?;
    free()?;
    project.flotilla("files push ./d")?.ok()?;
    expect("c", 400_000)?;
    project.ok("down")?;
    project.flotilla("files rm ./d")?.ok().map(drop)
}
