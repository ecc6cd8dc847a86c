//! Makes the paths in settings absolute.
//!
//! A relative path in a flag or variable starts at the working directory, and one in the settings file starts at the
//! file's directory. `~` is expanded, because shells do not do that in `--data=~/x` or in a file.

use std::io;
use std::path::{Path, PathBuf};

/// A path that cannot be made absolute.
#[derive(Debug, thiserror::Error)]
pub enum PathError {
    /// The path is empty.
    #[error("the path is empty")]
    Empty,
    /// The path begins with `~`, and the home directory is unknown.
    #[error("cannot expand {0}: HOME is not set")]
    NoHome(String),
    /// The working directory is unknown.
    #[error("cannot resolve {path}: {source}")]
    Unresolved {
        /// The path as it was given.
        path: String,
        /// The reason.
        source: io::Error,
    },
}

/// The directories against which relative paths are resolved.
#[derive(Debug, Clone, Copy)]
pub struct Base<'a> {
    /// Empty for the working directory.
    directory: &'a Path,
    home: Option<&'a Path>,
}

impl<'a> Base<'a> {
    /// Returns the base for a flag or variable.
    pub fn working_directory(home: Option<&'a Path>) -> Self {
        let directory = Path::new("");
        Self { directory, home }
    }

    /// Returns the base for a setting in `file`.
    pub fn beside(file: &'a Path, home: Option<&'a Path>) -> Self {
        let directory = file.parent().unwrap_or(Path::new(""));
        Self { directory, home }
    }

    /// Resolves a path to an absolute one.
    pub fn path(self, text: &str) -> Result<PathBuf, PathError> {
        let given = Path::new(text);
        let joined = match (given.strip_prefix("~"), self.home) {
            _ if text.is_empty() => return Err(PathError::Empty),
            _ if given.is_absolute() => return Ok(given.to_owned()),
            (Ok(rest), Some(home)) => home.join(rest),
            (Ok(_), None) => return Err(PathError::NoHome(text.to_owned())),
            (Err(_), _) => self.directory.join(given),
        };
        std::path::absolute(joined).map_err(|source| PathError::Unresolved {
            path: text.to_owned(),
            source,
        })
    }

    /// Lowercases an address's scheme and resolves the paths in `unix://./x.sock` and `tcp://h:1?tls=certs`.
    ///
    /// `unix://run/x.sock` is left to be rejected later, because it most likely lacks its third slash.
    pub fn address(self, text: &str) -> Result<String, PathError> {
        let Some((scheme, rest)) = text.split_once("://") else {
            return Ok(text.to_owned());
        };
        let scheme = scheme.to_ascii_lowercase();
        let is_relative = ["./", "../", "~/"]
            .iter()
            .any(|start| rest.starts_with(start));
        Ok(match (&*scheme, rest.split_once("?tls=")) {
            ("unix", _) if is_relative => format!("unix://{}", self.path(rest)?.display()),
            ("tcp", Some((host, tls))) => format!("tcp://{host}?tls={}", self.path(tls)?.display()),
            _ => format!("{scheme}://{rest}"),
        })
    }
}
