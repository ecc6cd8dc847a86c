//! Compares `docker compose up` of ten containers on a cluster with a single engine. The cluster must be hardly
//! slower.

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Result, ensure};
use integration::bench::{self, Table};
use integration::client::Docker;
use integration::cluster::Cluster;
use integration::lab::Lab;

const ROUNDS: usize = 7;
const CONTAINERS: usize = 10;

fn main() -> ExitCode {
    bench::in_lab(3, measure)
}

fn measure(table: &mut Table, lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("compose.yaml");
    std::fs::write(&file, project())?;
    let file = file.display().to_string();
    let up = |docker: &Docker| {
        let compose = |words: &[&str]| {
            let line = [&["compose", "-p", "ten", "-f", &*file], words].concat();
            docker.run(&line)?.ok()
        };
        let started = Instant::now();
        compose(&["up", "-d"])?;
        let taken = started.elapsed().as_secs_f64();
        let running = compose(&["ps", "-q"])?;
        ensure!(running.lines().count() == CONTAINERS, "{running}");
        compose(&["down", "-v", "-t", "0"])?;
        Ok(taken)
    };
    let engine = || up(lab.host(0).client());
    let pooled = || up(cluster.docker());
    table.compare(
        "`docker compose up -d` of ten containers",
        ["one engine", "cluster of three"],
        ROUNDS,
        [Box::new(engine), Box::new(pooled)],
        1.2,
    )
}

/// Services that share a network and two volumes. The others depend on the first.
fn project() -> String {
    let mut file = String::from("volumes: { data: {}, cache: {} }\nservices:\n");
    for number in 0..CONTAINERS {
        file += &format!(
            "  s{number}:\n    image: busybox\n    command: sleep 600\n    stop_signal: SIGKILL\n    \
             volumes: [ 'data:/data', 'cache:/cache' ]\n"
        );
        if number > 0 {
            file += "    depends_on: [ s0 ]\n";
        }
    }
    file
}
