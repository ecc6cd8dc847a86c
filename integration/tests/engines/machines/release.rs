//! From a release's files to a cluster of three fresh servers, and back. `release.sh` has the steps.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result};
use integration::client::Docker;
use integration::install::{self, Debian};
use integration::lab::Lab;

use super::{REPOSITORY, STEP_TIMEOUT};

pub(super) fn tour(lab: &Lab) -> Result<()> {
    let release =
        std::env::var("FLOTILLA_RELEASE").unwrap_or_else(|_| format!("{REPOSITORY}/target/dist"));
    let mut servers = [1, 2, 3]
        .map(|number| lab.add_vm(Debian::Trixie, number))
        .into_iter()
        .collect::<Result<Vec<_>>>()?;
    servers.iter().try_for_each(|it| it.wait_until_booted())?;
    let docker = Docker::new("unix:///unused")?.timeout(STEP_TIMEOUT);
    let home = tempfile::tempdir()?;
    let addresses = Vec::from_iter(servers.iter().map(|it| it.ip().to_string())).join(" ");
    let login = servers[0].login()?;
    let run = |steps: &str| {
        steps.split(' ').try_for_each(|step| {
            let mut script = Command::new("bash");
            script
                .arg(format!(
                    "{REPOSITORY}/integration/tests/engines/machines/release.sh"
                ))
                .arg(step);
            docker.point(&mut script)?;
            script.current_dir(&home).env_remove("DOCKER_HOST");
            script
                .env("RELEASE", &release)
                .env("SERVERS", &addresses)
                .env("IMAGE", install::busybox()?);
            script.env("SSH", login[..login.len() - 1].join(" "));
            let started = Instant::now();
            let output = docker.finish(&mut script, b"").and_then(|it| it.ok());
            let output = output.with_context(|| format!("the step `{step}` has failed"))?;
            println!(
                "{output}\n{:6.1} s    step {step}",
                started.elapsed().as_secs_f64()
            );
            anyhow::Ok(())
        })
    };
    run("prepare init deploy")?;
    servers[0].power_off();
    run("lost")?;
    servers[0].power_on()?;
    servers[0].wait_until_booted()?;
    run("returned roll upgrade cutover uninstall")
}
