//! The [watchdog](flotilla_keeper_decisions::watchdog), which is a child process.
//!
//! **Invariant**: it uses neither the disk nor the engine.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;

use flotilla_keeper_decisions::watchdog::{Actions, POLL_INTERVAL, Watchdog};
use rustix::process::{Signal, getppid, kill_process};
use serde::{Deserialize, Serialize};

use super::engine::Writer;
use super::{clock, freezer};

/// The subcommand that runs the watchdog.
pub const WATCHDOG_COMMAND: &str = "watchdog";
/// More than a socket's buffer takes.
pub(super) const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// The writers of each volume that has a lease.
pub(crate) type Writers = BTreeMap<String, Vec<Writer>>;

/// What the keeper sends.
#[derive(Serialize, Deserialize)]
pub(super) enum Message<H, W> {
    Heartbeat(H),
    /// The writers of a volume have changed.
    Writers(String, W),
}

/// Watches the parent process, whose heartbeats arrive on standard input.
pub fn run_watchdog() -> io::Result<()> {
    let socket = UnixDatagram::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.set_read_timeout(Some(POLL_INTERVAL))?;
    let keeper = getppid().ok_or(io::ErrorKind::NotFound)?;
    let mut watchdog = Watchdog::default();
    let mut writers = Writers::new();
    let mut buffer = vec![0; MAX_MESSAGE_BYTES];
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
            // If this process is still in the container, the engine kills it as soon as the keeper has ended.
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
    // All are frozen first, because that is what keeps them from writing.
    cgroups.retain(|it| freezer::set(it, true).is_ok());
    cgroups.into_iter().for_each(|it| freezer::stop_all(it));
}
