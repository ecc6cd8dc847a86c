//! Builds the switch (`src/switch`), which `switch_image.rs` puts into the program.
//!
//! The switch runs in a container without any other file, so it is linked statically, and as small as can be. That needs a
//! target and a profile of its own: flags for static linking would break procedural macros of the same build. It takes the
//! target of this build, so nothing has to be installed for it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const PACKAGE: &str = "flotilla-switch";
const PROFILE: &str = "switch";

fn main() {
    for path in [
        "build.rs",
        "../switch",
        "../../Cargo.toml",
        "../../Cargo.lock",
    ] {
        println!("cargo::rerun-if-changed={path}");
    }
    let out = PathBuf::from(variable("OUT_DIR"));
    // `target/PROFILE/build/PACKAGE/out`: all profiles share one copy.
    let target_folder = out
        .ancestors()
        .nth(4)
        .expect("a target folder")
        .join("switch");
    let target = variable("TARGET");
    let mut cargo = Command::new(variable("CARGO"));
    cargo
        .args(["build", "--quiet", "--package", PACKAGE, "--bin", PACKAGE])
        .args(["--profile", PROFILE, "--target", &target, "--target-dir"])
        .arg(&target_folder)
        .env("CARGO_ENCODED_RUSTFLAGS", "-Ctarget-feature=+crt-static")
        // `cargo clippy` would have it checked and not built.
        .env_remove("RUSTC_WORKSPACE_WRAPPER");
    let status = cargo.status().expect("cargo starts");
    assert!(
        status.success(),
        "the switch cannot be built: see above. If libraries are missing, install the static C library \
         (Debian: libc6-dev, Fedora: glibc-static)"
    );
    let built = target_folder.join(target).join(PROFILE).join(PACKAGE);
    copy(&built, &out.join(PACKAGE));
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| panic!("cargo sets {name}"))
}

fn copy(from: &Path, to: &Path) {
    fs::copy(from, to).unwrap_or_else(|error| panic!("{}: {error}", from.display()));
}
