//! Provides the engines, the stock CLI and the image.
//!
//! The packages are unpacked, not installed, below the lab directory, also if the machine has an engine of its own.
//! This happens once per machine; other processes wait meanwhile. Only `iproute2`, `iptables`, `procps`,
//! `libfaketime`, Chromium and, for clients in other languages, `python3-venv`, `nodejs` and `npm` are installed.
//!
//! **Invariant**: a directory with its final name is complete; an incomplete directory has another name.

mod apt;
mod clients;
mod debian;
mod libraries;
mod sources;
mod stand_ins;
mod storage;
mod strict_clients;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;
use std::{fmt, thread};

use anyhow::{Context, Result, anyhow, bail};

pub use clients::clients;

use self::apt::{Archive, install_packages};
pub use self::debian::Debian;
pub use self::libraries::{
    browser, docker_py, docker_py_5, dockerode, old_compose, testcontainers_node,
    testcontainers_python,
};
pub use self::stand_ins::stand_ins;
pub(crate) use self::storage::xfs_io;
pub use self::storage::{mariadb_image, mkfs_xfs, restic, seaweedfs, stateful_images};
pub use self::strict_clients::{openapi_document, strict_python};
use crate::lab::network;
use crate::process;

/// The Debian suite with the old engine, and with a runc that works with its older libc.
const OLD_SUITE: &str = "bookworm";
/// Debian suites that may have the recent engine, in order of preference.
const NEW_SUITES: [&str; 2] = ["forky", "sid"];
const RECENT_MAJOR: u32 = 28;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

/// The engine version of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum EngineVersion {
    /// A recent one (28 or newer).
    #[default]
    Current,
    /// The oldest that is supported: 20.10, API 1.41.
    Old,
}

/// The reason why no lab can run on this machine, with advice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unavailable(pub(crate) String);

impl fmt::Display for Unavailable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Unavailable {}

/// The programs of one engine: a root directory with `usr/bin`, `usr/sbin` and so on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Engine {
    root: PathBuf,
}

impl Engine {
    /// Returns the root directory.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the directories with programs, in order of preference.
    #[must_use]
    pub fn programs(&self) -> Vec<PathBuf> {
        ["usr/local/sbin", "usr/local/bin", "usr/sbin", "usr/bin"]
            .map(|dir| self.root.join(dir))
            .to_vec()
    }

    /// Returns the directories with plugins of the CLI (compose, buildx).
    #[must_use]
    pub fn plugins(&self) -> Vec<PathBuf> {
        [
            "usr/local/lib",
            "usr/local/libexec",
            "usr/libexec",
            "usr/lib",
        ]
        .map(|dir| self.root.join(dir).join("docker/cli-plugins"))
        .to_vec()
    }

    /// Returns the path of one program.
    pub fn program(&self, name: &str) -> Result<PathBuf> {
        let found = self
            .programs()
            .into_iter()
            .map(|dir| dir.join(name))
            .find(|path| path.is_file());
        found.with_context(|| format!("there is no `{name}` below {}", self.root.display()))
    }
}

/// Returns the lab directory: `$FLOTILLA_LAB_DIR`, else `/var/tmp/flotilla-lab`. It must be short, because socket paths
/// are limited.
#[must_use]
pub fn lab_dir() -> PathBuf {
    std::env::var_os("FLOTILLA_LAB_DIR")
        .map_or_else(|| PathBuf::from("/var/tmp/flotilla-lab"), PathBuf::from)
}

/// Returns the reason why no lab can run here, as far as that is known without a download.
#[must_use]
pub fn impossible() -> Option<Unavailable> {
    static ANSWER: OnceLock<Option<Unavailable>> = OnceLock::new();
    ANSWER.get_or_init(examine).clone()
}

/// Returns true if a missing lab or client is a failure: `FLOTILLA_LAB=required`.
pub(crate) fn is_required() -> bool {
    std::env::var_os("FLOTILLA_LAB").is_some_and(|value| value == "required")
}

fn examine() -> Option<Unavailable> {
    if std::env::var_os("FLOTILLA_LAB").is_some_and(|value| value == "off") {
        return Some(Unavailable("FLOTILLA_LAB=off".into()));
    }
    if !cfg!(target_os = "linux") {
        return Some(Unavailable("a lab of real engines needs Linux".into()));
    }
    if !rustix::process::geteuid().is_root() {
        return Some(Unavailable(
            "a lab of real engines needs root: run the tests as root (or with sudo -E)".into(),
        ));
    }
    let script = "mount -t tmpfs tmpfs /run && mkdir /run/u /run/w /run/m && \
                  mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/u,workdir=/run/w /run/m";
    let mut probe = Command::new("unshare");
    probe.args([
        "--net",
        "--mount",
        "--uts",
        "--ipc",
        "--pid",
        "--fork",
        "--mount-proc",
        "sh",
        "-c",
        script,
    ]);
    match process::succeed(&mut probe, COMMAND_TIMEOUT) {
        Ok(_) => None,
        Err(error) => Some(Unavailable(format!(
            "a lab needs namespaces and overlayfs, which this machine refuses (in a container: run it privileged): {error:#}"
        ))),
    }
}

/// Returns the programs of one engine version. Installs them if needed.
pub fn engine(version: EngineVersion) -> Result<Engine, Unavailable> {
    type Known = Vec<(EngineVersion, Result<Engine, Unavailable>)>;
    static KNOWN: Mutex<Known> = Mutex::new(Vec::new());
    let mut known = KNOWN
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner);
    if let Some((_, engine)) = known.iter().find(|(of, _)| *of == version) {
        return engine.clone();
    }
    let engine = match impossible() {
        Some(reason) => Err(reason),
        None => prepare(version)
            .map_err(|error| Unavailable(format!("the lab cannot be installed: {error:#}"))),
    };
    known.push((version, engine.clone()));
    engine
}

/// Returns the image `busybox:latest` as a file for `docker load`; its ID is the same on every engine.
pub fn busybox() -> Result<PathBuf, Unavailable> {
    engine(EngineVersion::Current)?;
    let path = lab_dir().join("busybox.tar");
    let created = if path.is_file() {
        Ok(())
    } else {
        locked(|| build_busybox(&path))
    };
    created
        .map(|()| path)
        .map_err(|error| Unavailable(format!("the busybox image cannot be built: {error:#}")))
}

/// Returns the path of Docker's registry program.
pub fn registry() -> Result<PathBuf, Unavailable> {
    if let Some(reason) = impossible() {
        return Err(reason);
    }
    let root = lab_dir().join("registry");
    let created = locked(|| {
        if root.is_dir() {
            Ok(())
        } else {
            unpack_registry(&root)
        }
    });
    let program = root.join("usr/bin/docker-registry");
    created
        .map(|()| program)
        .map_err(|error| Unavailable(format!("the registry cannot be installed: {error:#}")))
}

/// Returns the programs of OpenSSH, for client and server.
pub fn ssh() -> Result<Engine, Unavailable> {
    if let Some(reason) = impossible() {
        return Err(reason);
    }
    let root = lab_dir().join("ssh");
    let created = locked(|| {
        if root.is_dir() {
            Ok(())
        } else {
            unpack_ssh(&root)
        }
    });
    created
        .map(|()| Engine { root })
        .map_err(|error| Unavailable(format!("OpenSSH cannot be installed: {error:#}")))
}

/// Returns the directory with nginx as `usr/sbin/nginx`, and with `nginx.tar`, the files of an image of it.
pub fn nginx() -> Result<PathBuf, Unavailable> {
    client("nginx", |root| {
        print_line("fetching nginx (about 1 MB)");
        fs::create_dir_all(root)?;
        Archive::open(OLD_SUITE)?.unpack(&["nginx"], root)?;
        let mut make = Command::new("sh");
        make.args(["-c", include_str!("nginx.sh"), "image"]);
        process::succeed(make.arg(root), INSTALL_TIMEOUT).map(drop)
    })
}

/// Returns the directory with `pebble`, an ACME test CA, and its name server `pebble-challtestsrv`.
pub fn pebble() -> Result<PathBuf, Unavailable> {
    let root = client("pebble", |root| {
        print_line("fetching pebble (about 5 MB)");
        fs::create_dir_all(root)?;
        Archive::open(OLD_SUITE)?.unpack(&["pebble"], root)
    })?;
    Ok(root.join("usr/bin"))
}

/// Returns the directory with a `pebble` that has ACME Renewal Information, which the one of [`pebble`] lacks.
pub fn recent_pebble() -> Result<PathBuf, Unavailable> {
    let root = client("recent-pebble", |root| {
        print_line("fetching a recent pebble (about 5 MB)");
        fs::create_dir_all(root)?;
        unpack_recent("pebble", root)
    })?;
    Ok(root.join("usr/bin"))
}

/// Returns the path of Traefik.
pub fn traefik() -> Result<PathBuf, Unavailable> {
    Ok(from_conda_forge("traefik", "3.7.1")?.join("bin/traefik"))
}

/// Returns the path of act, which runs the workflows of GitHub Actions.
pub fn act() -> Result<PathBuf, Unavailable> {
    Ok(from_conda_forge("act", "0.2.87")?.join("bin/act"))
}

/// Returns the path of Buildbot. Its worker and its Docker client are installed too.
pub fn buildbot() -> Result<PathBuf, Unavailable> {
    client("buildbot", |root| {
        print_line("installing Buildbot with apt-get");
        install_packages(&["buildbot", "buildbot-worker", "python3-docker"])?;
        Ok(fs::create_dir_all(root)?)
    })?;
    Ok("/usr/bin/buildbot".into())
}

/// Returns the path of Prometheus.
pub fn prometheus() -> Result<PathBuf, Unavailable> {
    Ok(from_conda_forge("prometheus", "2.34.0")?.join("bin/prometheus"))
}

/// Returns the path of `promtool`.
pub fn promtool() -> Result<PathBuf, Unavailable> {
    let root = client("promtool", |root| {
        print_line("fetching promtool (about 20 MB)");
        fs::create_dir_all(root)?;
        unpack_recent("promtool", root)
    })?;
    Ok(root.join("usr/bin/promtool"))
}

/// Returns a command that runs Debian's Alertmanager.
pub fn alertmanager() -> Result<Command, Unavailable> {
    const NAME: &str = "prometheus-alertmanager";
    let root = client(NAME, |root| {
        print_line("fetching Alertmanager (about 10 MB)");
        fs::create_dir_all(root)?;
        unpack_recent(NAME, root)
    })?;
    // The path of its templates is fixed.
    let script =
        format!(r#"mount --bind "$0/usr/share" /usr/share && exec "$0/usr/bin/{NAME}" "$@""#);
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", &script]).arg(root);
    Ok(command)
}

/// Unpacks a package from the first recent Debian suite that has it.
fn unpack_recent(package: &str, root: &Path) -> Result<()> {
    let unpack = |suite| Archive::open(suite)?.unpack(&[package], root);
    unpack(NEW_SUITES[0]).or_else(|_| unpack(NEW_SUITES[1]))
}

/// Installs a package, and returns its prefix.
fn from_conda_forge(name: &str, version: &str) -> Result<PathBuf, Unavailable> {
    client(name, |root| {
        print_line(&format!("installing {name} with micromamba"));
        if root.exists() {
            fs::remove_dir_all(root)?;
        }
        let mut create = Command::new("micromamba");
        create.args(["create", "--yes", "--quiet", "--channel=conda-forge"]);
        create
            .arg("--prefix")
            .arg(root)
            .arg(format!("{name}={version}"));
        process::succeed(&mut create, INSTALL_TIMEOUT).map(drop)
    })
}

/// Returns the path of curl.
pub fn curl() -> Result<PathBuf, Unavailable> {
    packaged("curl")
}

/// Returns the path of wrk, which puts HTTP servers under load.
pub fn wrk() -> Result<PathBuf, Unavailable> {
    packaged("wrk")
}

/// Returns the path of tcpdump.
pub fn tcpdump() -> Result<PathBuf, Unavailable> {
    packaged("tcpdump")
}

/// Returns the path of iperf3, which measures TCP throughput.
pub fn iperf3() -> Result<PathBuf, Unavailable> {
    packaged("iperf3")
}

/// Returns the directory with a recent `wireguard-go`, and with `wg`, which configures it.
pub fn wireguard() -> Result<PathBuf, Unavailable> {
    let root = client("wireguard", |root| {
        print_line("fetching wireguard-go (about 2 MB)");
        fs::create_dir_all(root)?;
        Archive::open(OLD_SUITE)?.unpack(&["wireguard-tools"], root)?;
        unpack_recent("wireguard-go", root)
    })?;
    Ok(root.join("usr/bin"))
}

/// Returns the path of strace, which can kill a program at a chosen system call.
pub fn strace() -> Result<PathBuf, Unavailable> {
    packaged("strace")
}

/// Returns the path of valgrind, which counts a program's instructions.
pub fn valgrind() -> Result<PathBuf, Unavailable> {
    packaged("valgrind")
}

/// Returns the compiler for programs with the musl C library, which Alpine images use.
pub fn musl_gcc() -> Result<PathBuf, Unavailable> {
    let program = PathBuf::from("/usr/bin/musl-gcc");
    if !program.is_file() {
        print_line("installing musl-tools with apt-get");
        let created = locked(|| install_packages(&["musl-tools"]));
        created
            .map_err(|error| Unavailable(format!("musl-tools cannot be installed: {error:#}")))?;
    }
    Ok(program)
}

/// Returns the program of the package with the same name, which is installed if it is missing.
fn packaged(name: &str) -> Result<PathBuf, Unavailable> {
    let program = Path::new("/usr/bin").join(name);
    if !program.is_file() {
        print_line(&format!("installing {name} with apt-get"));
        let created = locked(|| install_packages(&[name]));
        created.map_err(|error| Unavailable(format!("{name} cannot be installed: {error:#}")))?;
    }
    Ok(program)
}

/// Returns the path of libfaketime, which fakes a program's wall clock.
pub fn faketime() -> Result<PathBuf, Unavailable> {
    if let Some(reason) = impossible() {
        return Err(reason);
    }
    let installed = || {
        let dirs = fs::read_dir("/usr/lib").ok()?.filter_map(Result::ok);
        let mut paths = dirs.map(|dir| dir.path().join("faketime/libfaketime.so.1"));
        paths.find(|path| path.is_file())
    };
    let created = locked(|| {
        if installed().is_none() {
            print_line("installing libfaketime with apt-get");
            install_packages(&["libfaketime"])?;
        }
        installed().context("its package has no library")
    });
    created.map_err(|error| Unavailable(format!("libfaketime cannot be installed: {error:#}")))
}

/// Returns the directory of a client library. Installs it if needed.
fn client(
    name: &str,
    install: impl FnOnce(&Path) -> Result<()> + Send,
) -> Result<PathBuf, Unavailable> {
    if let Some(reason) = impossible() {
        return Err(reason);
    }
    let root = lab_dir().join(name);
    let created = locked(|| {
        if root.join(INSTALLED).is_file() {
            return Ok(());
        }
        install(&root)?;
        fs::write(root.join(INSTALLED), "").context("cannot mark it as installed")
    });
    created
        .map(|()| root)
        .map_err(|error| Unavailable(format!("{name} cannot be installed: {error:#}")))
}

/// Marks a complete installation by pip or npm. Such a directory cannot be moved, so it has its final name from the
/// start.
const INSTALLED: &str = "installed";

fn prepare(version: EngineVersion) -> Result<Engine> {
    let root = lab_dir().join("engines").join(match version {
        EngineVersion::Current => "current",
        EngineVersion::Old => "old",
    });
    locked(|| {
        install_tools()?;
        if !root.is_dir() {
            match version {
                EngineVersion::Current => unpack_current(&root),
                EngineVersion::Old => unpack_old(&root),
            }?;
        }
        Ok(())
    })?;
    Ok(Engine { root })
}

/// Runs `work` while no other process of this machine installs anything.
fn locked<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let _lock = lock("install.lock")?;
    outside_labs(work)
}

/// Runs `work` in this program's original network, because a [`ClientNetwork`](crate::lab::ClientNetwork) has no external
/// route.
pub(crate) fn outside_labs<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let outside = || network::leave().and_then(|()| work());
    thread::scope(|scope| scope.spawn(outside).join())
        .unwrap_or_else(|_| Err(anyhow!("a thread panicked")))
}

/// A lock in the lab directory. Dropping it releases the lock.
pub(crate) struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough: a child that another thread has forked shares the lock until it calls `exec`.
        let _ = self.0.unlock();
    }
}

/// Waits for a lock in the lab directory and takes it.
pub(crate) fn lock(name: &str) -> Result<Lock> {
    let dir = lab_dir();
    fs::create_dir_all(&dir)
        .with_context(|| format!("cannot create {}; set FLOTILLA_LAB_DIR", dir.display()))?;
    let path = dir.join(name);
    let file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    file.lock()
        .with_context(|| format!("cannot lock {}", path.display()))?;
    Ok(Lock(file))
}

/// Returns the major version of a package: 28 for `28.5.2+dfsg4-1`.
fn major(version: &str) -> Option<u32> {
    version.split('.').next()?.parse().ok()
}

fn print_line(line: &str) {
    eprintln!("lab: {line}");
}

/// Installs the programs that engines run on their host. They must match the machine, so only these packages are
/// really installed. A minimal Debian lacks all of them; `docker top` needs `ps`.
fn install_tools() -> Result<()> {
    let machine = Engine { root: "/".into() };
    let tools = [
        ("ip", "iproute2"),
        ("iptables", "iptables"),
        ("ps", "procps"),
        ("mkfs.ext4", "e2fsprogs"),
    ];
    let missing: Vec<&str> = tools
        .into_iter()
        .filter(|(program, _)| {
            machine.program(program).is_err() && !Path::new("/sbin").join(program).is_file()
        })
        .map(|(_, package)| package)
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    print_line(&format!("installing {} with apt-get", missing.join(", ")));
    install_packages(&missing)
}

fn unpack_current(root: &Path) -> Result<()> {
    let mut refusals = Vec::new();
    for suite in NEW_SUITES {
        let archive = match Archive::open(suite) {
            Ok(archive) => archive,
            Err(error) => {
                refusals.push(format!("{suite}: {error:#}"));
                continue;
            }
        };
        match archive.version("docker.io")? {
            Some(version) if major(&version).is_some_and(|major| major >= RECENT_MAJOR) => {
                print_line(&format!(
                    "fetching docker {version}, compose and buildx (about 90 MB)"
                ));
                let new = [
                    "docker.io",
                    "docker-cli",
                    "docker-compose",
                    "docker-buildx",
                    "containerd",
                ];
                let old = Archive::open(OLD_SUITE)?;
                return whole(root, |root| {
                    archive.unpack(&new, root)?;
                    // The recent runc needs a newer libc than the old suite has. `docker run --init` needs tini.
                    old.unpack(&["runc", "tini"], root)
                });
            }
            found => refusals.push(format!(
                "{suite} has docker.io {}",
                found.unwrap_or_else(|| "in no version".into())
            )),
        }
    }
    bail!(
        "no suite has docker.io {RECENT_MAJOR} ({})",
        refusals.join("; ")
    )
}

fn unpack_old(root: &Path) -> Result<()> {
    let archive = Archive::open(OLD_SUITE)?;
    let version = archive
        .version("docker.io")?
        .with_context(|| format!("{OLD_SUITE} has no docker.io"))?;
    print_line(&format!(
        "fetching the old engine, docker {version} (about 70 MB)"
    ));
    whole(root, |root| {
        archive.unpack(&["docker.io", "containerd", "runc", "tini"], root)?;
        let libraries = process::succeed(
            Command::new("ldd").arg(root.join("usr/sbin/dockerd")),
            COMMAND_TIMEOUT,
        )?;
        if libraries.contains("not found") {
            install_packages(&["libdevmapper1.02.1"])?;
        }
        Ok(())
    })
}

fn unpack_registry(root: &Path) -> Result<()> {
    print_line("fetching a registry (about 5 MB)");
    let archive = Archive::open(OLD_SUITE)?;
    whole(root, |root| archive.unpack(&["docker-registry"], root))
}

/// Unpacks OpenSSH. An unpacked server does not start by itself. Only libraries are really installed.
fn unpack_ssh(root: &Path) -> Result<()> {
    print_line("fetching OpenSSH (about 2 MB)");
    let archive = Archive::open(OLD_SUITE)?;
    whole(root, |root| {
        archive.unpack(&["openssh-server", "openssh-client"], root)?;
        let lacks = |program: &str| {
            let libraries =
                process::succeed(Command::new("ldd").arg(root.join(program)), COMMAND_TIMEOUT)?;
            Ok::<_, anyhow::Error>(libraries.contains("not found"))
        };
        if lacks("usr/sbin/sshd")? || lacks("usr/bin/ssh")? {
            install_packages(&["libwrap0", "libgssapi-krb5-2", "libfido2-1", "libedit2"])?;
        }
        Ok(())
    })
}

fn build_busybox(path: &Path) -> Result<()> {
    if path.is_file() {
        return Ok(());
    }
    print_line("making the busybox image");
    let work = lab_dir().join("busybox.partial");
    whole(&work.join("root"), |root| {
        Archive::open(OLD_SUITE)?.unpack(&["busybox-static"], root)
    })?;
    let program = ["bin/busybox", "usr/bin/busybox"].map(|name| work.join("root").join(name));
    let program = program
        .iter()
        .find(|path| path.is_file())
        .context("busybox-static holds no busybox")?;
    let mut make = Command::new("sh");
    make.args(["-c", include_str!("image.sh"), "image"])
        .arg(program)
        .current_dir(&work);
    process::succeed(&mut make, COMMAND_TIMEOUT)?;
    fs::rename(work.join("busybox.tar"), path).context("cannot put the image in its place")?;
    fs::remove_dir_all(&work).with_context(|| format!("cannot remove {}", work.display()))
}

/// Fills a directory under a temporary name and renames it when it is complete.
fn whole(root: &Path, fill: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let partial = root.with_extension("partial");
    if partial.exists() {
        fs::remove_dir_all(&partial)
            .with_context(|| format!("cannot remove {}", partial.display()))?;
    }
    fs::create_dir_all(&partial).with_context(|| format!("cannot create {}", partial.display()))?;
    fill(&partial)?;
    fs::rename(&partial, root)
        .with_context(|| format!("cannot put {} in its place", root.display()))
}

#[cfg(test)]
mod tests {
    use super::major;

    #[test]
    fn a_version_gives_its_major_number() {
        assert_eq!(major("28.5.2+dfsg4-1"), Some(28));
        assert_eq!(major("docker 28"), None);
    }
}
