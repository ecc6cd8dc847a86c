//! The process environment, from which default paths are derived.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// The default socket of a manager that runs as root.
pub(crate) const ROOT_SOCKET: &str = "/run/flotilla.sock";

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
        let mut variables: BTreeMap<_, _> = variables.collect();
        // Docker ignores HOME on Windows.
        if let Some(home) = variables.get("USERPROFILE").filter(|_| cfg!(windows)) {
            variables.insert("HOME".to_owned(), home.clone());
        }
        Self {
            root: is_root(),
            variables,
        }
    }
}

/// Returns true if the process runs as root.
pub(crate) fn is_root() -> bool {
    #[cfg(unix)]
    return rustix::process::geteuid().is_root();
    #[cfg(windows)]
    return false;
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
        return Some(ROOT_SOCKET.into());
    }
    directory(environment, "XDG_RUNTIME_DIR").map(|dir| dir.join("flotilla.sock"))
}
