//! The manual's first hour on whole Debian servers, from the package to its removal. `tour.sh` has the steps.
//!
//! The machines are emulated, so this needs an optimised program in `FLOTILLA_BIN`.

mod release;

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use integration::client::Docker;
use integration::harness::{Suite, case};
use integration::install::{self, Debian};
use integration::lab::{Lab, Spec, Vm};
use integration::{flotilla, releases};
use tempfile::TempDir;

const STEP_TIMEOUT: Duration = Duration::from_secs(1200);
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

pub(crate) fn suite() -> Suite {
    let cases = vec![case("the_manual_works_on_debian_13", debian_13)];
    Suite::new("machines", Spec::hosts(0), cases)
}

/// A suite of its own, because both tours are too long for one shard of the full run.
pub(crate) fn older_suite() -> Suite {
    let cases = vec![case("the_main_steps_work_on_debian_12", debian_12)];
    Suite::new("older_machines", Spec::hosts(0), cases)
}

/// The tour of the files that `.ci/release` has built.
pub(crate) fn release_suite() -> Suite {
    let cases = vec![case(
        "three_fresh_servers_become_a_cluster_and_return",
        release::tour,
    )];
    Suite::new("release", Spec::hosts(0), cases)
}

fn debian_13(lab: &Lab) -> Result<()> {
    let mut tour = Tour::start(lab, Debian::Trixie)?;
    tour.run("prepare install doctor start compose stack overlays standby maintenance")?;
    tour.two.reboot()?;
    tour.run("rebooted nfs")?;
    tour.two.power_off();
    tour.run("lost")?;
    tour.two.power_on()?;
    tour.two.wait_until_booted()?;
    tour.run("returned long_stop remove")
}

fn debian_12(lab: &Lab) -> Result<()> {
    let tour = Tour::start(lab, Debian::Bookworm)?;
    tour.run("prepare install doctor start stack_on_old_engines overlays")?;
    tour.one.reboot()?;
    tour.run("rebooted remove upgrade remove")
}

/// Two servers, and a user at this machine. The first server runs the manager.
struct Tour {
    one: Vm,
    two: Vm,
    client: Docker,
    home: TempDir,
    gateway: String,
}

impl Tour {
    fn start(lab: &Lab, release: Debian) -> Result<Self> {
        let one = lab.add_vm(release, 1)?;
        let two = lab.add_vm(release, 2)?;
        one.wait_until_booted()?;
        two.wait_until_booted()?;
        Ok(Self {
            client: Docker::new(&format!("tcp://{}:2376", one.ip()))?.timeout(STEP_TIMEOUT),
            home: tempfile::tempdir()?,
            gateway: lab.gateway(),
            one,
            two,
        })
    }

    fn run(&self, steps: &str) -> Result<()> {
        for step in steps.split(' ') {
            let mut script = Command::new("bash");
            script.args(["-c", include_str!("tour.sh"), "tour", step]);
            self.client.point(&mut script)?;
            script
                .current_dir(&self.home)
                .env("REPOSITORY", REPOSITORY)
                .env("PROGRAM", flotilla::binary()?)
                .env("IMAGE", install::busybox()?)
                .env("USER_ADDRESS", &self.gateway);
            if step == "upgrade" {
                script.env("LAST_COMMIT", releases::LAST);
                script.env("LAST_PROGRAM", releases::program(releases::LAST)?);
            }
            for (name, vm) in [("ONE", &self.one), ("TWO", &self.two)] {
                script.env(name, vm.ip().to_string());
                script.env(format!("LOGIN_{name}"), vm.login()?.join(" "));
            }
            let started = Instant::now();
            let outcome = self.client.finish(&mut script, b"").and_then(|it| it.ok());
            outcome.with_context(|| format!("the step `{step}` has failed"))?;
            println!("{:6.1} s    step {step}", started.elapsed().as_secs_f64());
        }
        Ok(())
    }
}
