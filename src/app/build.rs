//! Builds the switch (`src/switch`) for `switch_image.rs` to embed.
//!
//! The switch runs in an otherwise empty container, so it is linked statically and optimised for size. That takes a
//! separate profile and an explicit `--target`, because static linking flags would break procedural macros. The target
//! is that of the outer build, so no extra toolchain is needed.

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
    let target_dir = out
        .ancestors()
        .nth(4)
        .expect("a target directory")
        .join("switch");
    let target = variable("TARGET");
    let mut cargo = Command::new(variable("CARGO"));
    cargo
        .args(["build", "--quiet", "--package", PACKAGE, "--bin", PACKAGE])
        .args(["--profile", PROFILE, "--target", &target, "--target-dir"])
        .arg(&target_dir)
        .env("CARGO_ENCODED_RUSTFLAGS", "-Ctarget-feature=+crt-static")
        // Clippy's wrapper would only check the switch, not build it.
        .env_remove("RUSTC_WORKSPACE_WRAPPER");
    let status = cargo.status().expect("cargo starts");
    assert!(
        status.success(),
        "the switch cannot be built: see above. If libraries are missing, install the static C library \
         (Debian: libc6-dev, Fedora: glibc-static)"
    );
    let built = target_dir.join(target).join(PROFILE).join(PACKAGE);
    copy(&built, &out.join(PACKAGE));
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| panic!("cargo sets {name}"))
}

fn copy(from: &Path, to: &Path) {
    fs::copy(from, to).unwrap_or_else(|error| panic!("{}: {error}", from.display()));
}
