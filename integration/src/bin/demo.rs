//! `cargo demo`: three temporary engines, a manager, and a short tour with the stock Docker CLI.
//!
//! `cargo demo --managers 3` starts several managers and kills the leader.

#![expect(
    clippy::print_stdout,
    reason = "a command line tool talks on standard output"
)]

use std::net::TcpListener;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Parser;
use integration::client::Docker;
use integration::cluster::Cluster;
use integration::flotilla::Flotilla;
use integration::lab::{Lab, Spec};
use integration::managers::Managers;
use integration::{http, install, wait};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Three throw-away Docker engines in a Flotilla cluster, and a short tour with the stock CLI.
#[derive(Debug, Parser)]
#[command(name = "cargo demo")]
struct Arguments {
    /// Exit after the tour instead of staying up.
    #[arg(long)]
    once: bool,

    /// Number of managers. With more than one, the tour shows a leader failover
    #[arg(long, default_value = "1", value_parser = ["1", "3", "5"])]
    managers: String,
}

/// Timeout for detecting a lost host and rescheduling its containers, which takes five seconds on an idle machine.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    // The alias adds a `--`, and many users type another one.
    let arguments = std::env::args().filter(|argument| argument != "--");
    let arguments = Arguments::parse_from(arguments);
    match run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("demo: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("no runtime")?;
    // Handle signals from here on. A signal during the tour ends the demo right after it.
    let (interrupt, terminate) = {
        let _inside = runtime.enter();
        (
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
        )
    };
    let managers: usize = arguments.managers.parse()?;
    let hosts = managers.max(3);
    println!("Starting {hosts} Docker engines, each a host of its own …");
    let lab = Lab::start(&Spec::hosts(hosts))?;
    for host in lab.hosts() {
        println!(
            "  {}  {}  docker {}",
            host.name(),
            host.endpoint(),
            host.version()?
        );
    }
    let wait_for_signal = || {
        if !arguments.once {
            runtime.block_on(wait_for_signal(interrupt, terminate));
            println!("\nEnding the demo.");
        }
    };
    let toured = match managers {
        1 => with_one_manager(&lab, wait_for_signal, arguments.once),
        _ => with_several_managers(&lab, managers, wait_for_signal, arguments.once),
    };
    lab.end()?;
    toured
}

fn with_one_manager(lab: &Lab, wait_for_signal: impl FnOnce(), once: bool) -> Result<()> {
    println!("Starting a manager for them …");
    let mut flotilla = Cluster::over(lab)?.manager;
    tour(lab, &flotilla)?;
    if !once {
        stay(&flotilla.tcp())?;
    }
    wait_for_signal();
    flotilla.stop()
}

fn with_several_managers(
    lab: &Lab,
    count: usize,
    wait_for_signal: impl FnOnce(),
    once: bool,
) -> Result<()> {
    println!("Starting {count} managers for them, one on each host …");
    let mut managers = Managers::start(lab, count)?;
    heading("Any manager answers, and one leads");
    let leader = managers.leader()?;
    let target = (leader + 1) % count;
    manager_table(&managers, target)?;
    heading("The one that leads is killed in the midst of work at another one");
    let runs = 8;
    for number in 1..=runs {
        if number == runs / 2 {
            managers.kill(leader)?;
            println!("(the manager on {} is killed)", lab.host(leader).name());
        }
        let text = format!("container {number} of {runs}");
        let words = ["run", "--rm", "busybox", "echo", &text];
        println!("$ docker {}", typed(&words));
        let output = managers.docker(target).run(&words)?;
        let took = output.took.as_secs_f64();
        println!("{}  ({took:.1} s)", output.ok()?);
    }
    managers.leader()?;
    manager_table(&managers, target)?;
    println!("(it is started again)");
    managers.revive(leader)?;
    managers.until_settled()?;
    manager_table(&managers, leader)?;
    if !once {
        stay(&managers.unix(target))?;
    }
    wait_for_signal();
    managers.stop_all()
}

fn manager_table(managers: &Managers<'_>, target: usize) -> Result<()> {
    println!("$ flotilla manager ls");
    println!("{}", managers.flotilla(target, "manager ls")?.ok()?);
    Ok(())
}

fn tour(lab: &Lab, flotilla: &Flotilla) -> Result<()> {
    let docker = flotilla.docker()?;
    heading("One endpoint, three hosts");
    shown(
        &docker,
        &[
            "version",
            "--format",
            "{{.Server.Platform.Name}}, engine {{.Server.Version}}",
        ],
    )?;
    node_table(&docker)?;
    heading("Containers spread over the hosts");
    for name in ["one", "two", "three"] {
        shown(
            &docker,
            &["run", "-d", "--name", name, "busybox", "sleep", "3600"],
        )?;
    }
    let table = "table {{.Names}}\t{{.Status}}\t{{.Label \"com.flotilla.node\"}}";
    let listed = shown(&docker, &["ps", "--format", table])?;
    for host in lab.hosts() {
        if !listed.contains(host.name()) {
            bail!("nothing runs on {}", host.name());
        }
    }
    heading("Each is found wherever it runs");
    shown(
        &docker,
        &["exec", "two", "echo", "hello from container two"],
    )?;
    shown(
        &docker,
        &[
            "inspect",
            "--format",
            "{{.Name}} is on {{.Node.Name}} at {{.Node.IP}}",
            "three",
        ],
    )?;
    shown(
        &docker,
        &[
            "run",
            "--rm",
            "busybox",
            "echo",
            "one that leaves by itself",
        ],
    )?;
    heading("What fits nowhere says why, host by host");
    refused(
        &docker,
        &["run", "-d", "--memory", "999g", "busybox", "true"],
    )?;
    host_dies(lab, &docker, table)?;
    shown(&docker, &["rm", "-f", "web", "one", "two", "three"]).map(drop)
}

fn host_dies(lab: &Lab, docker: &Docker, table: &str) -> Result<()> {
    heading("A host dies, and its web server answers again at the same address");
    // Any fixed port might already be in use on this machine.
    let port = TcpListener::bind("[::]:0")?.local_addr()?.port();
    let published = format!("{port}:80");
    let serve = "hostname >/tmp/index.html; exec httpd -f -p 80 -h /tmp";
    shown(
        docker,
        &[
            "run",
            "-d",
            "--name",
            "web",
            "--hostname",
            "web",
            "--restart",
            "always",
            "-p",
            &published,
            "busybox",
            "sh",
            "-c",
            serve,
        ],
    )?;
    let responses = || {
        let page = http::get(&format!("tcp://127.0.0.1:{port}"), "/", DETECTION_TIMEOUT);
        Ok(page.is_ok_and(|page| page.text().trim() == "web"))
    };
    wait::until_true("the web server", DETECTION_TIMEOUT, responses)?;
    let node = docker
        .run(&["inspect", "-f", "{{.Node.Name}}", "web"])?
        .ok()?;
    let lost = lab.hosts().iter().find(|host| host.name() == node);
    let lost = lost.with_context(|| format!("no host {node}"))?;
    println!("$ curl localhost:{port}\nweb\n({node} loses its power)");
    lost.power_off()?;
    wait::until_true("the web server elsewhere", DETECTION_TIMEOUT, || {
        let there = docker
            .run(&["ps", "--filter", "name=web", "--format", table])?
            .ok()?;
        Ok(there.contains("Up ") && !there.contains(&node) && responses()?)
    })?;
    println!("$ curl localhost:{port}\nweb");
    shown(docker, &["ps", "-a", "--format", table])?;
    println!("({node} is switched on again)");
    lost.power_on()?;
    wait::until_true("the host in the list again", DETECTION_TIMEOUT, || {
        Ok(!docker.run(&["ps", "-a"])?.ok()?.contains("Host Down"))
    })?;
    shown(docker, &["ps", "-a", "--format", table]).map(drop)
}

fn heading(text: &str) {
    println!("\n── {text} ──");
}

/// Runs the stock CLI and prints the command and its output.
fn shown(docker: &Docker, arguments: &[&str]) -> Result<String> {
    println!("$ docker {}", typed(arguments));
    let output = docker.run(arguments)?.ok()?;
    println!("{output}");
    Ok(output)
}

/// Prints the part of `docker info` that only a cluster has.
fn node_table(docker: &Docker) -> Result<()> {
    println!("$ docker info");
    let info = docker.run(&["info"])?.ok()?;
    let table = info
        .lines()
        .skip_while(|line| !line.starts_with(" Nodes:"))
        .take_while(|line| !line.starts_with(" Logging Driver:"));
    for line in table {
        println!("{line}");
    }
    println!(" …");
    Ok(())
}

/// Runs a command that must be refused, and prints the error.
fn refused(docker: &Docker, arguments: &[&str]) -> Result<()> {
    println!("$ docker {}", typed(arguments));
    let error_text = docker.run(arguments)?.error_text()?;
    println!("{}", error_text.lines().next().unwrap_or_default());
    Ok(())
}

/// Returns the arguments as a user would type them.
fn typed(arguments: &[&str]) -> String {
    let quoted = |argument: &&str| match argument.contains([' ', '{', '\t']) {
        true => format!("'{}'", argument.replace('\t', "\\t")),
        false => (*argument).to_owned(),
    };
    arguments.iter().map(quoted).collect::<Vec<_>>().join(" ")
}

/// Prints the commands to type in another terminal.
fn stay(endpoint: &str) -> Result<()> {
    let programs = install::clients()?;
    println!("\n── Your turn, in another terminal ──");
    println!("export DOCKER_HOST={endpoint}");
    println!("docker run --rm busybox hostname");
    println!(
        "(if there is no docker there: {}; Ctrl-C here ends everything)",
        programs.program("docker")?.display()
    );
    Ok(())
}

async fn wait_for_signal(mut interrupt: Signal, mut terminate: Signal) {
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}
