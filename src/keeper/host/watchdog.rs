//! The [watchdog](flotilla_keeper_decisions::watchdog): a child process that needs neither the disk nor the engine to end
//! a pause.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use flotilla_keeper_decisions::watchdog::{Actions, Heartbeat, POLL_INTERVAL, Watchdog};
use parking_lot::Mutex;
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, send, socketpair};
use rustix::process::{Signal, getppid, kill_process};

use super::engine::Writer;
use super::freezer::{self, Freezer, Reason};
use super::{FROZEN, clock, own_file};

/// The subcommand that runs the watchdog.
pub const WATCHDOG_COMMAND: &str = "watchdog";
/// More than a socket's buffer takes.
const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// The writers of each volume that has a lease.
pub(crate) type Writers = BTreeMap<String, Vec<Writer>>;

/// The keeper's connection to its watchdog.
pub(crate) struct Heartbeats {
    socket: OwnedFd,
    message: Mutex<(Heartbeat, Writers)>,
}

impl Heartbeats {
    /// Starts a watchdog. It ends with this process.
    pub(crate) fn start() -> io::Result<Self> {
        let (socket, other) = socketpair(
            AddressFamily::UNIX,
            SocketType::SEQPACKET,
            SocketFlags::CLOEXEC,
            None,
        )?;
        let (mut command, message) = (Command::new("/proc/self/exe"), Mutex::default());
        command
            .arg(WATCHDOG_COMMAND)
            .stdin(other)
            .stdout(Stdio::null());
        command.spawn().map(|_| Self { socket, message })
    }

    pub(super) fn send_pauses(&self, pauses: BTreeMap<PathBuf, Duration>) {
        self.send(|(heartbeat, _)| heartbeat.pauses = pauses);
    }

    pub(super) fn send_leases(&self, leases: BTreeMap<String, Duration>, writers: Writers) {
        self.send(|message| (message.0.leases, message.1) = (leases, writers));
    }

    /// Never waits, because fencing must not depend on the watchdog.
    fn send(&self, change: impl FnOnce(&mut (Heartbeat, Writers))) {
        let mut message = self.message.lock();
        change(&mut message);
        let bytes = serde_json::to_vec(&*message).unwrap_or_default();
        let _ = send(
            &self.socket,
            &bytes,
            SendFlags::DONTWAIT | SendFlags::NOSIGNAL,
        );
    }
}

/// Watches the parent process, whose heartbeats arrive on standard input.
pub fn run_watchdog() -> io::Result<()> {
    let socket = UnixDatagram::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.set_read_timeout(Some(POLL_INTERVAL))?;
    let keeper = getppid().ok_or(io::ErrorKind::NotFound)?;
    let (mut watchdog, mut writers, mut buffer) = (
        Watchdog::default(),
        Writers::new(),
        vec![0; MAX_MESSAGE_BYTES],
    );
    loop {
        let actions = match socket.recv(&mut buffer) {
            Ok(0) => {
                carry_out(&watchdog.on_exit(), &writers);
                return Ok(());
            }
            Ok(length) => {
                let heartbeat;
                (heartbeat, writers) = serde_json::from_slice(&buffer[..length])?;
                watchdog.on_heartbeat(heartbeat, clock::monotonic())
            }
            Err(_) => watchdog.on_silence(clock::monotonic()),
        };
        if actions.kill {
            // The engine kills this process as soon as the keeper has ended, so that comes last.
            kill_process(keeper, Signal::STOP)?;
            carry_out(&actions, &writers);
            return Ok(kill_process(keeper, Signal::KILL)?);
        }
        carry_out(&actions, &writers);
    }
}

/// Thaws and freezes. That fails only if a container has ended.
fn carry_out(actions: &Actions, writers: &Writers) {
    for cgroup in &actions.thaw {
        let _ = freezer::set(cgroup, false);
    }
    for volume in &actions.fence {
        // The next keeper takes these fences over.
        let (freezer, reason) = (
            Freezer::open(own_file(FROZEN), None),
            Reason::Fence(volume.clone()),
        );
        for writer in writers
            .get(volume)
            .into_iter()
            .flatten()
            .filter(|it| freezer::is_alive(it))
        {
            let _ = freezer.freeze(&reason, std::slice::from_ref(writer));
        }
    }
}
