//! The [watchdog](flotilla_keeper_decisions::watchdog): a child process that touches neither the disk nor the engine.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};

use flotilla_keeper_decisions::watchdog::{POLL_INTERVAL, Pauses, Watchdog};
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, send, socketpair};
use rustix::process::{Signal, getppid, kill_process};

use super::{clock, freezer};

/// The subcommand that runs the watchdog.
pub const WATCHDOG_COMMAND: &str = "watchdog";
/// More than a socket's buffer takes.
const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// The keeper's connection to its watchdog.
pub(crate) struct Heartbeats(OwnedFd);

impl Heartbeats {
    /// Starts a watchdog. It ends with this process.
    pub(crate) fn start() -> io::Result<Self> {
        let (own, other) = socketpair(
            AddressFamily::UNIX,
            SocketType::SEQPACKET,
            SocketFlags::CLOEXEC,
            None,
        )?;
        let mut command = Command::new("/proc/self/exe");
        command
            .arg(WATCHDOG_COMMAND)
            .stdin(other)
            .stdout(Stdio::null());
        command.spawn().map(|_| Self(own))
    }

    /// Sends a heartbeat. It never waits, because fencing must not depend on the watchdog.
    pub(super) fn send(&self, pauses: &Pauses) {
        let message = serde_json::to_vec(pauses).unwrap_or_default();
        let _ = send(&self.0, &message, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
    }
}

/// Watches the parent process, whose heartbeats arrive on standard input.
pub fn run_watchdog() -> io::Result<()> {
    let socket = UnixDatagram::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.set_read_timeout(Some(POLL_INTERVAL))?;
    let (keeper, mut watchdog, mut buffer) =
        (getppid(), Watchdog::default(), vec![0; MAX_MESSAGE_BYTES]);
    loop {
        let received = socket.recv(&mut buffer);
        let actions = match received {
            Ok(0) => watchdog.on_exit(),
            Ok(length) => watchdog.on_heartbeat(
                serde_json::from_slice(&buffer[..length])?,
                clock::monotonic(),
            ),
            Err(_) => watchdog.on_silence(clock::monotonic()),
        };
        // The engine kills this process as soon as the keeper has ended, so the writers come first.
        for cgroup in &actions.thaw {
            // It fails only if the container has ended.
            let _ = freezer::set(cgroup, false);
        }
        match keeper {
            Some(keeper) if actions.kill => return Ok(kill_process(keeper, Signal::KILL)?),
            _ if matches!(received, Ok(0)) => return Ok(()),
            _ => {}
        }
    }
}
