//! Measures `docker compose up -d` for projects that bind files from the client: 10,000 read-only files (part `tree`), and 33
//! writable directories (`binds`).

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use integration::bench::{self, Table, time};
use integration::client::Docker;
use integration::cluster::Cluster;
use integration::compose::Project;
use integration::connect::Connect;
use integration::lab::Lab;

const ROUNDS: usize = 7;
const TIMEOUT: Duration = Duration::from_secs(300);
const FILES: usize = 10_000;
const FILE: &str = "services: {web: {image: busybox, command: sleep 600, stop_signal: SIGKILL, volumes: ['./site:/site:ro']}}";

fn main() -> ExitCode {
    bench::in_lab(3, |table, lab| {
        if bench::is_selected("tree") {
            tree(table, lab)?;
            lab.recover()?;
        }
        if bench::is_selected("binds") {
            binds(table, lab)?;
        }
        Ok(())
    })
}

/// Returns the seconds that a Compose command takes.
fn compose(docker: &Docker, project: &Project<'_>, name: &str, command: &str) -> Result<f64> {
    let dir = project.dir().display().to_string();
    let arguments = ["compose", "-p", name, "--project-directory", &dir].into_iter();
    let started = Instant::now();
    docker
        .run(&Vec::from_iter(arguments.chain(command.split(' '))))?
        .ok()?;
    Ok(started.elapsed().as_secs_f64())
}

/// Four services share a directory of 3,500 files, and each binds eight small ones inside it.
fn binds(table: &mut Table, lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints()[1..], &[])?;
    cluster.wait_until_measured()?;
    let connect = Connect::start(cluster.docker(), &[])?;
    let engine = lab.host(0).client();
    let remote = Docker::new(connect.socket())?.timeout(TIMEOUT);
    let mut times: [Vec<f64>; 4] = Default::default();
    for round in 0..3 {
        let name = format!("binds{round}");
        let project = writable_project(&cluster, &name)?;
        let only_tree = writable_project(&cluster, "alone")?;
        let file = "services: {a: {image: busybox, volumes: ['./tree:/tree']}}";
        only_tree.write("compose.yaml", file)?;
        only_tree.write("tree/round", &name)?;
        let transfer = compose(&remote, &only_tree, &format!("alone{round}"), "create")?;
        let up_and_down = |docker| {
            let took = compose(docker, &project, &name, "up -d")?;
            compose(docker, &project, &name, "down").map(|_| took)
        };
        let all = [
            transfer,
            up_and_down(engine)?,
            up_and_down(&remote)?,
            up_and_down(&remote)?,
        ];
        times
            .iter_mut()
            .zip(all)
            .for_each(|(times, time)| times.push(time));
    }
    let [transfer, plain, first, again] = times.map(|mut it| bench::quantile(&mut it, 0.5));
    table.part(
        "33 writable binds, x one engine",
        ["one engine", "cluster", "ratio"],
    );
    table.row(
        "the transfer of the large directory alone",
        "",
        &time(transfer),
        "",
    );
    table.headline(
        "first up, without the transfer",
        [&time(plain), &time(first)],
        (first - transfer) / plain,
        1.5,
    )?;
    table.headline(
        "up after down, unchanged",
        [&time(plain), &time(again)],
        again / plain,
        1.5,
    )
}

/// Returns a project whose content no earlier upload has.
fn writable_project<'a>(cluster: &'a Cluster, name: &'a str) -> Result<Project<'a>> {
    let project = Project::new(cluster, name, "")?;
    let mut file = "services:\n".to_owned();
    for number in 0..3500 {
        project.write(&format!("tree/{number}"), &format!("{name}{number:9990}"))?;
    }
    for service in ["a", "b", "c", "d"] {
        let mut volumes = vec!["./tree:/tree".to_owned()];
        for directory in (1..=8).map(|number| format!("{service}{number}")) {
            project.write(&format!("{directory}/file"), &format!("{name} {directory}"))?;
            volumes.push(format!("./{directory}:/tree/{directory}"));
        }
        file += &format!(
            "  {service}: {{image: busybox, command: sleep 600, stop_signal: SIGKILL, volumes: {volumes:?}}}\n"
        );
    }
    project.write("compose.yaml", &file)?;
    Ok(project)
}

fn tree(table: &mut Table, lab: &Lab) -> Result<()> {
    // The first host is the plain engine. It never reads the files, so it need not have them.
    let cluster = Cluster::of(&lab.endpoints()[1..], &[])?;
    let connect = Connect::start(cluster.docker(), &[])?;
    let remote = Docker::new(connect.socket())?.timeout(TIMEOUT);
    let project = Project::new(&cluster, "files", FILE)?;
    for number in 0..FILES {
        project.write(
            &format!("site/{}/{number}", number % 100),
            &format!("{number:1024}"),
        )?;
    }
    let up = |docker: &Docker| compose(docker, &project, "files", "up -d");
    let engine = lab.host(0).client();
    table.part(
        "10,000 files of 1 KiB",
        ["one engine", "cluster", "difference (s)"],
    );
    table.row("first up", &time(up(engine)?), &time(up(&remote)?), "");
    let before = (connect.log()?, project.containers()?);
    let times = bench::interleaved(
        ROUNDS,
        &mut [
            Box::new(|| up(engine)),
            Box::new(|| up(cluster.docker())),
            Box::new(|| up(&remote)),
        ],
    )?;
    for (what, seconds) in [
        ("unchanged, local manager", times[1]),
        ("unchanged, flotilla connect", times[2]),
    ] {
        table.at_most(
            what,
            &time(times[0]),
            &time(seconds),
            seconds - times[0],
            1.0,
        );
    }
    ensure!(
        before == (connect.log()?, project.containers()?),
        "an unchanged project was uploaded or recreated"
    );
    let mut edits = 0;
    let edit_and_up = || {
        edits += 1;
        project.write("site/0/0", &format!("{edits:x<1024}"))?;
        up(&remote)
    };
    let restart = || compose(engine, &project, "files", "up -d --force-recreate");
    let times = bench::interleaved(ROUNDS, &mut [Box::new(restart), Box::new(edit_and_up)])?;
    table.headline(
        "one edited file, seconds beyond a restart",
        [&time(times[0]), &time(times[1])],
        times[1] - times[0],
        1.0,
    )?;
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
