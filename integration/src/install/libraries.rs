//! The clients that pip and npm install.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::apt::install_packages;
use super::{COMMAND_TIMEOUT, Engine, INSTALL_TIMEOUT, Unavailable, client, print_line};
use crate::process;

/// Returns the path of docker-compose 1.29.2, the last version in Python, in its own environment.
pub fn old_compose() -> Result<PathBuf, Unavailable> {
    let root = client("old-compose", install_old_compose)?;
    Ok(root.join("bin/docker-compose"))
}

/// Returns the Python of an environment with docker-py 5.
pub fn docker_py_5() -> Result<PathBuf, Unavailable> {
    // It is a dependency of the old compose.
    let root = client("old-compose", install_old_compose)?;
    Ok(root.join("bin/python"))
}

/// Returns the Python of an environment with docker-py 7.
pub fn docker_py() -> Result<PathBuf, Unavailable> {
    let root = client("docker-py", install_docker_py)?;
    Ok(root.join("bin/python"))
}

/// Returns a directory in which `node` finds dockerode 5.
pub fn dockerode() -> Result<PathBuf, Unavailable> {
    client("dockerode", install_dockerode)
}

/// Returns the Python of an environment with testcontainers 4.
pub fn testcontainers_python() -> Result<PathBuf, Unavailable> {
    let root = client("testcontainers-python", install_testcontainers_python)?;
    Ok(root.join("bin/python"))
}

/// Returns a directory in which `node` finds testcontainers 10.
pub fn testcontainers_node() -> Result<PathBuf, Unavailable> {
    client("testcontainers-node", install_testcontainers_node)
}

/// Returns a directory in which `node` finds playwright-core and axe-core. `chromium-headless-shell` is on the path
/// then.
pub fn browser() -> Result<PathBuf, Unavailable> {
    client("browser", install_browser)
}

fn install_docker_py(root: &Path) -> Result<()> {
    create_venv(root)?;
    print_line("installing docker-py with pip");
    pip(root, &["docker~=7.1"])
}

fn install_testcontainers_python(root: &Path) -> Result<()> {
    create_venv(root)?;
    print_line("installing testcontainers with pip");
    pip(root, &["testcontainers~=4.15"])
}

fn install_dockerode(root: &Path) -> Result<()> {
    print_line("installing dockerode with npm");
    npm(root, &["dockerode@5", "tar-stream@3"])
}

fn install_testcontainers_node(root: &Path) -> Result<()> {
    print_line("installing testcontainers with npm");
    // The last version that Debian's Node can run.
    npm(root, &["testcontainers@10"])
}

fn install_browser(root: &Path) -> Result<()> {
    let machine = Engine { root: "/".into() };
    if machine.program("chromium-headless-shell").is_err() {
        print_line("installing chromium with apt-get");
        install_packages(&["chromium-headless-shell", "fonts-liberation"])?;
    }
    print_line("installing playwright-core and axe-core with npm");
    // Debian's Node can run this playwright. A newer axe may have new rules.
    npm(root, &["playwright-core@1.56", "axe-core@4.14"])
}

fn npm(root: &Path, packages: &[&str]) -> Result<()> {
    let machine = Engine { root: "/".into() };
    if machine.program("node").is_err() || machine.program("npm").is_err() {
        print_line("installing nodejs and npm with apt-get");
        install_packages(&["nodejs", "npm"])?;
    }
    fs::create_dir_all(root).with_context(|| format!("cannot create {}", root.display()))?;
    let mut npm = Command::new("npm");
    // Its optional SSH dependencies would have to be compiled.
    npm.args(["install", "--no-audit", "--no-fund", "--ignore-scripts"])
        .args(["--omit=optional", "--prefix"])
        .arg(root)
        .args(packages);
    process::succeed(&mut npm, INSTALL_TIMEOUT).map(drop)
}

fn install_old_compose(root: &Path) -> Result<()> {
    create_venv(root)?;
    print_line("installing docker-compose 1.29.2 with pip");
    // It requires PyYAML below 6, which no longer builds. The newer version works too.
    pip(
        root,
        &["--no-deps", "docker-compose==1.29.2", "docker==5.0.3"],
    )?;
    pip(
        root,
        &[
            "setuptools<81",
            "pyyaml<7",
            "requests<2.32",
            "urllib3<2",
            "websocket-client<1",
            "docopt<1",
            "dockerpty<1",
            "python-dotenv<1",
            "distro<2",
            "texttable<2",
            "jsonschema<4",
            "cached-property<2",
            "paramiko<4",
            "six<2",
        ],
    )
}

/// Creates an empty Python environment.
pub(super) fn create_venv(root: &Path) -> Result<()> {
    // A minimal Debian has neither Python nor `venv`.
    let mut venv_check = Command::new("python3");
    venv_check.args(["-c", "import venv, ensurepip"]);
    if process::succeed(&mut venv_check, COMMAND_TIMEOUT).is_err() {
        print_line("installing python3-venv with apt-get");
        install_packages(&["python3-venv"])?;
    }
    let mut venv = Command::new("python3");
    process::succeed(
        venv.args(["-m", "venv", "--clear"]).arg(root),
        INSTALL_TIMEOUT,
    )
    .map(drop)
}

pub(super) fn pip(root: &Path, packages: &[&str]) -> Result<()> {
    let mut pip = Command::new(root.join("bin/pip"));
    pip.args(["install", "-q", "--disable-pip-version-check"]);
    process::succeed(pip.args(packages), INSTALL_TIMEOUT).map(drop)
}
