//! The `flotilla` programs of earlier releases, for tests of upgrades.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::client::{Docker, Output};
use crate::cluster::words;
use crate::{install, process};

/// The commit of version 0.1.0.
pub const V0_1_0: &str = "3f221b0";
/// The commit of version 0.2.0.
pub const V0_2_0: &str = "dae70c0";
/// The commit of version 0.3.0.
pub const V0_3_0: &str = "b0b89726";
/// The commit of version 0.4.0.
pub const V0_4_0: &str = "5583b248";
/// The commit of the last release, the only one from which a rolling upgrade works.
pub const LAST: &str = V0_4_0;
/// The commits of all releases.
pub const ALL: [&str; 4] = [V0_1_0, V0_2_0, V0_3_0, V0_4_0];

const EXPORT_TIMEOUT: Duration = Duration::from_secs(60);
const BUILD_TIMEOUT: Duration = Duration::from_secs(3600);

/// Runs `flotilla <line>` of a commit, with this docker CLI and its endpoint.
pub fn run(commit: &str, docker: &Docker, line: &str) -> Result<Output> {
    let mut command = Command::new(program(commit)?);
    docker.point(&mut command)?;
    command.env("FLOTILLA_HOST", docker.endpoint());
    docker.finish(command.args(words(line)), b"")
}

/// Returns the program of a commit: the one in `$FLOTILLA_BIN_<commit>`, or else one that is built from the
/// repository's history and kept in the lab directory. The build takes many minutes.
pub fn program(commit: &str) -> Result<PathBuf> {
    let variable = format!("FLOTILLA_BIN_{commit}");
    if let Some(path) = std::env::var_os(&variable) {
        return Ok(path.into());
    }
    let program = install::lab_dir().join(format!("flotilla-{commit}"));
    let _lock = install::lock("releases.lock")?;
    if program.exists() {
        return Ok(program);
    }
    eprintln!("lab: building flotilla {commit}, since {variable} is not set");
    let source = tempfile::tempdir_in(install::lab_dir())?;
    let archive = source.path().join("source.tar");
    let mut git = Command::new("git");
    git.args([
        "-C",
        concat!(env!("CARGO_MANIFEST_DIR"), "/.."),
        "archive",
        commit,
        "-o",
    ]);
    process::succeed(git.arg(&archive), EXPORT_TIMEOUT)
        .with_context(|| format!("fetch the whole history, or set {variable}"))?;
    let mut tar = Command::new("tar");
    // The releases share a build directory. With the commit's times, cargo would take another release's crates as current.
    tar.arg("--touch")
        .arg("-xf")
        .arg(&archive)
        .current_dir(source.path());
    process::succeed(&mut tar, EXPORT_TIMEOUT)?;
    let target = install::lab_dir().join("releases-target");
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo
        .args(["build", "-q", "--locked", "--bin", "flotilla"])
        .arg("--target-dir")
        .arg(&target)
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .env("CARGO_PROFILE_DEV_DEBUG", "none")
        .env("CARGO_INCREMENTAL", "0")
        .current_dir(source.path());
    // Cargo may have to download crates.
    install::outside_labs(|| process::succeed(&mut cargo, BUILD_TIMEOUT))?;
    let copy = source.path().join("flotilla");
    fs::copy(target.join("debug/flotilla"), &copy)?;
    fs::rename(copy, &program)?;
    Ok(program)
}
