//! Finds the program that a host gets: a Debian package, a release archive, or a copy of the running program.

use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::Args;

use super::host::Facts;

/// The names of each architecture: the kernel's, and Debian's.
const ARCHITECTURES: [[&str; 2]; 2] = [["x86_64", "amd64"], ["aarch64", "arm64"]];

/// The running program.
#[derive(Debug)]
pub struct OwnProgram {
    /// Its version, such as `0.4.0`.
    pub version: String,
    /// Its systemd unit, if it contains the manager.
    pub unit: Option<&'static str>,
}

/// The option that names packages.
#[derive(Debug, Args)]
pub(super) struct PackageFiles {
    /// The .deb or .tar.gz of a release (repeatable, one for each architecture) [default: this version's file in the
    /// working directory or beside this program, else a copy of this program]
    #[arg(long = "package", value_name = "FILE")]
    files: Vec<PathBuf>,
}

/// A program for a host.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub(super) enum Package {
    #[display("{}", _0.display())]
    Debian(PathBuf),
    #[display("{}", _0.display())]
    Archive(PathBuf),
    /// The running program, with this unit.
    #[display("a copy of this program")]
    Own(&'static str),
}

impl PackageFiles {
    /// Returns the available packages, the preferred ones first.
    pub(super) fn find(&self, own: &OwnProgram) -> Result<Vec<Package>> {
        for file in &self.files {
            let is_file = fs::metadata(file)
                .with_context(|| format!("cannot read {}", file.display()))?
                .is_file();
            ensure!(is_file, "{} is not a file", file.display());
        }
        let mut files = self.files.clone();
        if files.is_empty() {
            let program = std::env::current_exe()?;
            for directory in [Path::new(".")].into_iter().chain(program.parent()) {
                let entries = fs::read_dir(directory).into_iter().flatten().flatten();
                let paths = entries.map(|it| it.path());
                files.extend(paths.filter(|it| is_release(&file_name(it), &own.version)));
            }
            // The latest revision of a Debian package comes first.
            files.sort_by_key(|it| std::cmp::Reverse(file_name(it)));
        }
        let mut all: Vec<_> = files.into_iter().map(Package::of_file).collect();
        all.sort_by_key(|it| !matches!(it, Package::Debian(_)));
        all.extend(own.unit.filter(|_| self.files.is_empty()).map(Package::Own));
        Ok(all)
    }

    /// Returns true if the user has named packages.
    pub(super) fn are_given(&self) -> bool {
        !self.files.is_empty()
    }
}

/// Returns the first package that a host can install.
pub(super) fn choose<'a>(all: &'a [Package], host: &Facts) -> Result<&'a Package> {
    let format = match host.get("program") {
        "/usr/bin/flotilla" => ".deb",
        "" if host.has("has-dpkg") => ".deb or .tar.gz",
        _ => ".tar.gz",
    };
    let fits = |package: &&Package| {
        let suffix = if package.format() == "deb" {
            ".deb"
        } else {
            ".tar.gz"
        };
        format.contains(suffix) && package.is_for(host.get("machine"))
    };
    all.iter().find(fits).with_context(|| {
        format!(
            "{} needs a release's {format} for {}: name it with --package",
            host.name,
            host.get("machine")
        )
    })
}

impl Package {
    fn of_file(path: PathBuf) -> Self {
        match file_name(&path).ends_with(".deb") {
            true => Self::Debian(path),
            false => Self::Archive(path),
        }
    }

    /// Returns the format's name in `host.sh`.
    pub(super) const fn format(&self) -> &'static str {
        match self {
            Self::Debian(_) => "deb",
            Self::Archive(_) | Self::Own(_) => "archive",
        }
    }

    /// Opens the content. The running program is packed like a release archive.
    pub(super) fn open(&self) -> io::Result<File> {
        let unit = match self {
            Self::Debian(path) | Self::Archive(path) => return File::open(path),
            Self::Own(unit) => unit,
        };
        let mut archive = tar::Builder::new(tempfile::tempfile()?);
        archive.append_path_with_name(std::env::current_exe()?, "release/flotilla")?;
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_size(unit.len() as u64);
        archive.append_data(&mut header, "release/flotilla.service", unit.as_bytes())?;
        let mut file = archive.into_inner()?;
        file.rewind()?;
        Ok(file)
    }

    /// Returns false if the package is for another architecture. A file's name may have none.
    fn is_for(&self, machine: &str) -> bool {
        let (Self::Debian(path) | Self::Archive(path)) = self else {
            return machine == std::env::consts::ARCH;
        };
        let name = file_name(path);
        let named = ARCHITECTURES
            .iter()
            .find(|names| names.iter().any(|it| name.contains(it)));
        named.is_none_or(|names| names.contains(&machine))
    }
}

fn file_name(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .to_lowercase()
}

/// Returns true for the names that `.ci/release` gives to the manager's packages.
fn is_release(name: &str, version: &str) -> bool {
    let debian = format!("flotilla_{}-", version.replacen('-', "~", 1));
    (name.starts_with(&debian) && name.ends_with(".deb"))
        || (name.starts_with(&format!("flotilla-{version}-linux-")) && name.ends_with(".tar.gz"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_gets_its_architecture_in_the_format_that_it_has() {
        let files = [
            "flotilla_1.0.0-1_amd64.deb",
            "flotilla-1.0.0-linux-x86_64.tar.gz",
            "flotilla_1.0.0-1_arm64.deb",
        ];
        assert!(
            files
                .iter()
                .all(|it| is_release(it, "1.0.0") && !is_release(it, "1.0"))
        );
        assert!(!is_release(
            "flotilla-client-1.0.0-linux-x86_64.tar.gz",
            "1.0.0"
        ));
        let all = files.map(|it| Package::of_file(it.into()));
        let check = |facts: &str| {
            let chosen = choose(&all, &Facts::parse("a", &facts.replace(' ', "\n")));
            chosen.map_or_else(|error| error.to_string(), ToString::to_string)
        };
        assert_eq!(check("machine=x86_64 has-dpkg=1"), files[0]);
        assert_eq!(check("machine=x86_64"), files[1]);
        assert_eq!(
            check("machine=x86_64 has-dpkg=1 program=/usr/local/bin/flotilla"),
            files[1]
        );
        assert_eq!(check("machine=aarch64 program=/usr/bin/flotilla"), files[2]);
        assert_eq!(
            check("machine=aarch64"),
            "a needs a release's .tar.gz for aarch64: name it with --package"
        );
    }
}
