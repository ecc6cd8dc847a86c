//! Installs Debian packages, or unpacks them from any suite.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow};

use super::{COMMAND_TIMEOUT, INSTALL_TIMEOUT, lab_dir, print_line, sources};
use crate::process;

pub(super) fn install_packages(packages: &[&str]) -> Result<()> {
    let install = || {
        let mut install = apt("apt-get");
        // The machine's own updates may hold dpkg's lock.
        install
            .args(["install", "-y", "-q", "--no-install-recommends"])
            .args(["--no-upgrade", "-o", "DPkg::Lock::Timeout=300"])
            .args(packages);
        process::succeed(&mut install, INSTALL_TIMEOUT)
    };
    // A fresh machine has empty package lists.
    if install().is_err() {
        process::succeed(apt("apt-get").args(["update", "-q"]), INSTALL_TIMEOUT)?;
        install().with_context(|| {
            format!("install {} by hand, then try again", packages.join(" and "))
        })?;
    }
    Ok(())
}

fn apt(program: &str) -> Command {
    let mut command = Command::new(program);
    command
        .env("DEBIAN_FRONTEND", "noninteractive")
        .env("LC_ALL", "C");
    command
}

/// A suite of the machine's package archive, with its own package lists.
///
/// **Invariant**: what it provides does not depend on the packages that the machine has installed or prefers.
pub(super) struct Archive {
    suite: &'static str,
    dir: PathBuf,
}

impl Archive {
    pub(super) fn open(suite: &'static str) -> Result<Self> {
        let dir = lab_dir().join("apt").join(suite);
        let archive = Self { suite, dir };
        let fresh = archive.dir.join("fresh");
        if fresh.is_file() {
            return Ok(archive);
        }
        for part in ["sources", "lists/partial", "cache/archives/partial", "none"] {
            fs::create_dir_all(archive.dir.join(part))
                .context("cannot create the package directories")?;
        }
        let source = sources::derive(&machine_sources(), &codename()?, suite).ok_or_else(|| {
            anyhow!(
                "this machine has no package source of its Debian release to derive `{suite}` from"
            )
        })?;
        fs::write(archive.sources(), source).context("cannot write the package source")?;
        archive.read_lists()?;
        fs::write(fresh, "").context("cannot mark the package lists")?;
        Ok(archive)
    }

    /// Returns one of apt's programs, set up for this suite. Unlike `APT_CONFIG`, options override the machine's files.
    fn apt(&self, program: &str) -> Command {
        let at = self.dir.display();
        let mut command = apt(program);
        for option in [
            "Dir::Etc::SourceList=/dev/null",
            &format!("Dir::Etc::SourceParts={at}/sources"),
            "Dir::Etc::Preferences=/dev/null",
            &format!("Dir::Etc::PreferencesParts={at}/none"),
            // apt would prefer an installed version that is newer than the suite's, and cannot download it.
            "Dir::State::status=/dev/null",
            &format!("Dir::State::Lists={at}/lists"),
            &format!("Dir::Cache={at}/cache"),
            "APT::Default-Release=",
            "APT::Sandbox::User=root",
            "Acquire::Languages=none",
            "Acquire::Retries=3",
        ] {
            command.args(["-o", option]);
        }
        command
    }

    fn read_lists(&self) -> Result<()> {
        print_line(&format!("reading the package lists of {}", self.suite));
        let mut update = self.apt("apt-get");
        process::succeed(
            update.args(["update", "-q", "--error-on=any"]),
            INSTALL_TIMEOUT,
        )
        .map(drop)
    }

    pub(super) fn version(&self, package: &str) -> Result<Option<String>> {
        let mut show = self.apt("apt-cache");
        show.args(["policy", package]);
        let text = process::succeed(&mut show, COMMAND_TIMEOUT)?;
        let candidate = text
            .lines()
            .find_map(|line| line.trim().strip_prefix("Candidate:"));
        Ok(candidate
            .map(|version| version.trim().to_owned())
            .filter(|version| version != "(none)"))
    }

    /// Returns the file with its package source.
    pub(super) fn sources(&self) -> PathBuf {
        self.dir.join("sources/suite.sources")
    }

    /// Returns the first package that another depends on, in the current lists.
    pub(super) fn dependency(&self, package: &str) -> Result<String> {
        self.read_lists()?;
        let mut depends = self.apt("apt-cache");
        depends.args(["depends", "--important", package]);
        let text = process::succeed(&mut depends, COMMAND_TIMEOUT)?;
        let mut names = text
            .lines()
            .filter_map(|line| line.trim().strip_prefix("Depends: "));
        let name = names
            .next()
            .with_context(|| format!("{package} depends on nothing"))?;
        Ok(name.to_owned())
    }

    pub(super) fn unpack(&self, packages: &[&str], root: &Path) -> Result<()> {
        let debs = self.dir.join("debs");
        if debs.exists() {
            fs::remove_dir_all(&debs).context("cannot empty the download directory")?;
        }
        fs::create_dir_all(&debs).context("cannot create the download directory")?;
        let fetch = || {
            let mut download = self.apt("apt-get");
            process::succeed(
                download
                    .args(["download", "-q"])
                    .args(packages)
                    .current_dir(&debs),
                INSTALL_TIMEOUT,
            )
        };
        // Old lists refer to versions that no longer exist.
        if fetch().is_err() {
            self.read_lists()?;
            fetch().with_context(|| format!("cannot fetch packages of {}", self.suite))?;
        }
        for deb in fs::read_dir(&debs).context("cannot read the download directory")? {
            let deb = deb.context("cannot read the download directory")?.path();
            process::succeed(
                Command::new("dpkg").arg("-x").arg(&deb).arg(root),
                INSTALL_TIMEOUT,
            )?;
        }
        fs::remove_dir_all(&debs).context("cannot empty the download directory")
    }
}

fn machine_sources() -> Vec<String> {
    let mut paths: Vec<PathBuf> = fs::read_dir("/etc/apt/sources.list.d")
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| {
            path.extension()
                .is_some_and(|kind| kind == "sources" || kind == "list")
        })
        .collect();
    paths.sort();
    paths.insert(0, "/etc/apt/sources.list".into());
    paths
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok())
        .collect()
}

fn codename() -> Result<String> {
    let release =
        fs::read_to_string("/etc/os-release").context("this machine has no /etc/os-release")?;
    let codename = release
        .lines()
        .find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    codename
        .map(|name| name.trim_matches('"').to_owned())
        .context("/etc/os-release names no release")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_does_not_see_installed_packages() {
        if !Path::new("/usr/bin/apt-cache").exists() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        for part in ["sources", "lists", "cache", "none"] {
            fs::create_dir(dir.path().join(part)).unwrap();
        }
        let empty = Archive {
            suite: "empty",
            dir: dir.path().to_owned(),
        };
        assert_eq!(empty.version("apt").unwrap(), None);
    }
}
