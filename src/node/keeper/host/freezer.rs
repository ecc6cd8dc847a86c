//! Freezes containers through their cgroups.
//!
//! `docker pause` would mark a container unhealthy until its next health check, and needs an engine that responds.
//!
//! An engine thaws a container in order to kill it, and all processes but the first would run again for a moment. So fenced
//! processes also get `SIGSTOP`, which takes effect only at such a thaw. `SIGCONT` withdraws it before a fence ends.
//!
//! **Invariant**: a pause is recorded before it begins, so that the next keeper can end it without the engine. That keeper
//! [adopts](Freezer::adopt) any freeze without a record. A container that a user has paused is never thawed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io, thread};

use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::engine::{Engine, Writer};
use super::heartbeats::Heartbeats;
use super::watchdog::Writers;
use super::{clock, files};
use crate::error::{Error, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(1);
pub(super) const CGROUPS: &str = "/sys/fs/cgroup";

/// Why a container is frozen. It runs again when no reason is left.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Reason {
    /// A pause. Its number is the end of its budget, in nanoseconds since the boot.
    Copy(u64),
    /// The lease of this volume has expired.
    Fence(String),
}

impl Reason {
    /// Returns the reason for a new pause.
    pub(crate) fn copy(budget: Duration) -> Self {
        static COUNTER: AtomicU64 = AtomicU64::new(0);
        let end = clock::monotonic().saturating_add(budget).as_micros();
        let micros = u64::try_from(end)
            .unwrap_or(u64::MAX)
            .min(u64::MAX / 1000 - 1);
        // The last digits tell pauses apart that end together.
        Self::Copy(micros * 1000 + COUNTER.fetch_add(1, Ordering::Relaxed) % 1000)
    }
}

type Frozen = BTreeMap<PathBuf, BTreeSet<Reason>>;

/// The cgroups that the keeper has frozen.
pub(crate) struct Freezer {
    file: PathBuf,
    /// A cgroup without reasons has failed to thaw.
    frozen: Mutex<Frozen>,
    /// The reasons that an earlier keeper has recorded, or why they cannot be read.
    inherited: io::Result<BTreeSet<Reason>>,
    heartbeats: Option<Heartbeats>,
}

impl Freezer {
    /// Takes over the pauses and fences of an earlier keeper.
    pub(crate) fn open(file: PathBuf, heartbeats: Option<Heartbeats>) -> Self {
        let stored = files::load::<Frozen>(&file).map(Option::unwrap_or_default);
        Self {
            frozen: Mutex::new(stored.as_ref().cloned().unwrap_or_default()),
            inherited: stored.map(|it| it.into_values().flatten().collect()),
            file,
            heartbeats,
        }
    }

    /// Returns why the record of the earlier keeper cannot be read.
    pub(crate) fn unreadable_record(&self) -> Option<&io::Error> {
        self.inherited.as_ref().err()
    }

    pub(crate) fn end_inherited_pauses(&self) {
        drop(self.thaw_where(|it| matches!(it, Reason::Copy(_)) && self.is_inherited(it)));
    }

    /// Takes the frozen ones among the writers of each volume for fenced, unless their engine has paused them. A watchdog
    /// records no fence, and the keeper's own record may be lost.
    pub(crate) fn adopt(&self, engine: &Engine, writers: &Writers) -> Result<()> {
        let mut found = Vec::new();
        for (volume, writers) in writers {
            for Writer { id, cgroup, .. } in writers.iter().filter(|it| is_requested(&it.cgroup)) {
                if (engine.inspect(id)?).is_some_and(|it| it["State"]["Paused"] != true) {
                    found.push((cgroup, Reason::Fence(volume.clone())));
                }
            }
        }
        // All at once, because a container may have one volume whose lease has expired, and one whose lease has not.
        let mut frozen = self.frozen.lock();
        for (cgroup, reason) in found.into_iter().filter(|(it, _)| is_requested(it)) {
            frozen.entry(cgroup.clone()).or_default().insert(reason);
        }
        self.announce(&frozen);
        self.record(&frozen);
        Ok(())
    }

    /// Begins to freeze containers.
    pub(crate) fn freeze(&self, reason: &Reason, writers: &[Writer]) -> Result<()> {
        let mut frozen = self.frozen.lock();
        let is_pause = matches!(reason, Reason::Copy(_));
        for Writer { cgroup, name, .. } in writers {
            if !frozen.contains_key(cgroup) && is_requested(cgroup) {
                continue;
            }
            let reasons = frozen.entry(cgroup.clone()).or_default();
            let is_new = reasons.insert(reason.clone());
            if is_new {
                self.announce(&frozen);
            }
            if is_new && is_pause {
                files::save_volatile(&self.file, &*frozen)?;
            }
            let result = set(cgroup, true);
            if !is_pause && result.is_ok() {
                stop_all(cgroup);
            }
            // A fence must hold even if the disk is full or hangs.
            if is_new && !is_pause {
                self.record(&frozen);
            }
            result.map_err(|source| Error::Pause {
                container: name.clone(),
                source,
            })?;
        }
        Ok(())
    }

    /// Waits until all processes are frozen, or until they are thawed. A process first completes its system call.
    pub(crate) fn wait(&self, reason: &Reason) {
        let is_pending = |(cgroup, reasons): (&PathBuf, &BTreeSet<Reason>)| {
            reasons.contains(reason) && is_requested(cgroup) && !is_frozen(cgroup)
        };
        while self.frozen.lock().iter().any(is_pending) {
            thread::sleep(POLL_INTERVAL);
        }
    }

    pub(crate) fn are_frozen(&self, writers: &[Writer]) -> bool {
        writers.iter().all(|it| is_frozen(&it.cgroup))
    }

    pub(crate) fn thaw(&self, reason: &Reason) {
        drop(self.thaw_where(|it| it == reason));
    }

    /// Ends all pauses. No container is frozen again while the result exists.
    pub(crate) fn end_pauses(&self) -> MutexGuard<'_, Frozen> {
        self.thaw_where(|it| matches!(it, Reason::Copy(_)))
    }

    /// Returns the volumes whose writers are fenced.
    pub(crate) fn fenced(&self) -> BTreeSet<String> {
        let frozen = self.frozen.lock();
        let volumes = frozen.values().flatten().filter_map(|it| match it {
            Reason::Fence(volume) => Some(volume.clone()),
            Reason::Copy(_) => None,
        });
        volumes.collect()
    }

    /// Thaws the containers for which that has failed before.
    pub(crate) fn retry_thaws(&self) {
        drop(self.thaw_where(|_| false));
    }

    /// Replaces a watchdog that has ended.
    pub(crate) fn ensure_watchdog(&self) -> io::Result<()> {
        (self.heartbeats.as_ref()).map_or(Ok(()), Heartbeats::ensure_watchdog)
    }

    /// Tells the watchdog that the keeper works, and when its leases expire.
    pub(crate) fn send_heartbeat(&self, leases: BTreeMap<String, Duration>) {
        if let Some(heartbeats) = &self.heartbeats {
            heartbeats.send_leases(leases);
        }
    }

    /// Tells the watchdog about new leases, before the next heartbeat does.
    pub(crate) fn add_leases(&self, leases: BTreeMap<String, Duration>) {
        if let Some(heartbeats) = &self.heartbeats {
            heartbeats.add_leases(leases);
        }
    }

    /// Tells the watchdog whom to freeze for a volume, with the next heartbeat.
    pub(crate) fn announce_writers(&self, volume: &str, writers: &[Writer]) {
        if let Some(heartbeats) = &self.heartbeats {
            heartbeats.set_writers(volume, writers);
        }
    }

    /// With an outdated record, the next keeper needs the engine to find a fence, or thaws too much.
    fn record(&self, frozen: &Frozen) {
        let _ = files::save_volatile(&self.file, frozen);
    }

    fn announce(&self, frozen: &Frozen) {
        let end = |(cgroup, reasons): (&PathBuf, &BTreeSet<Reason>)| match reasons.last()? {
            // The earlier watchdog may have turned it into a fence.
            reason if self.is_inherited(reason) => None,
            Reason::Copy(nanos) => Some((cgroup.clone(), Duration::from_nanos(*nanos))),
            // Fences are sorted last.
            Reason::Fence(_) => None,
        };
        if let Some(heartbeats) = &self.heartbeats {
            heartbeats.send_pauses(frozen.iter().filter_map(end).collect());
        }
    }

    fn is_inherited(&self, reason: &Reason) -> bool {
        self.inherited.iter().any(|it| it.contains(reason))
    }

    fn thaw_where(&self, has_ended: impl Fn(&Reason) -> bool) -> MutexGuard<'_, Frozen> {
        let mut frozen = self.frozen.lock();
        if (frozen.values()).any(|it| it.is_empty() || it.iter().any(&has_ended)) {
            frozen.retain(|cgroup, reasons| {
                let is_fence = |it: &Reason| matches!(it, Reason::Fence(_));
                // The watchdog may have turned an earlier keeper's pause into a fence.
                let was_fenced = reasons
                    .iter()
                    .any(|it| is_fence(it) || self.is_inherited(it));
                let had = reasons.len();
                reasons.retain(|it| !has_ended(it));
                if was_fenced && reasons.len() < had && !reasons.iter().any(is_fence) {
                    signal_all(cgroup, Signal::CONT);
                }
                !reasons.is_empty() || set(cgroup, false).is_err()
            });
            self.announce(&frozen);
            self.record(&frozen);
        }
        frozen
    }
}

/// Returns the freezer's directory for the container whose first process is `pid`, or `None` if that has ended.
pub(super) fn cgroup_of(pid: u64, container: &str) -> Result<Option<PathBuf>> {
    cgroup_in(&Path::new("/proc").join(pid.to_string()), container)
}

fn cgroup_in(process: &Path, container: &str) -> Result<Option<PathBuf>> {
    let read = |file| unless_ended(fs::read(process.join(file)));
    let listed = String::from_utf8_lossy(&read("cgroup")?).into_owned();
    let Some(relative) = parse(&listed, container) else {
        // A process that is exiting has left its cgroup.
        return match listed.is_empty() || read("cmdline")?.is_empty() {
            true => Ok(None),
            false => Err(Error::NoCgroup(container.to_owned())),
        };
    };
    Ok(Some(files::of_host(CGROUPS).join(relative)))
}

/// Returns true if the container is still in the same run, or may be.
pub(crate) fn is_alive(writer: &Writer) -> bool {
    match cgroup_of(writer.pid, &writer.id) {
        Ok(found) => found.as_ref() == Some(&writer.cgroup),
        Err(error) => matches!(error, Error::Io(_)),
    }
}

/// Returns the container's cgroup, relative to all cgroups. Its processes may be in groups below that.
fn parse(listed: &str, container: &str) -> Option<String> {
    let path_of = |controller: &str| {
        listed.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_match = controllers.split(',').any(|it| it == controller);
            is_match.then(|| format!("{controllers}{path}"))
        })
    };
    let path = path_of("freezer").or_else(|| path_of(""))?;
    let start = path.find(container)?;
    let end = path[start..].find('/').map_or(path.len(), |at| start + at);
    Some(path[..end].trim_start_matches('/').to_owned())
}

/// Freezes or thaws a cgroup, unless it is gone.
pub(super) fn set(cgroup: &Path, is_frozen: bool) -> io::Result<()> {
    let (file, value) = match (cgroup.join("freezer.state").exists(), is_frozen) {
        (true, true) => ("freezer.state", "FROZEN"),
        (true, false) => ("freezer.state", "THAWED"),
        (false, true) => ("cgroup.freeze", "1"),
        (false, false) => ("cgroup.freeze", "0"),
    };
    unless_ended(fs::write(cgroup.join(file), value))
}

/// Makes the processes of a frozen cgroup stay stopped if anything else thaws it.
pub(crate) fn stop_all(cgroup: &Path) {
    signal_all(cgroup, Signal::STOP);
}

/// Signals the processes of a cgroup and of those below it. Any of them may end meanwhile.
fn signal_all(cgroup: &Path, signal: Signal) {
    let listed = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    for pid in listed
        .lines()
        .filter_map(|it| Pid::from_raw(it.parse().ok()?))
    {
        let _ = kill_process(pid, signal);
    }
    for entry in fs::read_dir(cgroup).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|it| it.is_dir()) {
            signal_all(&entry.path(), signal);
        }
    }
}

/// Returns nothing for a process or a cgroup that is gone.
fn unless_ended<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result.as_ref().err().and_then(Errno::from_io_error) {
        Some(Errno::NOENT | Errno::SRCH | Errno::NODEV) => Ok(T::default()),
        _ => result,
    }
}

pub(super) fn is_requested(cgroup: &Path) -> bool {
    has_line(cgroup, "freezer.self_freezing", "1") || has_line(cgroup, "cgroup.freeze", "1")
}

fn is_frozen(cgroup: &Path) -> bool {
    has_line(cgroup, "freezer.state", "FROZEN") || has_line(cgroup, "cgroup.events", "frozen 1")
}

fn has_line(cgroup: &Path, file: &str, wanted: &str) -> bool {
    fs::read_to_string(cgroup.join(file)).is_ok_and(|text| text.lines().any(|it| it == wanted))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::host::testing;

    #[test]
    fn a_containers_cgroup_is_found_in_both_versions() {
        for (listed, expected) in [
            (
                "0::/system.slice/docker-abc.scope\n",
                Some("system.slice/docker-abc.scope"),
            ),
            ("0::/docker/abc/init.scope\n", Some("docker/abc")),
            (
                "7:cpu:/x\n6:freezer:/docker/abc\n0::/docker/abc\n",
                Some("freezer/docker/abc"),
            ),
            ("0::/user.slice\n", None),
        ] {
            assert_eq!(parse(listed, "abc").as_deref(), expected);
        }
    }

    #[test]
    #[ignore = "changes cgroups, so the suite `kernels` runs it in a virtual machine"]
    fn a_stock_kernel_freezes_and_thaws_a_writer() {
        let directory = tempfile::tempdir().unwrap();
        let cgroup = Path::new(CGROUPS).join("writer");
        let log = directory.path().join("log");
        fs::create_dir(&cgroup).unwrap();
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", "while true; do echo; done"]);
        let mut child = shell
            .stdout(fs::File::create(&log).unwrap())
            .spawn()
            .unwrap();
        fs::write(cgroup.join("cgroup.procs"), child.id().to_string()).unwrap();
        let writers = [Writer {
            id: String::new(),
            name: String::new(),
            created: 0,
            pid: child.id().into(),
            cgroup,
            can_restart: true,
        }];
        let written = || fs::metadata(&log).unwrap().len();

        let freezer = Freezer::open(directory.path().join("frozen"), None);
        let reason = Reason::copy(Duration::ZERO);
        freezer.freeze(&reason, &writers).unwrap();
        freezer.wait(&reason);
        assert!(freezer.are_frozen(&writers));
        let before = written();
        thread::sleep(POLL_INTERVAL * 200);
        assert_eq!(written(), before);
        freezer.thaw(&reason);
        let resumes = |before| {
            while written() == before {
                thread::sleep(POLL_INTERVAL);
            }
        };
        resumes(before);

        let fence = Reason::Fence(String::new());
        for is_thawed_by_engine in [false, true] {
            freezer.freeze(&fence, &writers).unwrap();
            freezer.wait(&fence);
            let before = written();
            set(&writers[0].cgroup, !is_thawed_by_engine).unwrap();
            thread::sleep(POLL_INTERVAL * 200);
            assert_eq!(written(), before);
            freezer.thaw(&fence);
            resumes(before);
        }
        child.kill().and_then(|()| child.wait()).unwrap();
    }

    #[test]
    fn the_next_keeper_ends_pauses_but_not_fences_or_a_users_pause() {
        let directory = tempfile::tempdir().unwrap();
        let [copied, fenced, paused] =
            ["a", "b", "c"].map(|it| testing::writer(directory.path(), it));
        set(&paused.cgroup, true).unwrap();
        let all = [copied, fenced.clone(), paused];
        let states = || all.each_ref().map(|it| is_requested(&it.cgroup));
        let file = directory.path().join("frozen");
        let fence = Reason::Fence("v".into());
        let first = Freezer::open(file.clone(), None);
        first.freeze(&Reason::copy(Duration::ZERO), &all).unwrap();
        first.freeze(&fence, &[fenced]).unwrap();
        assert_eq!(states(), [true; 3]);
        let next = Freezer::open(file, None);
        next.end_inherited_pauses();
        assert_eq!(states(), [false, true, true]);
        next.thaw(&fence);
        assert_eq!(states(), [false, false, true]);
    }

    #[test]
    fn a_freeze_without_a_readable_record_is_adopted_but_a_users_pause_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let all = ["ours", "users"].map(|it| testing::writer(directory.path(), it));
        all.iter().for_each(|it| set(&it.cgroup, true).unwrap());
        let engine = testing::engine(directory.path(), |id, _| {
            (200, json!({"State": {"Paused": id == "users"}}))
        });
        let file = directory.path().join("frozen");
        fs::write(&file, "{").unwrap();
        let freezer = Freezer::open(file.clone(), None);
        assert!(freezer.unreadable_record().is_some());
        let writers = ["v", "w"].map(|it| (it.to_owned(), all.to_vec()));
        freezer.adopt(&engine, &writers.into()).unwrap();

        let next = Freezer::open(file, None);
        for (volume, expected) in [("v", [true, true]), ("w", [false, true])] {
            next.thaw(&Reason::Fence(volume.to_owned()));
            assert_eq!(all.each_ref().map(|it| is_requested(&it.cgroup)), expected);
        }
    }

    #[test]
    fn a_fence_does_not_wait_for_the_disk() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("frozen");
        let writer = testing::writer(directory.path(), "db");
        let freezer = Freezer::open(file.clone(), None);
        // Opening a named pipe blocks until it has a reader.
        rustix::fs::mkfifoat(rustix::fs::CWD, &file, rustix::fs::Mode::RWXU).unwrap();
        let was_frozen = thread::scope(|scope| {
            scope.spawn(|| {
                freezer.freeze(&Reason::Fence("v".into()), std::slice::from_ref(&writer))
            });
            let was_frozen = (0..10_000).any(|_| {
                thread::sleep(POLL_INTERVAL);
                is_requested(&writer.cgroup)
            });
            fs::read(&file).unwrap();
            was_frozen
        });
        assert!(was_frozen);
    }

    #[test]
    fn a_failed_thaw_is_retried() {
        let directory = tempfile::tempdir().unwrap();
        let writers = [testing::writer(directory.path(), "db")];
        let freezer = Freezer::open(directory.path().join("frozen"), None);
        let reason = Reason::copy(Duration::ZERO);
        freezer.freeze(&reason, &writers).unwrap();
        let obstacle = writers[0].cgroup.join("freezer.state");
        fs::create_dir(&obstacle).unwrap();
        freezer.thaw(&reason);
        fs::remove_dir(obstacle).unwrap();
        assert!(is_requested(&writers[0].cgroup));
        freezer.retry_thaws();
        assert!(!is_requested(&writers[0].cgroup));
    }

    #[test]
    fn a_process_that_cannot_be_examined_has_not_ended() {
        let process = tempfile::tempdir().unwrap();
        assert_eq!(cgroup_in(process.path(), "abc").unwrap(), None);
        fs::create_dir(process.path().join("cgroup")).unwrap();
        cgroup_in(process.path(), "abc").unwrap_err();
    }
}
