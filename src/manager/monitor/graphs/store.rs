//! Frames as files in one directory. All methods block.
//!
//! Files are not synced, so that they never delay the Raft log. A power cut can lose the last few.
//!
//! **Invariant**: a failure of the disk costs only points of graphs.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use flotilla_planner::graphs::{
    Frame, FrameId, Frames, MAX_SERIES, Period, Points, RECORD_BYTES, Series, find_sample,
};
use parking_lot::{Mutex, MutexGuard};

const PARTIAL: &str = "partial";

#[derive(Debug)]
pub(super) struct Store {
    directory: PathBuf,
    frames: Mutex<Frames>,
    /// Held during a write. True if the last one failed.
    has_failed: Mutex<bool>,
}

impl Store {
    /// Lists the directory, which is created at the first write.
    pub(super) fn open(directory: PathBuf) -> Self {
        let files = fs::read_dir(&directory).into_iter().flatten().flatten();
        let ids = files.filter_map(|file| FrameId::parse(file.file_name().to_str()?));
        let store = Self {
            directory,
            frames: Mutex::default(),
            has_failed: Mutex::default(),
        };
        ids.for_each(|id| store.insert(id));
        store
    }

    pub(super) fn frames(&self) -> MutexGuard<'_, Frames> {
        self.frames.lock()
    }

    pub(super) fn lacks(&self, id: FrameId) -> bool {
        self.frames().lacks(id)
    }

    pub(super) fn read(&self, id: FrameId) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        // One that has become unreadable counts as empty, so that it does not hold up the copying of the others.
        if let Ok(file) = File::open(self.path(id)) {
            file.take((MAX_SERIES * RECORD_BYTES) as u64)
                .read_to_end(&mut bytes)
                .ok();
        }
        self.frames()
            .all()
            .any(|known| known == id)
            .then_some(bytes)
    }

    /// Stores a frame. Logs only the first of several failures in a row.
    pub(super) fn write(&self, id: FrameId, frame: &[u8]) -> Option<()> {
        let mut has_failed = self.has_failed.lock();
        let partial = self.directory.join(PARTIAL);
        let write = || -> io::Result<()> {
            fs::create_dir_all(&self.directory)?;
            fs::write(&partial, frame)?;
            fs::rename(&partial, self.path(id))
        };
        let written = write();
        match &written {
            Ok(()) => self.insert(id),
            Err(_) if *has_failed => {}
            Err(error) => tracing::warn!(%error, "failed to store the data of graphs"),
        }
        *has_failed = written.is_err();
        written.ok()
    }

    pub(super) fn add_averages(&self, now: i64) -> Option<()> {
        loop {
            let (id, parts) = self.frames().next_average(now)?;
            let mean = Frame::mean(parts.into_iter().filter_map(|part| self.read(part)));
            self.write(id, &mean.encode())?;
        }
    }

    pub(super) fn make_room(&self, now: i64) {
        let ahead = Vec::from_iter(std::iter::from_fn(|| self.frames().make_room(now)));
        // If this fails, the next start tries again.
        ahead
            .into_iter()
            .for_each(|id| drop(fs::remove_file(self.path(id))));
    }

    pub(super) fn points(&self, series: Series, period: Period, now: i64) -> Points {
        let shown = self.frames().shown(period, now);
        let sample = |id| {
            let file = File::open(self.path(id)).ok()?;
            find_sample(series, file.metadata().ok()?.len(), |offset| {
                let mut record = [0; RECORD_BYTES];
                file.read_exact_at(&mut record, offset)
                    .ok()
                    .map(|()| record)
            })
        };
        shown
            .into_iter()
            .map(|id| (id.at, sample(id).unwrap_or_default()))
            .collect()
    }

    fn insert(&self, id: FrameId) {
        let expired = self.frames().insert(id);
        if let Some(expired) = expired {
            // If this fails, the next start tries again.
            drop(fs::remove_file(self.path(expired)));
        }
    }

    fn path(&self, id: FrameId) -> PathBuf {
        self.directory.join(id.to_string())
    }
}

#[cfg(test)]
mod tests {
    use flotilla_planner::graphs::{Measure, Sample};

    use super::*;

    const DAY: i64 = 86_400;

    fn record(store: &Store, at: i64, cpu: f64) {
        let mut frame = Frame::default();
        let series = [Series::CLUSTER, Series::node("a"), Series::service("web")];
        frame.add(series, &Sample::default().with(Measure::Cpu, Some(cpu)));
        store.write(FrameId::measured(at), &frame.encode()).unwrap();
        store.add_averages(at + 1);
    }

    fn cpus(store: &Store, period: Period, now: i64) -> Vec<Option<f64>> {
        let points = store.points(Series::service("web"), period, now);
        points
            .iter()
            .map(|(_, sample)| sample.get(Measure::Cpu))
            .collect()
    }

    #[test]
    fn a_week_survives_a_restart_in_a_bounded_number_of_files() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path().into());
        for at in (300..=9 * DAY).step_by(300) {
            record(&store, at, if at % 600 == 0 { 1.0 } else { 3.0 });
        }
        let files = fs::read_dir(directory.path()).unwrap().count();
        assert!(files * MAX_SERIES * RECORD_BYTES <= 200_000_000, "{files}");
        let store = Store::open(directory.path().into());
        assert_eq!(cpus(&store, Period::Hour, 9 * DAY).len(), 12);
        assert_eq!(cpus(&store, Period::Day, 9 * DAY), [Some(2.0); 144]);
        assert_eq!(cpus(&store, Period::Week, 9 * DAY), [Some(2.0); 168]);
    }

    #[test]
    fn damaged_files_cost_only_their_points() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path().into());
        (1..=4).for_each(|at| record(&store, at, 1.0));
        fs::write(directory.path().join("0-1"), [0xff; 1000]).unwrap();
        fs::write(directory.path().join("0-2"), "short").unwrap();
        fs::remove_file(directory.path().join("0-3")).unwrap();
        fs::write(directory.path().join("7-1"), "no such tier").unwrap();
        assert_eq!(cpus(&store, Period::Hour, 4), [None, None, None, Some(1.0)]);
        let store = Store::open(directory.path().into());
        store.add_averages(601);
        assert_eq!(cpus(&store, Period::Day, 601), [Some(1.0)]);
    }
}
