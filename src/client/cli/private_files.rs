//! The place for files with keys, if the user names none.
//!
//! **Invariant**: that is never the working directory, from which `git add .`, `COPY . .` or a bind mount would take them.

use std::fs::DirBuilder;
use std::io;
use std::path::{Path, PathBuf};

use crate::environment::{Environment, directory};

/// Returns a path in the user's state directory. `option` is the one that names another path.
pub(crate) fn default_path(
    environment: &Environment,
    below: &str,
    option: &str,
) -> io::Result<PathBuf> {
    let in_home = || Some(directory(environment, "HOME")?.join(".local/state"));
    let state = directory(environment, "XDG_STATE_HOME").or_else(in_home);
    let state = state.ok_or_else(|| io::Error::other(format!("HOME is not set: use {option}")))?;
    Ok(state.join("flotilla").join(below))
}

/// Creates a directory and its missing parents, which only their owner can open.
pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path).map_err(|error| {
        let text = format!("cannot create {}: {error}", path.display());
        io::Error::new(error.kind(), text)
    })
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_never_relative() {
        for (state, home, expected) in [
            ("/s", "/h", "/s/flotilla/x"),
            ("", "/h", "/h/.local/state/flotilla/x"),
            (".", "/h", "/h/.local/state/flotilla/x"),
            ("", ".", "HOME is not set: use --out"),
        ] {
            let variables = [("XDG_STATE_HOME", state), ("HOME", home)];
            let environment = Environment {
                root: false,
                variables: variables.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
            };
            let found = default_path(&environment, "x", "--out");
            let found = found.map_or_else(|it| it.to_string(), |it| it.display().to_string());
            assert_eq!(found, expected);
        }
    }
}
