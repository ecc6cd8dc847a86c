//! When an unchanged change time proves that a file is unchanged. These writes leave that time as it was:
//!
//! | write | remedy |
//! | --- | --- |
//! | in the same clock tick as the previous one | a recent time is not trusted |
//! | through a memory map, to a page that is already dirty | the file is flushed before it is read |
//! | in a system call that is still in progress | taking the file's lock waits for it |
//! | asynchronous with `O_DIRECT`, and not yet on the disk | the time is not trusted for a minute |
//! | any other | each file is [read again](Recheck) from time to time |

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::time::Duration;

use fiemap::{Fiemap, FiemapFlags};
use rustix::fs::Stat;

use super::TreePath;
use super::manifest::Stamp;

/// How old a change time must be to be trusted. The kernel's clock ticks at least every 10 ms.
pub(crate) const SETTLING_TIME: Duration = Duration::from_millis(50);
/// The same for file systems that store whole seconds.
const COARSE_SETTLING_TIME: Duration = Duration::from_secs(2);
/// The same for asynchronous direct writes, which no system call waits for. The kernel gives up on a disk after 30 s.
const ASYNCHRONOUS_SETTLING_TIME: Duration = Duration::from_secs(60);

/// What was known about the writers when a pass began.
#[derive(Debug, Clone)]
pub(crate) struct Trust {
    /// The time since 1970, before the writers were examined.
    pub(crate) began: Duration,
    /// The devices and inodes of the files that were open for asynchronous direct writes. `None` if that is unknown.
    pub(crate) asynchronous: Option<BTreeSet<(u64, u64)>>,
}

impl Trust {
    /// Returns the trust in files that nobody writes to asynchronously.
    pub(crate) const fn since(began: Duration) -> Self {
        Self {
            began,
            asynchronous: Some(BTreeSet::new()),
        }
    }

    /// Returns a file's stamp, unless a write might end later without changing it. `now` is the time since 1970.
    pub(super) fn settled(&self, stat: &Stat, now: Duration) -> Option<Stamp> {
        let (_, seconds, nanos) = stamp(stat);
        let known = self.asynchronous.as_ref();
        let needed = match nanos {
            _ if known.is_none_or(|it| it.contains(&(stat.st_dev, stat.st_ino))) => {
                ASYNCHRONOUS_SETTLING_TIME
            }
            0 => COARSE_SETTLING_TIME,
            _ => SETTLING_TIME,
        };
        let changed = Duration::new(seconds.try_into().unwrap_or(0), nanos);
        // A time in the future is from before the clock was set back.
        (changed + needed < self.began || changed > now + needed).then(|| stamp(stat))
    }
}

pub(super) fn stamp(stat: &Stat) -> Stamp {
    (stat.st_ino, stat.st_ctime, stat.st_ctime_nsec as u32)
}

/// Waits for the writes in progress, and makes the next write through a memory map change the file's time.
pub(super) fn complete_writes(file: &File) -> io::Result<()> {
    // No file system has this namespace, so nothing is removed. But the kernel first takes the file's lock exclusively.
    let _ = rustix::fs::fremovexattr(file, "flotilla.barrier");
    // `fdatasync` would consume a writeback error, which the database's own `fsync` must get.
    match Fiemap::with_flags(file, FiemapFlags::SYNC).next() {
        Some(Err(error)) if error.kind() == io::ErrorKind::Unsupported => file.sync_data(),
        Some(Err(error)) => Err(error),
        Some(Ok(_)) | None => Ok(()),
    }
}

/// The files that a pass reads although they seem unchanged. Each has its own second in a period, which spreads the work.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Recheck {
    /// The seconds since 1970 at the previous recheck, and now.
    span: (u64, u64),
    period: u64,
}

impl Recheck {
    pub(crate) const ALL: Self = Self {
        span: (0, 1),
        period: 1,
    };

    /// Selects the files whose turn has come since `previous`. The times are in seconds since 1970.
    pub(crate) fn between(previous: Option<u64>, now: u64, period: Duration) -> Self {
        match previous.filter(|it| *it <= now) {
            Some(previous) => Self {
                span: (previous, now),
                period: period.as_secs(),
            },
            None => Self::ALL,
        }
    }

    pub(super) fn selects(self, path: &TreePath) -> bool {
        let (previous, now) = self.span;
        let period = self.period.max(1);
        let offset = path.key() % period;
        (previous + offset) / period < (now + offset) / period
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_trusted_once_no_write_can_be_in_progress() {
        let mut stat = rustix::fs::stat("/").unwrap();
        stat.st_ctime = 1000;
        stat.st_ctime_nsec = 1;
        let own = [(stat.st_dev, stat.st_ino)];
        let other = [(stat.st_dev, stat.st_ino + 1)];
        for (began, now, asynchronous, expected) in [
            (1001, 1001, Some(other), true),
            // The process that wrote may have started after the writers were examined.
            (999, 1001, Some(other), false),
            (900, 900, Some(other), true),
            (1059, 1059, Some(own), false),
            (1059, 1059, None, false),
            (1061, 1061, Some(own), true),
        ] {
            let trust = Trust {
                began: Duration::from_secs(began),
                asynchronous: asynchronous.map(BTreeSet::from),
            };
            let found = trust.settled(&stat, Duration::from_secs(now));
            assert_eq!(found.is_some(), expected, "{trust:?}");
        }
    }

    #[test]
    fn each_file_is_rechecked_once_in_a_period() {
        let paths = Vec::from_iter((0..100).map(|it| TreePath::default().join(&[b'a', it])));
        let count = |recheck: Recheck| paths.iter().filter(|it| recheck.selects(it)).count();
        let span = |from, to| Recheck::between(Some(from), to, Duration::from_secs(100));
        let counts = Vec::from_iter((50..60).map(|it| count(span(it * 10, it * 10 + 10))));
        assert!(
            counts.iter().sum::<usize>() == 100 && counts.iter().all(|it| *it < 30),
            "{counts:?}"
        );
        assert_eq!(
            [span(0, 500), span(9, 8), Recheck::default()].map(count),
            [100, 100, 0]
        );
    }
}
