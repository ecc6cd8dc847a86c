//! Bind mounts of the nodes' paths, and explicit `missing-bind` settings.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::harness::{Case, case};
use integration::lab::{Host, Lab};

use crate::cli::contains;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("a_bind_source_missing_on_all_nodes_is_rejected", refused),
        case("an_existing_bind_source_is_mounted", works),
        case("a_bind_selects_a_node_with_its_source", led),
        case("missing_bind_sources_are_created_on_request", made),
        case("a_single_engine_creates_missing_bind_sources", of_one),
        case(
            "compose_bind_errors_explain_where_paths_resolve",
            by_compose,
        ),
    ]
}

const NOWHERE: &str = "/srv/nowhere/at/all";

fn exists(host: &Host, path: &str) -> Result<bool> {
    Ok(host.command("test")?.args(["-e", path]).status()?.success())
}

fn refused(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--missing-bind=refuse"])?;
    for bind in [
        format!("-v {NOWHERE}:/x"),
        format!("-v {NOWHERE}:/x:ro -v /etc/hosts:/y"),
        format!("--mount type=bind,src={NOWHERE},dst=/x"),
    ] {
        let output = cluster.error_text(&format!("run --name=it {bind} busybox true"))?;
        contains(
            &output,
            &format!("bind source path does not exist: {NOWHERE} (looked for on node host"),
        )?;
        contains(&output, "not on the machine of the client")?;
    }
    cluster.assert_output("ps -aq", "")?;
    for host in lab.hosts() {
        ensure!(
            !exists(host, NOWHERE)?,
            "{} made an empty folder",
            host.name()
        );
    }
    // The name is free.
    cluster.assert_output("run --rm --name=it busybox echo hi", "hi")
}

fn works(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.assert_output(
        "run --rm -v /etc/hostname:/it:ro -v /var/run/docker.sock:/s busybox sh -c 'test -S /s && wc -l </it'",
        "1",
    )?;
    cluster.ok(
        "create --name=it -v /etc/hosts:/h:ro --mount type=bind,src=/etc,dst=/e busybox true",
    )?;
    let it = cluster.inspect("it")?;
    let host = &it["HostConfig"];
    ensure!(
        host["Binds"] == serde_json::json!(["/etc/hosts:/h:ro"]),
        "what was sent was changed: {host}"
    );
    cluster.assert_error(
        "create -v /etc/hosts:relative busybox true",
        "mount path must be absolute",
    )
}

fn led(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let path = "/srv/only-there";
    let host = lab.host(2);
    ensure!(
        host.command("mkdir")?.arg(path).status()?.success(),
        "no folder"
    );
    for number in 0..3 {
        let name = format!("it-{number}");
        cluster.ok(&format!("create --name={name} -v {path}:/x busybox true"))?;
        let node = cluster.node_of(&name)?;
        ensure!(node == host.name(), "{name} is on {node}");
    }
    ensure!(
        host.command("rmdir")?.arg(path).status()?.success(),
        "it stays"
    );
    Ok(())
}

fn made(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--missing-bind=create"])?;
    let path = "/srv/made/here";
    cluster.assert_output(&format!("run --name=it -v {path}:/x busybox ls /x"), "")?;
    let node = cluster.node_of("it")?;
    let host = lab.hosts().iter().find(|host| host.name() == node);
    let host = host.expect("a host of the lab");
    ensure!(exists(host, path)?, "{node} made nothing");
    // The manager does not check this path on the engine.
    cluster.assert_error(
        &format!("run --mount type=bind,src={NOWHERE},dst=/x busybox true"),
        "bind source path does not exist",
    )?;
    ensure!(
        host.command("rm")?
            .args(["-r", "/srv/made"])
            .status()?
            .success(),
        "it stays"
    );
    Ok(())
}

fn of_one(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints()[..1], &[])?;
    cluster.assert_output("run --rm -v /srv/made:/x busybox ls /x", "")?;
    let host = lab.host(0);
    ensure!(
        host.command("rmdir")?.arg("/srv/made").status()?.success(),
        "it made nothing"
    );
    Ok(())
}

const PROJECT: &str = r#"
services:
  it:
    image: busybox
    command: ls /x
    volumes: [ "./source:/x" ]
"#;

fn by_compose(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--missing-bind=refuse"])?;
    let project = Project::new(&cluster, "bound", PROJECT)?;
    project.write("source", "of this machine")?;
    let mut command = project.command()?;
    command.args(["up", "-d"]);
    let output = project.finish(&mut command)?.error_text()?;
    contains(&output, "bind source path does not exist: ")?;
    contains(&output, "not on the machine of the client")?;
    contains(&output, "develop.watch")?;
    let mut command = project.command()?;
    command.arg("down");
    project.finish(&mut command)?.ok().map(drop)
}
