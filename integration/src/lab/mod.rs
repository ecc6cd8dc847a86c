//! Docker hosts made of namespaces, each with its own unmodified engine.
//!
//! ```text
//!  this machine          a switch                 a host: namespaces for processes, mounts, network, name
//!  flotillaN ──────────── bridge ── port1 ─────── eth0  dockerd, containerd, containers
//!  10.N.0.1               │  └───── port2 …       10.N.0.11
//!                        name server, 10.N.0.2
//! ```
//!
//! Hosts are as separate as real machines: each has its own file system, and none has a route out of the lab. Managers
//! know every second host by its DNS name. A [`Host`] can lose its power, network or engine, and the switch can drop or delay
//! chosen [`Traffic`].
//!
//! The lab changes nothing on this machine except one link, one directory and one cgroup per lab, and a limit on
//! inotify that ten engines need. The machine's firewall sees only traffic between the machine and the lab.
//!
//! **Invariant**: a lab stops with its owner. [`Lab::end`] or `Drop` ends it cleanly. Otherwise each host's first
//! process sees its pipe close, and the next lab cleans up the directory.

mod authority;
mod capture;
mod changes;
mod claim;
mod delay;
mod disk;
mod disk_checks;
mod faults;
mod host;
mod leftovers;
mod machine;
mod name_server;
mod nat;
pub(crate) mod network;
mod resolver;
mod segmentation;
mod ssh;
mod vm;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU8, AtomicU16};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fs, thread};

use anyhow::{Context, Result, anyhow};

pub use authority::Authority;
pub use capture::Capture;
pub use changes::Change;
pub use claim::sweep;
pub use disk::Disk;
pub(crate) use disk_checks::{is_disk_check, is_of_disk_check};
pub use faults::{NetworkFault, Traffic};
pub use host::Host;
pub(crate) use host::tail;
pub use machine::Machine;
pub use name_server::{DOMAIN, NameServer};
pub use nat::Nat;
pub use network::ClientNetwork;
pub use resolver::with_name_server;
pub use segmentation::Segmentation;
pub use ssh::Ssh;
pub use vm::Vm;

pub use crate::install::{EngineVersion, Unavailable};

use crate::install;
use crate::process::{self, Process};
use claim::{COMMAND_TIMEOUT, Claim};

const BRIDGE: &str = "lab";
const INOTIFY: &str = "/proc/sys/fs/inotify/max_user_instances";
const INOTIFY_INSTANCES: u32 = 1024;

/// The specification of one host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostSpec {
    /// The version of its engine.
    pub engine: EngineVersion,
    /// True if it starts without the image `busybox:latest`.
    pub bare: bool,
    /// Labels of the engine: `disk=ssd`.
    pub labels: Vec<String>,
    /// Additional flags of the engine.
    pub flags: Vec<String>,
    /// The oldest API version that its engine speaks, such as `1.44`; `None` for the engine's own.
    pub oldest_api: Option<&'static str>,
    /// The number of this machine's CPUs that it may use; `None` for all.
    pub cpus: Option<usize>,
    /// The memory that it reports, in MiB; `None` for all of this machine's.
    pub memory_mib: Option<u64>,
    /// The size of a [`Disk`] for the engine's data, in MiB; `None` for a directory of this machine.
    pub disk_mib: Option<u64>,
    /// True if the engine requires TLS over the network, on port 2376, with certificates of the lab at both ends.
    pub tls: bool,
    /// True if `sshd` runs next to the engine.
    pub ssh: bool,
}

impl HostSpec {
    /// Returns a host with the old engine.
    #[must_use]
    pub fn old() -> Self {
        Self {
            engine: EngineVersion::Old,
            ..Self::default()
        }
    }

    /// Uses containerd's image store, the default of engine 29.
    #[must_use]
    pub fn containerd(self) -> Self {
        self.flag("--feature=containerd-snapshotter")
            .flag("--storage-driver=overlayfs")
    }

    /// Runs containers in user namespaces (`userns-remap`).
    #[must_use]
    pub fn user_namespaces(self) -> Self {
        self.flag("--userns-remap=default")
    }

    /// Adds an engine label.
    #[must_use]
    pub fn label(mut self, label: &str) -> Self {
        self.labels.push(label.to_owned());
        self
    }

    /// Adds a flag for the engine.
    #[must_use]
    pub fn flag(mut self, flag: &str) -> Self {
        self.flags.push(flag.to_owned());
        self
    }

    /// Sets the oldest API version that the engine speaks, to imitate newer engines.
    #[must_use]
    pub fn oldest_api(mut self, version: &'static str) -> Self {
        self.oldest_api = Some(version);
        self
    }

    /// Limits the host to this many of this machine's CPUs, for its engine and all containers.
    #[must_use]
    pub fn cpus(mut self, cpus: usize) -> Self {
        self.cpus = Some(cpus);
        self
    }

    /// Sets the memory that the engine reports. Actual use is not limited.
    #[must_use]
    pub fn memory_mib(mut self, memory_mib: u64) -> Self {
        self.memory_mib = Some(memory_mib);
        self
    }

    /// Puts the engine's data on a [`Disk`], which can be filled and loses unsynced writes in a power cut.
    #[must_use]
    pub fn disk_mib(mut self, disk_mib: u64) -> Self {
        self.disk_mib = Some(disk_mib);
        self
    }

    /// Enables TLS.
    #[must_use]
    pub fn tls(mut self) -> Self {
        self.tls = true;
        self
    }

    /// Enables `sshd`.
    #[must_use]
    pub fn ssh(mut self) -> Self {
        self.ssh = true;
        self
    }

    /// Starts without any image.
    #[must_use]
    pub fn bare(mut self) -> Self {
        self.bare = true;
        self
    }
}

/// The specification of a lab.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Spec {
    /// Its hosts, in order.
    pub hosts: Vec<HostSpec>,
    /// True if logs and data are kept in the lab directory, under `kept`, when the lab ends.
    pub keep: bool,
}

impl Spec {
    /// Returns a lab of this many hosts with the current engine and the standard image.
    #[must_use]
    pub fn hosts(count: usize) -> Self {
        Self {
            hosts: vec![HostSpec::default(); count],
            keep: false,
        }
    }

    /// Adds a host.
    #[must_use]
    pub fn and(mut self, host: HostSpec) -> Self {
        self.hosts.push(host);
        self
    }
}

/// Returns the reason why no lab can run here, as far as that is known without a download.
#[must_use]
pub fn unavailable() -> Option<Unavailable> {
    install::impossible()
}

/// A running lab. Dropping it ends it cleanly.
#[derive(Debug)]
pub struct Lab {
    hosts: Vec<Host>,
    claim: Arc<Claim>,
    switch: Mutex<Option<Child>>,
    switch_process: Process,
    /// The number of network faults so far.
    faults: AtomicU16,
    /// The number of machines without an engine so far.
    machines: AtomicU8,
    keep: bool,
    authority: Authority,
    ssh: Option<Ssh>,
    name_server: NameServer,
}

impl Lab {
    /// Starts all hosts at once and waits until their engines respond. The error is [`Unavailable`] (see
    /// [`anyhow::Error::downcast_ref`]) if no lab can run here, and anything else if it should have worked.
    pub fn start(spec: &Spec) -> Result<Self> {
        let image = install::busybox()?;
        let engines = spec
            .hosts
            .iter()
            .map(|host| install::engine(host.engine))
            .collect::<Result<Vec<_>, _>>()?;
        let wants_ssh = spec.hosts.iter().any(|host| host.ssh);
        let ssh = wants_ssh.then(install::ssh).transpose()?;
        raise_inotify()?;
        install::clients()?;
        let authority = Authority::new()?;
        let claim = Arc::new(Claim::take()?);
        let (child, switch, name_server) = start_switch(&claim).inspect_err(|_| {
            // The first error is the one to report.
            drop(claim.release(false));
        })?;
        // From here on, dropping the lab cleans up.
        let mut lab = Self {
            hosts: Vec::new(),
            claim,
            switch: Mutex::new(Some(child)),
            switch_process: switch,
            faults: AtomicU16::new(0),
            machines: AtomicU8::new(0),
            keep: spec.keep,
            authority,
            ssh: None,
            name_server,
        };
        fs::write(lab.resolv_conf(), lab.name_server.resolv_conf())?;
        lab.authority.write_client(&lab.tls())?;
        if let Some(programs) = ssh {
            lab.ssh = Some(Ssh::new(programs, lab.claim.dir.join("ssh"))?);
        }
        lab.connect(switch)?;
        for (index, (host, engine)) in spec.hosts.iter().zip(engines).enumerate() {
            let host = Host::new(
                &lab.claim,
                switch,
                index + 1,
                host.clone(),
                engine,
                lab.ssh.as_ref().map(|ssh| ssh.root().to_owned()),
            )?;
            fs::copy(lab.resolv_conf(), host.dir().join("resolv.conf"))?;
            let names = [host.address(), host.name(), &host.dns_name()];
            if host.spec().tls {
                host.certify(&lab.authority, &names)?;
            }
            if let Some(ssh) = lab.ssh.as_ref().filter(|_| host.spec().ssh) {
                ssh.prepare_host(host.dir(), &names.join(","))?;
            }
            lab.hosts.push(host);
        }
        lab.reset_name_server();
        lab.enter();
        lab.each(|host| {
            host.power_on()?;
            if host.spec().bare {
                Ok(())
            } else {
                host.load_image(&image)
            }
        })?;
        Ok(lab)
    }

    /// Returns the host with this index, from 0. The first one is called `host1`.
    #[must_use]
    pub fn host(&self, index: usize) -> &Host {
        &self.hosts[index]
    }

    /// Returns the host with this name. Fails if there is none.
    pub fn host_named(&self, name: &str) -> Result<&Host> {
        let mut hosts = self.hosts.iter();
        hosts
            .find(|host| host.name() == name)
            .with_context(|| format!("the lab has no host {name}"))
    }

    /// Returns all hosts.
    #[must_use]
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// This machine's address in the lab's network. Hosts can reach programs that listen on it.
    #[must_use]
    pub fn gateway(&self) -> String {
        format!("10.{}.0.1", self.claim.number)
    }

    /// Returns the name server that hosts and managers use.
    #[must_use]
    pub fn name_server(&self) -> &NameServer {
        &self.name_server
    }

    /// Makes the managers that this thread creates use the lab's name server. [`Self::start`] does it for its own thread.
    pub fn enter(&self) {
        resolver::enter(self.resolv_conf());
    }

    fn resolv_conf(&self) -> PathBuf {
        self.claim.dir.join("resolv.conf")
    }

    fn reset_name_server(&self) {
        let record = |host: &Host| (host.dns_name(), host.ip());
        self.name_server.reset(self.hosts.iter().map(record));
    }

    /// Returns the directory with the files of a client that all engines with TLS accept, as for `DOCKER_CERT_PATH`.
    #[must_use]
    pub fn tls(&self) -> PathBuf {
        self.claim.dir.join("tls")
    }

    /// Returns the CA that issued the certificates.
    #[must_use]
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// Logins to the hosts with `sshd`. Fails if there are none.
    pub fn ssh(&self) -> Result<&Ssh> {
        self.ssh.as_ref().context("no host of this lab has `sshd`")
    }

    /// Returns the engines' endpoints for a manager: see [`Host::endpoint`].
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.hosts.iter().map(Host::endpoint).collect()
    }

    /// Returns the lab's directory. Has a directory per host with `dockerd.log` and `data`.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.claim.dir
    }

    /// Returns the name of the machine's link into the lab.
    #[must_use]
    pub fn link(&self) -> String {
        self.claim.link()
    }

    /// Runs `work` on all hosts at once. Returns the first error.
    pub fn each(&self, work: impl Fn(&Host) -> Result<()> + Sync) -> Result<()> {
        let work = &work;
        thread::scope(|scope| {
            let running: Vec<_> = self
                .hosts
                .iter()
                .map(|host| scope.spawn(move || work(host)))
                .collect();
            let mut joined = running.into_iter().map(|thread| thread.join());
            joined.try_for_each(|outcome| {
                outcome.unwrap_or_else(|_| Err(anyhow!("a thread panicked")))
            })
        })
    }

    /// Undoes every fault and removes the leftovers of cases on the hosts.
    pub fn recover(&self) -> Result<()> {
        self.reset_name_server();
        self.each(|host| {
            host.recover()?;
            host.clean()
        })
    }

    /// Returns the remains of this lab on this machine: processes, links, mounts, groups, files. Empty after it has
    /// ended.
    pub fn remains(&self) -> Vec<String> {
        let dir = self.claim.dir.display().to_string();
        let mut remains: Vec<String> = process::mentioning(&format!("{dir}/"))
            .into_iter()
            .filter(|pid| i64::from(*pid) != i64::from(std::process::id()))
            .map(|pid| format!("process {pid}"))
            .collect();
        let groups = fs::read_dir("/sys/fs/cgroup")
            .into_iter()
            .flatten()
            .flatten();
        let mut paths = vec![
            self.claim.dir.clone(),
            Path::new("/sys/class/net").join(self.link()),
        ];
        paths.push(Path::new("/sys/fs/cgroup").join(self.claim.group()));
        paths.extend(groups.map(|tree| tree.path().join(self.claim.group())));
        remains.extend(
            paths
                .into_iter()
                .filter(|path| path.exists())
                .map(|path| path.display().to_string()),
        );
        remains
    }

    /// Ends all hosts and removes everything that the lab created. `Drop` does it too; calling it twice is harmless.
    pub fn end(&self) -> Result<()> {
        let Some(mut switch) = self
            .switch
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
        else {
            return Ok(());
        };
        thread::scope(|scope| {
            for host in &self.hosts {
                scope.spawn(|| host.end());
            }
        });
        // The process may have exited already.
        drop(switch.kill());
        drop(switch.wait());
        self.claim.release(self.keep)
    }

    /// Connects this machine to the switch.
    fn connect(&self, process: Process) -> Result<()> {
        let pid = process.pid;
        let link = self.claim.link();
        let address = format!("{}/24", self.gateway());
        ip(&[
            "link",
            "add",
            &link,
            "type",
            "veth",
            "peer",
            "name",
            "machine",
            "netns",
            &pid.to_string(),
        ])?;
        ip_at(process, &["link", "set", "machine", "master", BRIDGE, "up"])?;
        ip(&["address", "add", &address, "dev", &link])?;
        ip(&["link", "set", &link, "up"]).map(drop)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("lab: {error:#}; `lab clean` tries again");
        }
    }
}

/// Starts the switch: a network with only a bridge and the name server. It ends when the returned child is dropped.
fn start_switch(claim: &Claim) -> Result<(Child, Process, NameServer)> {
    let (child, process) = network::start()?;
    claim.remember(process)?;
    // Without a MAC address of its own, a bridge takes the lowest of its ports, which changes as hosts come and go.
    let hardware = format!("02:f1:07:{:02x}:01:00", claim.number);
    ip_at(
        process,
        &[
            "link", "add", BRIDGE, "address", &hardware, "up", "type", "bridge",
        ],
    )?;
    let address = Ipv4Addr::new(10, claim.number, 0, 2);
    ip_at(
        process,
        &["address", "add", &format!("{address}/24"), "dev", BRIDGE],
    )?;
    Ok((child, process, NameServer::start(process, address)?))
}

fn ip(arguments: &[&str]) -> Result<String> {
    process::succeed(Command::new("ip").args(arguments), COMMAND_TIMEOUT)
}

/// Runs `ip` in the network of another process.
fn ip_at(process: Process, arguments: &[&str]) -> Result<String> {
    let network = PathBuf::from(format!("/proc/{}/ns/net", process.pid));
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net={}", network.display()))
        .arg("ip")
        .args(arguments);
    process::succeed(&mut command, COMMAND_TIMEOUT)
}

/// Raises the limit on inotify instances. About eight engines use up the default.
fn raise_inotify() -> Result<()> {
    let limit = fs::read_to_string(INOTIFY).with_context(|| format!("cannot read {INOTIFY}"))?;
    if limit
        .trim()
        .parse::<u32>()
        .is_ok_and(|limit| limit >= INOTIFY_INSTANCES)
    {
        return Ok(());
    }
    fs::write(INOTIFY, INOTIFY_INSTANCES.to_string())
        .with_context(|| format!("cannot raise {INOTIFY}"))
}
