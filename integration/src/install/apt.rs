//! Installs Debian packages, or unpacks them from any suite.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow};

use super::{COMMAND_TIMEOUT, INSTALL_TIMEOUT, lab_dir, print_line, sources};
use crate::process;

pub(super) fn install_packages(packages: &[&str]) -> Result<()> {
    let install = || {
        let mut apt = apt_get(None);
        apt.args(["install", "-y", "-q", "--no-install-recommends"])
            .args(packages);
        process::succeed(&mut apt, INSTALL_TIMEOUT)
    };
    // A fresh machine has empty package lists.
    if install().is_err() {
        process::succeed(apt_get(None).args(["update", "-q"]), INSTALL_TIMEOUT)?;
        install().with_context(|| {
            format!("install {} by hand, then try again", packages.join(" and "))
        })?;
    }
    Ok(())
}

fn apt_get(config: Option<&Path>) -> Command {
    let mut command = Command::new("apt-get");
    command
        .env("DEBIAN_FRONTEND", "noninteractive")
        .env("LC_ALL", "C");
    if let Some(config) = config {
        command.env("APT_CONFIG", config);
    }
    command
}

/// A suite of the machine's package archive, with its own package lists.
pub(super) struct Archive {
    suite: &'static str,
    dir: PathBuf,
    config: PathBuf,
}

impl Archive {
    pub(super) fn open(suite: &'static str) -> Result<Self> {
        let dir = lab_dir().join("apt").join(suite);
        let archive = Self {
            suite,
            config: dir.join("apt.conf"),
            dir,
        };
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
        let at = archive.dir.display();
        let config = format!(
            "Dir::Etc::SourceList \"/dev/null\";\nDir::Etc::SourceParts \"{at}/sources\";\n\
             Dir::Etc::Preferences \"/dev/null\";\nDir::Etc::PreferencesParts \"{at}/none\";\n\
             Dir::State::Lists \"{at}/lists\";\nDir::Cache \"{at}/cache\";\n\
             Acquire::Languages \"none\";\nAcquire::Retries \"3\";\nAPT::Sandbox::User \"root\";\n"
        );
        fs::write(&archive.config, config).context("cannot write the package settings")?;
        archive.read_lists()?;
        fs::write(fresh, "").context("cannot mark the package lists")?;
        Ok(archive)
    }

    fn read_lists(&self) -> Result<()> {
        print_line(&format!("reading the package lists of {}", self.suite));
        let mut update = apt_get(Some(&self.config));
        process::succeed(
            update.args(["update", "-q", "--error-on=any"]),
            INSTALL_TIMEOUT,
        )
        .map(drop)
    }

    pub(super) fn version(&self, package: &str) -> Result<Option<String>> {
        let mut show = Command::new("apt-cache");
        show.env("APT_CONFIG", &self.config)
            .env("LC_ALL", "C")
            .args(["policy", package]);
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
        let mut depends = Command::new("apt-cache");
        depends.env("APT_CONFIG", &self.config).env("LC_ALL", "C");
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
            let mut download = apt_get(Some(&self.config));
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
