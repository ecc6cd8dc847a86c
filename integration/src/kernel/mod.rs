//! Runs the node programs on one of Debian's stock kernels, under qemu.
//!
//! The lab's hosts share this machine's kernel, which may be much newer than those of servers. The guest has no Docker and no
//! systemd, so it boots in seconds: `checks.sh` is its first process, and builds hosts and containers from namespaces.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::install::{self, Debian};
use crate::{flotilla, process};

const TIMEOUT: Duration = Duration::from_secs(600);
const BUILD_TIMEOUT: Duration = Duration::from_secs(1800);
/// The packages whose unit tests `checks.sh` runs.
const TESTED: [&str; 2] = ["flotilla-balancer", "flotilla-keeper"];
/// The last line of a guest whose checks have all passed.
const PASSED: &str = "all checks have passed";

/// Runs all checks on the kernel of a release, whose version must start with `version`.
pub fn check(release: Debian, version: &str) -> Result<()> {
    let kernel = release.kernel()?;
    let work = tempfile::tempdir()?;
    let mut programs = node_programs()?;
    programs.extend(unit_tests()?);
    fs::write(work.path().join("init"), include_str!("checks.sh"))?;
    let mut pack = Command::new("sh");
    pack.args(["-c", include_str!("initramfs.sh"), "initramfs"]);
    pack.arg(&kernel).arg(install::mkfs_xfs()?).args(programs);
    process::succeed(pack.current_dir(&work), TIMEOUT)?;

    let mut qemu = qemu(
        &kernel.join("vmlinuz"),
        &work.path().join("initrd"),
        "quiet panic=-1",
    );
    // The guest's clock counts its instructions. With real time, the programs' periodic work would use up a processor that is
    // emulated on a busy machine, and no packet would arrive in time.
    qemu.args(["-icount", "shift=0"]);
    qemu.args([
        "-no-reboot",
        "-serial",
        "stdio",
        "-drive",
        "file=xfs,format=raw,if=virtio",
    ]);
    let output = process::succeed(qemu.current_dir(&work), TIMEOUT)?;
    let passed = format!("{PASSED} on {version}");
    let lines: Vec<_> = output.lines().collect();
    let end = &lines[lines.len().saturating_sub(60)..];
    ensure!(output.contains(&passed), "{}", end.join("\n"));
    Ok(())
}

/// Returns the command of an emulated machine without devices. `arguments` are those of the kernel.
pub(crate) fn qemu(kernel: &Path, initrd: &Path, arguments: &str) -> Command {
    let mut qemu = Command::new("qemu-system-x86_64");
    qemu.args([
        "-nodefaults",
        "-display",
        "none",
        "-accel",
        "tcg",
        "-cpu",
        "max,la57=off",
        "-m",
        "1500",
    ]);
    qemu.arg("-kernel").arg(kernel).arg("-initrd").arg(initrd);
    // Mitigations of speculative execution only slow an emulated processor. With random addresses, qemu would translate each
    // program again at each start.
    qemu.args([
        "-append",
        &format!("console=ttyS0 mitigations=off norandmaps {arguments}"),
    ]);
    qemu
}

/// Returns the static programs that the manager under test has embedded.
fn node_programs() -> Result<Vec<PathBuf>> {
    let manager = flotilla::binary()?;
    let directory = manager.parent().context("the manager has no directory")?;
    let profile = match directory.ends_with("debug") {
        true => "nodes-debug",
        false => "switch",
    };
    let built = directory
        .join("../switch/x86_64-unknown-linux-gnu")
        .join(profile);
    Ok(vec![
        built.join("flotilla-switch"),
        built.join("flotilla-agents"),
    ])
}

/// Returns the programs with the unit tests, which the build of all tests has left.
fn unit_tests() -> Result<Vec<PathBuf>> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args([
        "test",
        "--quiet",
        "--lib",
        "--no-run",
        "--message-format=json",
    ]);
    cargo.args(TESTED.iter().flat_map(|name| ["--package", name]));
    cargo.current_dir(env!("CARGO_MANIFEST_DIR"));
    let messages = install::outside_labs(|| process::succeed(&mut cargo, BUILD_TIMEOUT))?;
    let programs = messages.lines().filter_map(|line| {
        let message: Value = serde_json::from_str(line).ok()?;
        Some(message["executable"].as_str()?.into())
    });
    Ok(programs.collect())
}
