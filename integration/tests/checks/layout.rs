//! Checks that the directories below `src/` show where code runs.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

const SHARED: &str = "shared";
const GROUPS: [&str; 4] = [SHARED, "manager", "node", "client"];

/// Returns the group of a crate's directory, or `None` for the program and its tests.
fn group_of(root: &Path, path: &Path) -> Option<&'static str> {
    let path = path.strip_prefix(root).ok()?;
    if path.starts_with("api-compat") || path.starts_with("raft-store") {
        return Some(SHARED);
    }
    let path = path.strip_prefix("src").ok()?;
    GROUPS.into_iter().find(|group| path.starts_with(group))
}

#[test]
fn crates_depend_only_on_their_own_group_and_on_shared_crates() -> Result<()> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--locked", "--no-deps", "--format-version=1"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{errors}");
    let metadata: Value = serde_json::from_slice(&output.stdout)?;
    let root = Path::new(metadata["workspace_root"].as_str().context("no root")?);

    let mut checked = 0;
    for package in metadata["packages"].as_array().context("no packages")? {
        let manifest = package["manifest_path"].as_str().context("no manifest")?;
        let Some(group) = group_of(root, Path::new(manifest)) else {
            continue;
        };
        let dependencies = package["dependencies"].as_array();
        for dependency in dependencies.context("no dependencies")? {
            let Some(path) = dependency["path"].as_str() else {
                continue;
            };
            let used = group_of(root, Path::new(path));
            ensure!(
                used == Some(group) || used == Some(SHARED) || dependency["kind"] == "dev",
                "{manifest} must not depend on {path}"
            );
            checked += 1;
        }
    }
    ensure!(checked > 0, "no dependency between our crates was found");
    Ok(())
}
