//! Passes the commit that is built to `main.rs`, as `FLOTILLA_COMMIT`. It is empty outside a git checkout.
//!
//! This is the last crate to be built, so a new commit compiles nothing else again.

use std::path::Path;
use std::process::Command;

fn main() {
    // Without this check, unpacked sources would report the commit of any repository around them.
    let commit = Path::new(".git").exists().then(commit).flatten();
    println!("cargo::rerun-if-changed=src/build.rs");
    println!(
        "cargo::rustc-env=FLOTILLA_COMMIT={}",
        commit.unwrap_or_default()
    );
}

fn commit() -> Option<String> {
    // Branches are in one of these, depending on the repository's format.
    for name in ["HEAD", "refs/heads", "packed-refs", "reftable"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // A missing path would run this script in every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
