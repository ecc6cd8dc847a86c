//! Builds the programs that run on nodes (`src/node/switch`, `src/node/keeper`) for `switch_image.rs` to embed.
//!
//! They run in otherwise empty containers, so they are linked statically. That takes a nested build with an explicit
//! `--target`, because static linking flags would break procedural macros. A release build gives each program its own
//! profile and features, for small programs. A debug build compiles all together, without optimisation.
//!
//! The target of the outer build is always embedded, so no extra toolchain is needed. Release builds add the other
//! [`ARCHITECTURES`] whose Rust target is installed. With `FLOTILLA_ALL_ARCHITECTURES`, all of them must be built, and
//! with glibc even if the manager uses musl.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The programs, each with its package and its release profile.
const PROGRAMS: [(&str, &str, &str); 3] = [
    (SWITCH, "flotilla-switch", "switch"),
    ("flotilla-agents", "flotilla-switch", "switch"),
    ("flotilla-keeper", "flotilla-keeper", "keeper"),
];
/// Every node gets this program, and no traffic passes through it, so it is optimised for size.
const SWITCH: &str = "flotilla-switch";
const DEBUG_PROFILE: &str = "nodes-debug";
const STATIC_LINKING: &str = "-Ctarget-feature=+crt-static";
const DEBUG_FLAGS: &[&str] = &[STATIC_LINKING];
/// The programs abort on a panic and have no symbols for a backtrace, so they need no index of their unwind tables.
const RELEASE_FLAGS: &[&str] = &[STATIC_LINKING, "-Clink-arg=-Wl,--no-eh-frame-hdr"];
const ARCHITECTURES: [&str; 2] = ["x86_64", "aarch64"];
const ALL_ARCHITECTURES: &str = "FLOTILLA_ALL_ARCHITECTURES";

fn main() {
    for path in [
        "build.rs",
        "../node",
        "../shared/agent",
        "../shared/balancer",
        "../shared/protocol",
        "../shared/sockets",
        "../../Cargo.toml",
        "../../Cargo.lock",
    ] {
        rerun_if_changed(Path::new(path));
    }
    println!("cargo::rerun-if-env-changed={ALL_ARCHITECTURES}");
    let needs_all = env::var_os(ALL_ARCHITECTURES).is_some();
    let own = match needs_all {
        true => cross_build(&variable("CARGO_CFG_TARGET_ARCH")),
        false => build(&variable("TARGET"), None),
    };
    let own = own.expect(
        "the programs for nodes cannot be built: see above. If libraries are missing, install the static C library \
         (Debian: libc6-dev, Fedora: glibc-static)",
    );
    write_all("", own);
    for architecture in ARCHITECTURES {
        let is_wanted = is_release() && variable("CARGO_CFG_TARGET_ARCH") != architecture;
        let programs = is_wanted.then(|| cross_build(architecture)).flatten();
        assert!(
            programs.is_some() || !(is_wanted && needs_all),
            "the programs for {architecture} nodes cannot be built"
        );
        write_all(&format!("-{architecture}"), programs.unwrap_or_default());
    }
}

/// Returns true for `release`, and for the profiles that inherit from it.
fn is_release() -> bool {
    variable("PROFILE") == "release"
}

/// Writes the programs, which are in the order of [`PROGRAMS`]. Missing ones become empty files.
fn write_all(suffix: &str, programs: Vec<Vec<u8>>) {
    let out = PathBuf::from(variable("OUT_DIR"));
    let mut programs = programs.into_iter();
    for (name, ..) in PROGRAMS {
        write(
            &out.join(format!("{name}{suffix}")),
            &programs.next().unwrap_or_default(),
        );
    }
}

/// Builds the programs for another architecture. An incomplete toolchain must not prevent an installation, so it only
/// causes a warning.
fn cross_build(architecture: &str) -> Option<Vec<Vec<u8>>> {
    let target = format!("{architecture}-unknown-linux-gnu");
    if !is_installed(&target) {
        return None;
    }
    let setting = format!(
        "CARGO_TARGET_{}_LINKER",
        target.to_uppercase().replace('-', "_")
    );
    println!("cargo::rerun-if-env-changed={setting}");
    let gcc = format!("{architecture}-linux-gnu-gcc");
    let use_gcc =
        env::var_os(&setting).is_none() && Command::new(&gcc).arg("--version").output().is_ok();
    let programs = build(&target, use_gcc.then_some((&setting, &gcc)));
    if programs.is_none() {
        println!(
            "cargo::warning=the programs for {architecture} nodes are not embedded: install {gcc} and its static C library, or set {setting}"
        );
        // A missing file makes cargo try again in the next build.
        rerun_if_changed(&Path::new(&variable("OUT_DIR")).join("retry"));
    }
    programs
}

fn is_installed(target: &str) -> bool {
    let mut rustc = Command::new(variable("RUSTC"));
    let output = rustc
        .args(["--print", "sysroot"])
        .output()
        .expect("rustc starts");
    let targets = Path::new(String::from_utf8_lossy(&output.stdout).trim()).join("lib/rustlib");
    // `rustup target add` changes this file.
    let components = targets.join("components");
    if components.exists() {
        rerun_if_changed(&components);
    }
    fs::read_dir(targets.join(target).join("lib")).is_ok_and(|mut files| files.next().is_some())
}

/// Returns the programs, or `None` if cargo fails. `linker` is a variable for cargo and its value.
fn build(target: &str, linker: Option<(&str, &str)>) -> Option<Vec<Vec<u8>>> {
    // `target/[TARGET/]PROFILE/build/PACKAGE/HASH/out`: all profiles and targets share one copy.
    let target_dir = Path::new(&variable("OUT_DIR"))
        .ancestors()
        .skip(5)
        .find(|it| !it.ends_with(variable("TARGET")))
        .expect("a target directory")
        .join("switch");
    let mut programs = Vec::new();
    for batch in PROGRAMS.chunks(if is_release() { 1 } else { PROGRAMS.len() }) {
        let (first, _, release_profile) = batch[0];
        let (profile, flags) = if is_release() {
            (release_profile, RELEASE_FLAGS)
        } else {
            (DEBUG_PROFILE, DEBUG_FLAGS)
        };
        let mut cargo = Command::new(variable("CARGO"));
        cargo
            .args(["build", "--quiet"])
            .args(
                batch
                    .iter()
                    .flat_map(|(name, package, _)| ["--package", package, "--bin", name]),
            )
            .args(["--profile", profile, "--target", target, "--target-dir"])
            .arg(&target_dir)
            .envs(linker)
            .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"))
            // The outer build lints these packages.
            .env_remove("RUSTC_WORKSPACE_WRAPPER");
        if is_release() && first == SWITCH {
            cargo.env("CARGO_PROFILE_SWITCH_OPT_LEVEL", "s");
        }
        // `ring` watches it, and would be rebuilt for each profile of the outer build.
        cargo.env_remove("OUT_DIR");
        cargo
            .status()
            .expect("cargo starts")
            .success()
            .then_some(())?;
        programs.extend(batch.iter().map(|(name, ..)| {
            let built = target_dir.join(target).join(profile).join(name);
            fs::read(&built).unwrap_or_else(|error| panic!("{}: {error}", built.display()))
        }));
    }
    Some(programs)
}

fn rerun_if_changed(path: &Path) {
    println!("cargo::rerun-if-changed={}", path.display());
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| panic!("cargo sets {name}"))
}

fn write(path: &Path, content: &[u8]) {
    fs::write(path, content).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
}
