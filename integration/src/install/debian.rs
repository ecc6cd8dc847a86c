//! Debian's stock kernels and systems, for qemu.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::{Archive, INSTALL_TIMEOUT, Unavailable, client, install_packages, locked, print_line};
use crate::process;

/// The package that depends on the current kernel for virtual machines.
const KERNEL: &str = "linux-image-cloud-amd64";
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(1800);

/// A release of Debian.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Debian {
    /// Debian 11, with Linux 5.10.
    Bullseye,
    /// Debian 12, with Linux 6.1 and Docker 20.10.
    Bookworm,
    /// Debian 13, with Linux 6.12 and Docker 26.1.
    Trixie,
}

impl Debian {
    const fn suite(self) -> &'static str {
        match self {
            Self::Bullseye => "bullseye",
            Self::Bookworm => "bookworm",
            Self::Trixie => "trixie",
        }
    }

    /// Returns the directory with its kernel as `vmlinuz`, and with a static `busybox` and the modules below `root`.
    pub fn kernel(self) -> Result<PathBuf, Unavailable> {
        tools(&[("/sbin/depmod", "kmod"), ("/usr/bin/cpio", "cpio")])?;
        client(&format!("kernel-{}", self.suite()), |dir| {
            print_line(&format!(
                "fetching the kernel of {} (about 30 MB)",
                self.suite()
            ));
            let archive = Archive::open(self.suite())?;
            fs::create_dir_all(dir.join("files"))?;
            archive.unpack(
                &[&archive.dependency(KERNEL)?, "busybox-static"],
                &dir.join("files"),
            )?;
            script(include_str!("kernel.sh"), &[dir], INSTALL_TIMEOUT)
        })
    }

    /// Returns the directory with `vmlinuz`, `initrd` and `disk` of a server with systemd, ufw, sshd and its own Docker.
    pub fn system(self) -> Result<PathBuf, Unavailable> {
        tools(&[
            ("/usr/bin/mmdebstrap", "mmdebstrap"),
            ("/usr/bin/qemu-img", "qemu-utils"),
            ("/sbin/mkfs.ext4", "e2fsprogs"),
        ])?;
        client(&format!("system-{}", self.suite()), |dir| {
            print_line(&format!(
                "installing a server with {} (about 250 MB)",
                self.suite()
            ));
            fs::create_dir_all(dir)?;
            let sources = Archive::open(self.suite())?.sources();
            let arguments = [dir, Path::new(self.suite()), &sources];
            script(include_str!("system.sh"), &arguments, BOOTSTRAP_TIMEOUT)
        })
    }
}

/// Installs qemu, and the packages of these programs, unless they exist.
fn tools(programs: &[(&str, &str)]) -> Result<(), Unavailable> {
    if !cfg!(target_arch = "x86_64") {
        return Err(Unavailable(
            "the lab's virtual machines need amd64".to_owned(),
        ));
    }
    // One at a time, because installing qemu removes the tools of another qemu version.
    for (program, package) in [("/usr/bin/qemu-system-x86_64", "qemu-system-x86")]
        .iter()
        .chain(programs)
    {
        if !Path::new(program).exists() {
            print_line(&format!("installing {package} with apt-get"));
            locked(|| install_packages(&[package])).map_err(|error| {
                Unavailable(format!("{package} cannot be installed: {error:#}"))
            })?;
        }
    }
    Ok(())
}

fn script(text: &str, arguments: &[&Path], limit: Duration) -> Result<()> {
    let mut shell = Command::new("sh");
    shell.args(["-c", text, "script"]).args(arguments);
    process::succeed(&mut shell, limit)
        .map(drop)
        .context("its script has failed")
}
