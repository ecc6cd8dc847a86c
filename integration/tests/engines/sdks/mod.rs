//! Unmodified programs that use Docker through an SDK. Each runs against three real engines behind one manager, and
//! against a fourth engine alone. It gets only the endpoint, and must succeed with both.
//!
//! docker-py, dockerode and testcontainers have the major version that the programs were written for. Flotilla itself
//! is built with bollard. The stock CLI and compose use the Go client, which the suite `cli` tests. To add a client,
//! write a program that exits with 0 on success, and add it to [`CLIENTS`].
//!
//! **Invariant**: no program knows which of the two it talks to.

mod bollard;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use integration::client::Docker;
use integration::cluster::Cluster;
use integration::harness::{Suite, case};
use integration::lab::{Host, HostSpec, Lab, Spec};
use integration::{install, wire};

/// Timeout for a program. It takes half a minute on an idle machine.
const TIMEOUT: Duration = Duration::from_secs(240);

/// A client's name in test names, and the function that runs its program against a CLI's endpoint.
type Client = (&'static str, fn(&Docker) -> Result<()>);

const CLIENTS: [Client; 9] = [
    ("docker_py", docker_py),
    ("docker_py_of_2021", docker_py_5),
    ("dockerode", dockerode),
    ("testcontainers_python", testcontainers_python),
    ("testcontainers_node", testcontainers_node),
    ("bollard", bollard::run),
    ("docker_py_in_swarm_mode", docker_py_services),
    ("dockerode_in_swarm_mode", dockerode_services),
    ("strict_type_checking", strict_clients),
];

pub(crate) fn suite() -> Suite {
    let cases = CLIENTS.into_iter().map(|(name, run)| {
        case(&format!("{name}_works_with_a_cluster_as_with_an_engine"), {
            move |lab| with_both(lab, run)
        })
    });
    // Like newer engines, those of the cluster do not speak old API versions.
    let engine = HostSpec::default();
    let newer = engine.clone().oldest_api("1.44");
    let hosts = vec![newer.clone(), newer.clone(), newer, engine];
    Suite::new(
        "sdks",
        Spec {
            hosts,
            ..Spec::default()
        },
        cases.collect(),
    )
}

/// Runs a program against the last host of the lab, and at the same time against a cluster of the others.
fn with_both(lab: &Lab, run: fn(&Docker) -> Result<()>) -> Result<()> {
    let (engine, pooled) = lab.hosts().split_last().context("a lab without hosts")?;
    let endpoints: Vec<String> = pooled.iter().map(Host::endpoint).collect();
    let old = wire::call(&endpoints[0], "GET", "/v1.43/info", b"")?;
    ensure!(
        old.status == 400,
        "the cluster's engines speak old versions"
    );
    let cluster = Cluster::of(&endpoints, &[])?;
    let (alone, together) = thread::scope(|scope| {
        let alone = scope.spawn(|| run(engine.client()));
        let together = run(cluster.docker());
        (alone.join(), together)
    });
    alone
        .unwrap_or_else(|_| Err(anyhow!("it panicked")))
        .context("with an engine")?;
    together.context("with a cluster")
}

fn docker_py(docker: &Docker) -> Result<()> {
    python(docker, &install::docker_py()?, "docker_py.py")
}

fn docker_py_5(docker: &Docker) -> Result<()> {
    python(docker, &install::docker_py_5()?, "docker_py_5.py")
}

fn testcontainers_python(docker: &Docker) -> Result<()> {
    python(
        docker,
        &install::testcontainers_python()?,
        "testcontainers_python.py",
    )
}

fn dockerode(docker: &Docker) -> Result<()> {
    node(docker, &install::dockerode()?, "dockerode.mjs")
}

fn testcontainers_node(docker: &Docker) -> Result<()> {
    node(
        docker,
        &install::testcontainers_node()?,
        "testcontainers_node.mjs",
    )
}

fn docker_py_services(docker: &Docker) -> Result<()> {
    python(docker, &install::docker_py()?, "docker_py_services.py")
}

fn dockerode_services(docker: &Docker) -> Result<()> {
    node(docker, &install::dockerode()?, "dockerode_services.mjs")
}

fn strict_clients(docker: &Docker) -> Result<()> {
    let mut python = Command::new(install::strict_python()?);
    python.arg("-B").arg(program("strict_clients.py"));
    finish(docker, python.arg(install::openapi_document()?))
}

fn python(docker: &Docker, python: &Path, name: &str) -> Result<()> {
    // `-B` prevents Python from writing files next to the programs.
    finish(docker, Command::new(python).arg("-B").arg(program(name)))
}

fn node(docker: &Docker, dir: &Path, name: &str) -> Result<()> {
    let mut node = Command::new("node");
    finish(docker, node.arg(program(name)).current_dir(dir))
}

fn program(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/engines/sdks")
        .join(name)
}

/// Runs a program to completion, with the settings of a user of this endpoint.
fn finish(docker: &Docker, program: &mut Command) -> Result<()> {
    docker.point(program)?;
    let docker = docker.clone().timeout(TIMEOUT);
    docker.finish(program, b"")?.ok().map(drop)
}
