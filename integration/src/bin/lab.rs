//! `lab`: starts real engines on this machine, for manual use.

#![expect(
    clippy::print_stdout,
    reason = "a command line tool talks on standard output"
)]

use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use integration::fake_engine::{self, Fleet, Transport};
use integration::lab::{self, EngineVersion, HostSpec, Lab, Spec};
use integration::selection::{self, Run};
use integration::{install, releases};
use tokio::signal::unix::{SignalKind, signal};

/// Real Docker engines on this machine, each in namespaces of its own.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Task,
}

#[derive(Debug, Subcommand)]
enum Task {
    /// Start hosts, print their endpoints, and stop them on Ctrl-C.
    Up {
        /// Number of hosts with the current engine.
        #[arg(long, default_value_t = 3)]
        hosts: usize,
        /// Number of additional hosts with the old engine (20.10).
        #[arg(long, default_value_t = 0)]
        old: usize,
        /// Number of additional hosts with the current engine and containerd's image store.
        #[arg(long, default_value_t = 0)]
        containerd: usize,
        /// Number of additional hosts with the current engine and TLS.
        #[arg(long, default_value_t = 0)]
        tls: usize,
        /// Number of additional hosts with the current engine and sshd.
        #[arg(long, default_value_t = 0)]
        ssh: usize,
        /// Number of additional virtual machines with Debian 13.
        #[arg(long, default_value_t = 0)]
        vms: u8,
        /// Use Debian 12 for the virtual machines.
        #[arg(long)]
        old_vms: bool,
        /// Keep logs and data in the lab directory, under `kept`.
        #[arg(long)]
        keep: bool,
    },
    /// Start simulated engines, print `--engine=NAME=ENDPOINT` for each, and end them at Ctrl-C. Needs no root.
    Fleet {
        /// Number of engines.
        #[arg(long, default_value_t = 1000)]
        engines: usize,
        /// Number of running containers on each.
        #[arg(long, default_value_t = 100)]
        containers: usize,
    },
    /// Remove the remains of labs whose owner was killed, and kept logs and data.
    Clean,
    /// Fetch engines, CLI and image now.
    Install,
    /// Check whether a lab can run here, and say why not.
    Doctor,
    /// Build the programs of earlier releases now, for the tests of upgrades.
    Releases,
    /// Print the names of the cases and steps that a run consists of, and on standard error why.
    Select {
        /// `gate`, or `K/N` for a shard of the full run.
        run: Run,
    },
}

fn main() -> ExitCode {
    let outcome = match Arguments::parse().command {
        Task::Up {
            hosts,
            old,
            containerd,
            tls,
            ssh,
            vms,
            old_vms,
            keep,
        } => {
            let mut spec = Spec::hosts(hosts);
            spec.hosts.extend(vec![HostSpec::old(); old]);
            let with_store = HostSpec::default().containerd();
            spec.hosts.extend(vec![with_store; containerd]);
            spec.hosts.extend(vec![HostSpec::default().tls(); tls]);
            spec.hosts.extend(vec![HostSpec::default().ssh(); ssh]);
            spec.keep = keep;
            let release = match old_vms {
                true => install::Debian::Bookworm,
                false => install::Debian::Trixie,
            };
            up(&spec, vms, release)
        }
        Task::Fleet {
            engines,
            containers,
        } => fleet(engines, containers),
        Task::Clean => clean(),
        Task::Install => prepare(),
        Task::Doctor => doctor(),
        Task::Releases => releases::ALL
            .into_iter()
            .try_for_each(|commit| releases::program(commit).map(drop)),
        Task::Select { run } => select(run),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("lab: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn select(run: Run) -> Result<()> {
    let selection = selection::select(run)?;
    eprint!("{selection}");
    for name in selection.names() {
        println!("{name}");
    }
    Ok(())
}

fn fleet(engines: usize, containers: usize) -> Result<()> {
    let fleet = Fleet::start(&fake_engine::Spec {
        transport: Transport::Tcp,
        ..fake_engine::Spec::sized(engines, containers)
    })?;
    for member in fleet.members() {
        println!("--engine={member}");
    }
    let url = fleet.open_control_port()?;
    eprintln!("faults: curl -X POST {url}/n7/silent (or gone, well; `all` for every engine)");
    eprintln!("requests by route: curl {url}/requests");
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    Ok(runtime
        .enable_all()
        .build()?
        .block_on(tokio::signal::ctrl_c())?)
}

fn up(spec: &Spec, vms: u8, release: install::Debian) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("no runtime")?;
    // Handle signals from here on. A signal during the start ends the hosts right after it.
    let (mut interrupt, mut terminate) = {
        let _inside = runtime.enter();
        (
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
        )
    };
    let lab = Lab::start(spec)?;
    for host in lab.hosts() {
        println!(
            "{:8} {:26} {}  docker {}",
            host.name(),
            host.tcp(),
            host.unix(),
            host.version()?
        );
    }
    if lab.hosts().iter().any(|host| host.spec().tls) {
        println!("\nfor TLS: --engine-tls {}", lab.tls().display());
    }
    if let Ok(ssh) = lab.ssh() {
        println!("\nfor ssh: export PATH={}:$PATH", ssh.path().display());
        for host in lab.hosts().iter().filter(|host| host.spec().ssh) {
            println!("{:8} {}", host.name(), host.ssh());
        }
    }
    let vms = (1..=vms).map(|number| lab.add_vm(release, number));
    let vms = vms.collect::<Result<Vec<_>>>()?;
    for vm in &vms {
        vm.wait_until_booted()?;
        println!("\nvirtual machine: {}", vm.login()?.join(" "));
    }
    println!("\nname server: {}", lab.name_server().address());
    println!("logs and data: {}", lab.dir().display());
    if let Some(host) = lab.hosts().first() {
        let programs = install::clients()?.program("docker")?;
        println!(
            "try: export DOCKER_HOST={}; {} run --rm busybox hostname",
            host.tcp(),
            programs.display()
        );
    }
    println!("Ctrl-C ends the lab.");
    runtime.block_on(async {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    });
    println!("ending the lab");
    drop(vms);
    lab.end()
}

fn clean() -> Result<()> {
    let swept = lab::sweep()?;
    let kept = install::lab_dir().join("kept");
    if kept.exists() {
        std::fs::remove_dir_all(&kept)
            .with_context(|| format!("cannot remove {}", kept.display()))?;
    }
    println!("{swept} labs without an owner removed");
    Ok(())
}

fn prepare() -> Result<()> {
    for version in [EngineVersion::Current, EngineVersion::Old] {
        println!(
            "{version:?}: programs below {}",
            install::engine(version)?.root().display()
        );
    }
    println!(
        "clients: programs below {}",
        install::clients()?.root().display()
    );
    println!("ssh: programs below {}", install::ssh()?.root().display());
    println!("image: {}", install::busybox()?.display());
    Ok(())
}

fn doctor() -> Result<()> {
    match lab::unavailable() {
        Some(reason) => Err(reason.into()),
        None => {
            println!(
                "a lab is possible here; `lab install` fetches what it needs to {}",
                install::lab_dir().display()
            );
            Ok(())
        }
    }
}
