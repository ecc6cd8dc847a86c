//! Starts the [watchdog](super::watchdog), and tells it what the keeper does.
//!
//! **Invariant**: the watchdog shares the keeper's lock, so it cannot freeze a container after the next keeper has started.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use flotilla_keeper_decisions::watchdog::Heartbeat;
use parking_lot::Mutex;
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, send, socketpair};

use super::engine::Writer;
use super::files;
use super::freezer::CGROUPS;
use super::watchdog::{Message, WATCHDOG_COMMAND, Writers};

/// The keeper's connection to its watchdog.
pub(crate) struct Heartbeats {
    /// The file that only one keeper at a time has locked.
    lock: File,
    watchdog: Mutex<Option<Child>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    socket: Option<OwnedFd>,
    heartbeat: Heartbeat,
    writers: Writers,
    /// The volumes whose current writers the watchdog does not know.
    unsent: BTreeSet<String>,
}

impl Heartbeats {
    /// Starts a watchdog. It ends after this process.
    pub(crate) fn start(lock: File) -> io::Result<Self> {
        let heartbeats = Self {
            lock,
            watchdog: Mutex::default(),
            state: Mutex::default(),
        };
        heartbeats.ensure_watchdog().map(|()| heartbeats)
    }

    /// Starts a watchdog unless one runs.
    pub(super) fn ensure_watchdog(&self) -> io::Result<()> {
        let mut watchdog = self.watchdog.lock();
        if let Some(child) = &mut *watchdog
            && child.try_wait()?.is_none()
        {
            return Ok(());
        }
        let (socket, other) = socketpair(
            AddressFamily::UNIX,
            SocketType::SEQPACKET,
            SocketFlags::CLOEXEC,
            None,
        )?;
        let child = Command::new("/proc/self/exe")
            .arg(WATCHDOG_COMMAND)
            .stdin(other)
            .stdout(self.lock.try_clone()?)
            .spawn()?;
        move_out_of_container(watchdog.insert(child).id());
        let mut state = self.state.lock();
        state.unsent = state.writers.keys().cloned().collect();
        state.socket = Some(socket);
        state.send();
        Ok(())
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

    pub(super) fn set_writers(&self, volume: &str, writers: &[Writer]) {
        let mut state = self.state.lock();
        state.writers.insert(volume.to_owned(), writers.to_vec());
        state.unsent.insert(volume.to_owned());
    }

    fn send(&self, change: impl FnOnce(&mut Heartbeat)) {
        let mut state = self.state.lock();
        change(&mut state.heartbeat);
        state.send();
    }
}

impl State {
    /// Never waits, because fencing must not depend on the watchdog.
    fn send(&mut self) {
        let Some(socket) = &self.socket else { return };
        let is_sent = |message: Message<&Heartbeat, &[Writer]>| {
            let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
            serde_json::to_vec(&message).is_ok_and(|it| send(socket, &it, flags).is_ok())
        };
        is_sent(Message::Heartbeat(&self.heartbeat));
        self.unsent.retain(|volume| {
            let writers = self.writers.get(volume);
            writers.is_some_and(|it| !is_sent(Message::Writers(volume.clone(), it)))
        });
    }
}

/// Moves a process to the cgroups of the runtime process that has started this container. Inside the container, it would be
/// killed or paused together with the keeper. If the move fails, it still covers a keeper that hangs or crashes.
fn move_out_of_container(process: u32) {
    let listed = fs::read_to_string(format!("/proc/{}/cgroup", parent_id())).unwrap_or_default();
    for cgroup in cgroups_in(&listed) {
        let path = files::of_host(Path::new(CGROUPS).join(cgroup));
        let file = File::options().write(true).open(path.join("cgroup.procs"));
        let _ = file.and_then(|mut it| it.write_all(process.to_string().as_bytes()));
    }
}

/// Returns where the cgroups that a process lists may be, relative to all cgroups.
fn cgroups_in(listed: &str) -> Vec<String> {
    let entries = listed
        .lines()
        .filter_map(|it| it.split_once(':')?.1.split_once(':'));
    let directories = |(controllers, path): (&str, &str)| match controllers {
        // Version 2 is mounted at the top, or beside the hierarchies of version 1.
        "" => vec![format!(".{path}"), format!("unified{path}")],
        named => vec![format!("{}{path}", named.trim_start_matches("name="))],
    };
    entries.flat_map(directories).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::*;
    use crate::host::testing;
    use crate::host::watchdog::MAX_MESSAGE_BYTES;

    #[test]
    fn cgroups_are_found_in_both_versions() {
        assert_eq!(
            cgroups_in("3:name=systemd:/a\n2:cpu,cpuacct:/\n0::/a\n"),
            ["systemd/a", "cpu,cpuacct/", "./a", "unified/a"]
        );
    }

    #[test]
    fn writers_are_sent_once_and_never_displace_a_heartbeat() {
        let (socket, watchdog) = UnixDatagram::pair().unwrap();
        watchdog.set_nonblocking(true).unwrap();
        let heartbeats = Heartbeats {
            lock: tempfile::tempfile().unwrap(),
            watchdog: Mutex::default(),
            state: Mutex::new(State {
                socket: Some(socket.into()),
                ..State::default()
            }),
        };
        // Together they exceed the socket's buffer.
        let directory = tempfile::tempdir().unwrap();
        let writers = vec![testing::writer(directory.path(), "db"); 100];
        (0..50).for_each(|it| heartbeats.set_writers(&it.to_string(), &writers));
        let mut buffer = vec![0; MAX_MESSAGE_BYTES];
        let mut counts = [0, 0];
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
