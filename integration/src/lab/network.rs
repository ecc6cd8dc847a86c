//! Network namespaces: a lab's switch lives in its own, and the lab's clients may too.
//!
//! **Invariant**: a network ends with the last process or handle in it; nothing has to be removed.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::thread;

use anyhow::{Context, Result, anyhow};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::claim::COMMAND_TIMEOUT;
use super::{Host, ip_at};
use crate::process::Process;

/// Starts a process that only keeps a new, empty network alive.
pub(super) fn start() -> Result<(Child, Process)> {
    let child = Command::new("unshare")
        .args(["--net", "cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .process_group(0)
        .spawn()
        .context("cannot start `unshare`")?;
    let pid = i32::try_from(child.id()).context("process number out of range")?;
    let process = Process::find(pid).context("a network's process ended at once")?;
    let own = fs::read_link("/proc/thread-self/ns/net")?;
    crate::wait::until_true("a new network", COMMAND_TIMEOUT, || {
        Ok(fs::read_link(format!("/proc/{pid}/ns/net"))? != own)
    })?;
    Ok((child, process))
}

/// The network of a lab's clients and managers, or of a container. With its own, several labs can run at once although their
/// managers listen on the same ports.
#[derive(Debug)]
pub struct ClientNetwork(File);

impl ClientNetwork {
    /// Creates a network with its own loopback device and no external route.
    pub fn new() -> Result<Self> {
        let (mut child, process) = start()?;
        let network = File::open(format!("/proc/{}/ns/net", process.pid));
        let up = ip_at(process, &["link", "set", "lo", "up"]);
        // The open file keeps the network alive from here on.
        drop(child.kill());
        drop(child.wait());
        up?;
        network.map(Self).context("cannot open a new network")
    }

    /// Opens the network of a running container.
    pub fn of_container(host: &Host, container: &str) -> Result<Self> {
        let key = host.docker(&[
            "inspect",
            "-f",
            "{{.NetworkSettings.SandboxKey}}",
            container,
        ])?;
        // The engine's path starts with `/var/run`, a symlink that would resolve outside the host's root.
        let path = key.trim().trim_start_matches("/var");
        let path = format!("/proc/{}/root{path}", host.first_pid()?);
        let network = File::open(&path).with_context(|| format!("cannot open {path}"))?;
        Ok(Self(network))
    }

    /// Opens the network of a running host.
    pub fn of_host(host: &Host) -> Result<Self> {
        Ok(Self(File::open(format!(
            "/proc/{}/ns/net",
            host.first_pid()?
        ))?))
    }

    /// Runs `work` in the network. Sockets that it opens and processes that it starts stay there.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let inside = || self.enter().and_then(|()| work());
        thread::scope(|scope| scope.spawn(inside).join())
            .unwrap_or_else(|_| Err(anyhow!("a thread panicked")))
    }

    /// Moves this thread into the network. Threads and processes that it starts later are in it too.
    pub fn enter(&self) -> Result<()> {
        enter(&self.0)
    }
}

/// Moves this thread back into the network in which this program was started.
pub(crate) fn leave() -> Result<()> {
    let first = format!("/proc/{}/ns/net", std::process::id());
    enter(&File::open(first).context("cannot open this program's network")?)
}

/// Runs `work` in the network of another process. Sockets that it opens stay in that network.
pub(super) fn within<T: Send>(
    process: Process,
    work: impl FnOnce() -> Result<T> + Send,
) -> Result<T> {
    let network = File::open(format!("/proc/{}/ns/net", process.pid))?;
    ClientNetwork(network).run(work)
}

fn enter(network: &File) -> Result<()> {
    move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))
        .context("cannot enter a network")
}
