//! Checks that `integration/features` is complete.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Result, ensure};

/// Returns the lines of `cargo tree`, each with a crate and its features.
fn crates(arguments: &[&str]) -> Result<BTreeSet<String>> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--prefix=none", "--format={p} [{f}]"])
        .args(arguments)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{errors}");
    let text = String::from_utf8(output.stdout)?;
    let lines = text.lines().filter(|line| !line.is_empty());
    Ok(lines.map(|line| line.replace(" (*)", "")).collect())
}

#[test]
fn every_build_uses_the_features_of_the_workspace() -> Result<()> {
    let shared = crates(&["--workspace"])?;
    let members = crates(&["--workspace", "--depth=0"])?;
    let packages = members.iter().filter_map(|line| line.split(' ').next());
    let tests = packages.map(|package| format!("--package={package}"));
    // Without a package or development dependencies, this is what `cargo build` compiles.
    for selection in tests.chain(["--edges=normal,build".to_owned()]) {
        let own = crates(&[&selection])?;
        let name = |line: &str| line.split(" [").next().map(str::to_owned);
        let different = BTreeSet::from_iter(own.difference(&shared).map(|it| name(it)));
        let missing = Vec::from_iter(shared.iter().filter(|it| different.contains(&name(it))));
        ensure!(
            missing.is_empty(),
            "{selection} builds other features. The package needs `workspace-features` as a development dependency, \
             and integration/features/Cargo.toml needs {missing:#?}"
        );
    }
    Ok(())
}
