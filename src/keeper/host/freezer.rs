//! Freezes containers through their cgroups.
//!
//! `docker pause` would mark a container unhealthy until its next health check, and needs an engine that responds.
//!
//! **Invariant**: a cgroup is recorded before it is frozen, so that the next keeper can thaw it. One that a user has
//! paused is never thawed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io, thread};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::engine::Writer;
use super::watchdog::{Heartbeats, Writers};
use super::{clock, files};
use crate::error::{Error, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(1);
const CGROUPS: &str = "/sys/fs/cgroup";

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
    frozen: Mutex<Frozen>,
    heartbeats: Option<Heartbeats>,
}

impl Freezer {
    /// Ends the pauses of an earlier keeper, and takes over its fences.
    pub(crate) fn open(file: PathBuf, heartbeats: Option<Heartbeats>) -> Self {
        let freezer = Self {
            frozen: Mutex::new(files::load(&file).ok().flatten().unwrap_or_default()),
            file,
            heartbeats,
        };
        drop(freezer.end_pauses());
        freezer
    }

    /// Begins to freeze containers.
    pub(crate) fn freeze(&self, reason: &Reason, writers: &[Writer]) -> Result<()> {
        let mut frozen = self.frozen.lock();
        for Writer { cgroup, name, .. } in writers {
            if !frozen.contains_key(cgroup) && is_requested(cgroup) {
                continue;
            }
            let reasons = frozen.entry(cgroup.clone()).or_default();
            if reasons.insert(reason.clone()) {
                self.announce(&frozen);
                let recorded = files::save_volatile(&self.file, &*frozen);
                // A fence must hold even if the disk is full.
                if matches!(reason, Reason::Copy(_)) {
                    recorded?;
                }
            }
            match set(cgroup, true) {
                Err(source) if source.kind() != io::ErrorKind::NotFound => {
                    let container = name.clone();
                    return Err(Error::Pause { container, source });
                }
                _ => {}
            }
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

    /// Tells the watchdog that the keeper works, and when the leases of these writers expire.
    pub(crate) fn send_heartbeat(&self, leases: BTreeMap<String, Duration>, writers: Writers) {
        if let Some(heartbeats) = &self.heartbeats {
            heartbeats.send_leases(leases, writers);
        }
    }

    fn announce(&self, frozen: &Frozen) {
        let end = |(cgroup, reasons): (&PathBuf, &BTreeSet<Reason>)| match reasons.last()? {
            Reason::Copy(nanos) => Some((cgroup.clone(), Duration::from_nanos(*nanos))),
            // Fences are sorted last.
            Reason::Fence(_) => None,
        };
        if let Some(heartbeats) = &self.heartbeats {
            heartbeats.send_pauses(frozen.iter().filter_map(end).collect());
        }
    }

    fn thaw_where(&self, has_ended: impl Fn(&Reason) -> bool) -> MutexGuard<'_, Frozen> {
        let mut frozen = self.frozen.lock();
        if frozen.values().flatten().any(&has_ended) {
            frozen.retain(|cgroup, reasons| {
                reasons.retain(|it| !has_ended(it));
                if reasons.is_empty() {
                    // It fails only if the container has ended.
                    let _ = set(cgroup, false);
                }
                !reasons.is_empty()
            });
            self.announce(&frozen);
            // With an outdated record, the next keeper only thaws too much.
            let _ = files::save_volatile(&self.file, &*frozen);
        }
        frozen
    }
}

/// Returns the freezer's directory for the container whose first process is `pid`, or `None` if that has ended.
pub(super) fn cgroup_of(pid: u64, container: &str) -> Result<Option<PathBuf>> {
    let Ok(listed) = fs::read_to_string(format!("/proc/{pid}/cgroup")) else {
        return Ok(None);
    };
    let Some(relative) = parse(&listed, container) else {
        // A process that is exiting has left its cgroup.
        let status = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        return match status.is_empty() {
            true => Ok(None),
            false => Err(Error::NoCgroup(container.to_owned())),
        };
    };
    Ok(Some(files::of_host(CGROUPS).join(relative)))
}

/// Returns true if the container is still in the same run.
pub(crate) fn is_alive(writer: &Writer) -> bool {
    cgroup_of(writer.pid, &writer.id).is_ok_and(|it| it.as_ref() == Some(&writer.cgroup))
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

pub(super) fn set(cgroup: &Path, is_frozen: bool) -> io::Result<()> {
    let (file, value) = match (cgroup.join("freezer.state").exists(), is_frozen) {
        (true, true) => ("freezer.state", "FROZEN"),
        (true, false) => ("freezer.state", "THAWED"),
        (false, true) => ("cgroup.freeze", "1"),
        (false, false) => ("cgroup.freeze", "0"),
    };
    fs::write(cgroup.join(file), value)
}

fn is_requested(cgroup: &Path) -> bool {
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
    use super::*;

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
        let (cgroup, log) = (
            Path::new(CGROUPS).join("writer"),
            directory.path().join("log"),
        );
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

        let (freezer, reason) = (
            Freezer::open(directory.path().join("frozen"), None),
            Reason::copy(Duration::ZERO),
        );
        freezer.freeze(&reason, &writers).unwrap();
        freezer.wait(&reason);
        assert!(freezer.are_frozen(&writers));
        let before = written();
        thread::sleep(POLL_INTERVAL * 200);
        assert_eq!(written(), before);
        freezer.thaw(&reason);
        while written() == before {
            thread::sleep(POLL_INTERVAL);
        }
        child.kill().and_then(|()| child.wait()).unwrap();
    }

    #[test]
    fn the_next_keeper_ends_pauses_but_not_fences_or_a_users_pause() {
        let directory = tempfile::tempdir().unwrap();
        let [copied, fenced, paused] = ["0", "0 ", "1"].map(|state| {
            let cgroup = directory.path().join(state);
            fs::create_dir(&cgroup).unwrap();
            fs::write(cgroup.join("cgroup.freeze"), state.trim()).unwrap();
            Writer {
                id: String::new(),
                name: String::new(),
                created: 0,
                pid: 0,
                cgroup,
                can_restart: true,
            }
        });
        let all = [copied, fenced.clone(), paused];
        let states = || all.each_ref().map(|it| is_requested(&it.cgroup));
        let (file, fence) = (directory.path().join("frozen"), Reason::Fence("v".into()));
        let first = Freezer::open(file.clone(), None);
        first.freeze(&Reason::copy(Duration::ZERO), &all).unwrap();
        first.freeze(&fence, &[fenced]).unwrap();
        assert_eq!(states(), [true; 3]);
        let next = Freezer::open(file, None);
        assert_eq!(states(), [false, true, true]);
        next.thaw(&fence);
        assert_eq!(states(), [false, false, true]);
    }
}
