//! Measures `docker compose up -d` for a project that binds 10,000 files from the client.

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Result, ensure};
use integration::bench::{self, Table};
use integration::client::Docker;
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::connect::Connect;
use integration::lab::Lab;

const ROUNDS: usize = 7;
const FILES: usize = 10_000;
const FILE: &str = "services: {web: {image: busybox, command: sleep 600, stop_signal: SIGKILL, volumes: ['./site:/site:ro']}}";

fn main() -> ExitCode {
    bench::in_lab(3, measure)
}

fn measure(table: &mut Table, lab: &Lab) -> Result<()> {
    // The first host is the plain engine. It never reads the files, so it need not have them.
    let cluster = Cluster::of(&lab.endpoints()[1..], &[])?;
    let connect = Connect::start(cluster.docker(), &[])?;
    let remote = Docker::new(connect.socket())?.timeout(std::time::Duration::from_secs(300));
    let project = Project::new(&cluster, "files", FILE)?;
    for number in 0..FILES {
        project.write(
            &format!("site/{}/{number}", number % 100),
            &format!("{number:1024}"),
        )?;
    }
    let dir = project.dir().display().to_string();
    let up = |docker: &Docker| {
        let started = Instant::now();
        docker
            .run(&[
                "compose",
                "-p",
                "files",
                "--project-directory",
                &dir,
                "up",
                "-d",
            ])?
            .ok()?;
        Ok(started.elapsed().as_secs_f64())
    };
    let engine = lab.host(0).client();
    table.part(
        "10,000 files of 1 KiB",
        ["one engine", "cluster", "difference (s)"],
    );
    table.row(
        "first up",
        &bench::time(up(engine)?),
        &bench::time(up(&remote)?),
        "",
    );
    let before = (connect.log()?, project.containers()?);
    let times = bench::interleaved(
        ROUNDS,
        &mut [
            Box::new(|| up(engine)),
            Box::new(|| up(cluster.docker())),
            Box::new(|| up(&remote)),
        ],
    )?;
    for (what, time) in [
        ("unchanged, local manager", times[1]),
        ("unchanged, flotilla connect", times[2]),
    ] {
        table.at_most(
            what,
            &bench::time(times[0]),
            &bench::time(time),
            time - times[0],
            1.0,
        );
    }
    ensure!(
        before == (connect.log()?, project.containers()?),
        "an unchanged project was uploaded or recreated"
    );
    project.write("site/0/0", &"x".repeat(1024))?;
    table.row(
        "up after one file has changed",
        "",
        &bench::time(up(&remote)?),
        "",
    );
    let log = connect.log()?;
    let sent = log
        .rsplit('(')
        .next()
        .unwrap_or_default()
        .trim_end_matches(" sent)\n");
    table.row("uploaded for it", "", sent, "");
    ensure!(sent.starts_with("1.") && sent.ends_with("KiB"), "{log}");
    Ok(())
}
