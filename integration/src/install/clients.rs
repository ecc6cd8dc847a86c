//! The docker CLI, compose and buildx that tests run. They come from conda-forge, which has newer ones than Debian.
//!
//! **Invariant**: a run never uses other clients than the requested ones without reporting it.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result};

use super::{
    Engine, EngineVersion, INSTALL_TIMEOUT, Unavailable, client, engine, is_required, print_line,
};
use crate::process;

/// A set of client versions: its directory below the lab directory, and its packages.
type Generation = (&'static str, fn(&Path) -> Result<()>);

const CURRENT: Generation = ("clients-29", |root| {
    install(root, &["docker-cli=29", "docker-compose=5"])
});
const PREVIOUS: Generation = ("clients-28", |root| {
    install(root, &["docker-cli=28", "docker-compose=2.40"])
});
const BUILDX: &str = "docker-buildx";

/// Returns the current clients, or the previous ones if `FLOTILLA_CLIENTS=previous`. Installs them if needed.
///
/// If they cannot be installed, this falls back to the clients that come with the engine, unless
/// `FLOTILLA_LAB=required`.
pub fn clients() -> Result<Engine, Unavailable> {
    static CLIENTS: OnceLock<Result<Engine, Unavailable>> = OnceLock::new();
    CLIENTS.get_or_init(find).clone()
}

fn find() -> Result<Engine, Unavailable> {
    let fallback = engine(EngineVersion::Current)?;
    let (name, install) = match std::env::var("FLOTILLA_CLIENTS").as_deref() {
        Ok("previous") => PREVIOUS,
        Ok("current") | Err(_) => CURRENT,
        Ok(other) => {
            return Err(Unavailable(format!(
                "invalid FLOTILLA_CLIENTS `{other}`: use `current` or `previous`"
            )));
        }
    };
    match client(name, install) {
        Ok(root) => Ok(Engine { root }),
        Err(reason) if is_required() => Err(reason),
        Err(reason) => {
            let root = fallback.root().display();
            print_line(&format!("{reason}; using the clients below {root} instead"));
            Ok(fallback)
        }
    }
}

/// Installs the packages and buildx, and lays them out as Debian does.
fn install(root: &Path, packages: &[&str]) -> Result<()> {
    print_line(&format!(
        "installing {} with micromamba",
        packages.join(", ")
    ));
    if root.exists() {
        fs::remove_dir_all(root).context("cannot remove an incomplete installation")?;
    }
    let environment = root.join("usr");
    let plugins = root.join("usr/lib/docker/cli-plugins");
    let mut create = Command::new("micromamba");
    create
        .args(["create", "--yes", "--quiet", "--channel=conda-forge"])
        .arg("--prefix")
        .arg(&environment)
        .args(packages)
        .arg(format!("{BUILDX}>=0.34"));
    process::succeed(&mut create, INSTALL_TIMEOUT)?;
    fs::create_dir_all(&plugins)?;
    let compose = environment.join("bin/docker-compose");
    symlink(compose, plugins.join("docker-compose"))?;
    link_buildx(&environment, &plugins.join(BUILDX))
}

/// conda-forge's buildx reports version 0.0.0, and compose refuses to build with it. This plugin reports the version of
/// the package, and passes everything else to the program unchanged.
fn link_buildx(environment: &Path, plugin: &Path) -> Result<()> {
    let version = fs::read_dir(environment.join("conda-meta"))?
        .flatten()
        .find_map(|record| {
            let name = record.file_name().into_string().ok()?;
            let (version, _) = name.strip_prefix("docker-buildx-")?.split_once('-')?;
            Some(version.to_owned())
        })
        .context("buildx was not installed")?;
    let metadata = serde_json::json!({
        "SchemaVersion": "0.1.0",
        "Vendor": "Docker Inc.",
        "Version": format!("v{version}"),
        "ShortDescription": "Docker Buildx",
    });
    let program = environment.join("bin").join(BUILDX);
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = docker-cli-plugin-metadata ] || exec '{}' \"$@\"\necho '{metadata}'\n",
        program.display()
    );
    fs::write(plugin, script)?;
    Ok(fs::set_permissions(
        plugin,
        fs::Permissions::from_mode(0o755),
    )?)
}
