//! The [watchdog](flotilla_keeper_decisions::watchdog), which is a child process.
//!
//! **Invariant**: it uses neither the disk nor the engine.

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
use serde::{Deserialize, Serialize};

use super::engine::Writer;
use super::{clock, freezer};

/// The subcommand that runs the watchdog.
pub const WATCHDOG_COMMAND: &str = "watchdog";
/// More than a socket's buffer takes.
const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// The writers of each volume that has a lease.
pub(crate) type Writers = BTreeMap<String, Vec<Writer>>;

/// The keeper's connection to its watchdog.
pub(crate) struct Heartbeats {
    socket: OwnedFd,
    /// The current heartbeat, and the writers that the watchdog does not know yet.
    state: Mutex<(Heartbeat, Writers)>,
}

#[derive(Serialize, Deserialize)]
enum Message<H, W> {
    Heartbeat(H),
    /// The writers of a volume have changed.
    Writers(String, W),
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
        let (mut command, state) = (Command::new("/proc/self/exe"), Mutex::default());
        command
            .arg(WATCHDOG_COMMAND)
            .stdin(other)
            .stdout(Stdio::null());
        command.spawn().map(|_| Self { socket, state })
    }

    pub(super) fn send_pauses(&self, pauses: BTreeMap<PathBuf, Duration>) {
        self.send(|it| it.pauses = pauses);
    }

    pub(super) fn send_leases(&self, leases: BTreeMap<String, Duration>) {
        self.send(|it| it.leases = leases);
    }

    pub(super) fn add_leases(&self, leases: BTreeMap<String, Duration>) {
        self.send(|it| it.leases.extend(leases));
    }

    pub(super) fn send_leaving(&self) {
        self.send(|it| it.is_leaving = true);
    }

    pub(super) fn set_writers(&self, volume: &str, writers: &[Writer]) {
        let (_, unsent) = &mut *self.state.lock();
        unsent.insert(volume.to_owned(), writers.to_vec());
    }

    fn send(&self, change: impl FnOnce(&mut Heartbeat)) {
        let (heartbeat, unsent) = &mut *self.state.lock();
        change(heartbeat);
        self.try_send(&Message::Heartbeat(heartbeat));
        unsent.retain(|volume, writers| !self.try_send(&Message::Writers(volume.clone(), writers)));
    }

    /// Never waits, because fencing must not depend on the watchdog. Returns true if the message was sent.
    fn try_send(&self, message: &Message<&Heartbeat, &[Writer]>) -> bool {
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        serde_json::to_vec(message).is_ok_and(|it| send(&self.socket, &it, flags).is_ok())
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
            Ok(length) => match serde_json::from_slice(&buffer[..length])? {
                Message::Heartbeat(it) => watchdog.on_heartbeat(it, clock::monotonic()),
                Message::Writers(volume, current) => {
                    writers.insert(volume, current);
                    continue;
                }
            },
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

/// Thaws and freezes. The next keeper adopts the fences, and retries what fails.
fn carry_out(actions: &Actions, writers: &Writers) {
    let fenced = actions.fence.iter().filter_map(|it| writers.get(it));
    let fenced = Vec::from_iter(fenced.flatten().filter(|it| freezer::is_alive(it)));
    let is_fenced = |cgroup: &PathBuf| fenced.iter().any(|it| it.cgroup == *cgroup);
    for cgroup in actions.thaw.iter().filter(|it| !is_fenced(it)) {
        let _ = freezer::set(cgroup, false);
    }
    let mut cgroups = Vec::from_iter(fenced.iter().map(|it| &it.cgroup));
    // No keeper would withdraw the signals from a container that a user has paused.
    cgroups.retain(|it| actions.thaw.contains(it) || !freezer::is_requested(it));
    // All are frozen first, because the engine may kill this process at any moment.
    cgroups.retain(|it| freezer::set(it, true).is_ok());
    cgroups.into_iter().for_each(|it| freezer::stop_all(it));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::testing;

    #[test]
    fn writers_are_sent_once_and_never_displace_a_heartbeat() {
        let (socket, watchdog) = UnixDatagram::pair().unwrap();
        watchdog.set_nonblocking(true).unwrap();
        let heartbeats = Heartbeats {
            socket: socket.into(),
            state: Mutex::default(),
        };
        // Together they exceed the socket's buffer.
        let directory = tempfile::tempdir().unwrap();
        let writers = vec![testing::writer(directory.path(), "db"); 100];
        (0..50).for_each(|it| heartbeats.set_writers(&it.to_string(), &writers));
        let (mut buffer, mut counts) = (vec![0; MAX_MESSAGE_BYTES], [0, 0]);
        for _ in 0..100 {
            heartbeats.send_leases(BTreeMap::new());
            while let Ok(length) = watchdog.recv(&mut buffer) {
                let message: Message<Heartbeat, Vec<Writer>> =
                    serde_json::from_slice(&buffer[..length]).unwrap();
                counts[usize::from(matches!(message, Message::Writers(..)))] += 1;
            }
        }
        assert_eq!(counts, [100, 50]);
    }
}
