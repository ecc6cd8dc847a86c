//! Unmodified CI runners, set up as `docs/services/ci.md` describes.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use integration::cluster::Cluster;
use integration::install;
use integration::lab::Lab;

use super::TIMEOUT;

pub(super) fn act(lab: &Lab) -> Result<()> {
    run(lab, "act.sh", &install::act()?)
}

pub(super) fn buildbot(lab: &Lab) -> Result<()> {
    run(lab, "buildbot.sh", &install::buildbot()?)
}

fn run(lab: &Lab, script: &str, runner: &Path) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let home = tempfile::tempdir()?;
    let docker = cluster.docker().clone().timeout(TIMEOUT * 4);
    let mut bash = Command::new("bash");
    docker.point(&mut bash)?;
    bash.arg(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/engines/adoption")
            .join(script),
    );
    bash.current_dir(&home)
        .env("HOME", home.path())
        .env("RUNNER", runner);
    bash.env("DOCKER_HOST", cluster.manager.unix())
        .env("GATEWAY", lab.gateway());
    bash.env("FLOTILLA", integration::flotilla::binary()?);
    docker.finish(&mut bash, b"")?.ok().map(drop)
}
