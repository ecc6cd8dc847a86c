//! The process environment, from which default paths are derived.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// The privileges and environment variables of a process.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Environment {
    /// True if the process runs as root.
    pub root: bool,
    /// The environment.
    pub variables: BTreeMap<String, String>,
}

impl Environment {
    /// Captures the current process's environment, skipping variables that are not valid UTF-8.
    pub fn of_this_process() -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(key, value)| Some((key.into_string().ok()?, value.into_string().ok()?)));
        Self {
            root: rustix::process::geteuid().is_root(),
            variables: variables.collect(),
        }
    }
}

/// Returns the directory in an environment variable. Ignores relative paths, as XDG requires.
pub fn directory(environment: &Environment, variable: &str) -> Option<PathBuf> {
    environment
        .variables
        .get(variable)
        .map(PathBuf::from)
        .filter(|path| path.is_absolute())
}

/// Returns the manager's default socket path.
pub fn default_socket(environment: &Environment) -> Option<PathBuf> {
    if environment.root {
        return Some("/run/flotilla.sock".into());
    }
    directory(environment, "XDG_RUNTIME_DIR").map(|dir| dir.join("flotilla.sock"))
}
