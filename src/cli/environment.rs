//! The process environment, from which default paths are derived.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// Facts about the machine and the user's session.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Surroundings {
    /// True if the process runs as root.
    pub root: bool,
    /// The environment.
    pub variables: BTreeMap<String, String>,
}

impl Surroundings {
    /// Reads those of this process. Skips variables that are not valid UTF-8.
    pub fn of_this_process() -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(key, value)| Some((key.into_string().ok()?, value.into_string().ok()?)));
        Self {
            root: rustix::process::geteuid().is_root(),
            variables: variables.collect(),
        }
    }
}

/// A directory from an environment variable. As XDG demands, a relative path is ignored.
pub fn directory(surroundings: &Surroundings, variable: &str) -> Option<PathBuf> {
    surroundings
        .variables
        .get(variable)
        .map(PathBuf::from)
        .filter(|path| path.is_absolute())
}

/// The default socket.
pub fn default_socket(surroundings: &Surroundings) -> Option<PathBuf> {
    if surroundings.root {
        return Some("/run/flotilla.sock".into());
    }
    directory(surroundings, "XDG_RUNTIME_DIR").map(|dir| dir.join("flotilla.sock"))
}
