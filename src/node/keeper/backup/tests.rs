//! Backs up trees to a repository in a directory, and restores them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, io};

use flotilla_protocol::agent::Secret;
use flotilla_protocol::keeper::{Consistency, Outcome, Retention, Snapshot, Source};
use proptest::prelude::*;
use rustic_core::jiff::{Span, Timestamp};
use rustic_core::repofile::{BlobType, IndexFile, MasterKey, Tree};
use rustic_core::{ConfigOptions, Credentials, KeyOptions, RepositoryBackends, RepositoryOptions};

use super::archive::{Staged, save_state, save_volumes};
use super::error::{Error, Result};
use super::integrity::{inspect, probe};
use super::repository::{Access, Repository, connect};
use super::restore::{restore, verify};
use super::storage::{Backend, Directory, MARKER, QUARANTINE, Range, Storage};
use super::{empty_tree, prune};
use crate::host::clock;
use crate::tree::IdMap;
use crate::tree::tests::{Fixture, content, describe, rounds};
use crate::tree::trust::SETTLING_TIME;

/// A directory in which the write with this number fails, and whose lists include this many deleted snapshots.
struct Failing(Directory, AtomicUsize, AtomicUsize, Refusal);

/// Returns true if an operation on a path fails.
type Refusal = fn(&str, &str) -> bool;

impl Failing {
    fn directory(&self, operation: &str, path: &str) -> io::Result<&Directory> {
        match self.3(operation, path) {
            true => Err(io::Error::other(format!("invalid path: {path:?}"))),
            false => Ok(&self.0),
        }
    }
}

impl Storage for Failing {
    fn create(&self) -> io::Result<()> {
        self.0.create()
    }

    fn list(&self, path: &str) -> io::Result<Vec<(String, u64)>> {
        let mut listed = self.directory("list", path)?.list(path)?;
        let fewer = |it: usize| it.checked_sub(1).filter(|_| path == "snapshots");
        if (self
            .2
            .try_update(Ordering::Relaxed, Ordering::Relaxed, fewer))
        .is_ok()
        {
            listed.push(("ab".repeat(32), 100));
        }
        Ok(listed)
    }

    fn read(&self, path: &str, range: Range) -> io::Result<Vec<u8>> {
        self.0.read(path, range)
    }

    fn write(&self, path: &str, parts: &[&[u8]]) -> io::Result<()> {
        match self.1.fetch_sub(1, Ordering::Relaxed) {
            0 => Err(io::ErrorKind::StorageFull.into()),
            _ => self.directory("write", path)?.write(path, parts),
        }
    }

    fn write_new(&self, path: &str, parts: &[&[u8]]) -> io::Result<()> {
        self.0.write_new(path, parts)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.directory("remove", path)?.remove(path)
    }
}

struct Setup {
    fixture: Fixture,
    path: PathBuf,
    key: Secret,
    /// The volumes of a backup, which all have the fixture's content, and when they were created.
    volumes: (&'static [&'static str], i64),
    deleted_snapshots: usize,
    refusal: Refusal,
    /// How far the node's clock is behind.
    clock_lag: Duration,
    last: u16,
    has_moved: bool,
    /// The identity that the leader knows, and how often that has changed.
    known: (Option<&'static str>, u64),
    was_lost: bool,
    directory: (&'static str, &'static str),
}

impl Setup {
    /// Creates a repository without a password, whose derivation takes long.
    fn new() -> Self {
        let fixture = Fixture::new();
        let key = MasterKey::default();
        let path = fixture.directory.path().join("repository");
        let backend = Backend::new(Arc::new(Directory(path.clone())));
        let backends = RepositoryBackends::new(Arc::new(backend), None);
        let new =
            rustic_core::Repository::new(&RepositoryOptions::default().no_cache(true), &backends);
        let credentials = Credentials::Masterkey(key.clone());
        new.unwrap()
            .init(
                &credentials,
                &KeyOptions::default(),
                &ConfigOptions::default(),
            )
            .unwrap();
        let key = Secret(serde_json::to_string(&key).unwrap());
        Self {
            fixture,
            path,
            key,
            volumes: (&["data"], 0),
            deleted_snapshots: 0,
            refusal: |_, _| false,
            clock_lag: Duration::ZERO,
            last: 2,
            has_moved: false,
            known: (None, 0),
            was_lost: false,
            directory: ("node", "first"),
        }
    }

    fn access(&self, failing_write: usize) -> Access<'_> {
        let directory = Directory(self.path.clone());
        let storage = Failing(
            directory,
            failing_write.into(),
            self.deleted_snapshots.into(),
            self.refusal,
        );
        Access {
            storage: Arc::new(storage),
            key: &self.key,
            host_name: "cluster",
        }
    }

    fn open(&self, failing_write: usize) -> Repository {
        self.access(failing_write).step(Ok).unwrap()
    }

    fn list(&self) -> Vec<Snapshot> {
        self.access(0).step(|it| it.list("data")).unwrap()
    }

    fn back_up(&mut self, failing_write: usize) -> Result<Vec<Snapshot>> {
        self.fixture.capture();
        let (names, created_millis) = self.volumes;
        let source = Source {
            consistency: Consistency::Pause(Duration::ZERO),
            check_interval: Duration::ZERO,
            accepts_new_directory: false,
            has_moved: self.has_moved,
            identity: self.known.0.map(str::to_owned),
            directory_changes: self.known.1,
            was_lost: self.was_lost,
            retention: Some(Retention {
                last: self.last,
                ..Retention::default()
            }),
            created_millis,
            labels: BTreeMap::new(),
        };
        let sources = names.iter().map(|it| ((*it).to_owned(), source.clone()));
        let directory = (self.directory.0.to_owned(), self.directory.1.to_owned());
        let staged = Staged::of(
            &self.fixture.stage,
            clock::wall() - self.clock_lag,
            directory,
        );
        save_volumes(
            &self.access(failing_write),
            &sources.collect(),
            std::iter::repeat(&staged),
        )
    }

    fn restored(&self) -> BTreeMap<PathBuf, String> {
        let target = tempfile::tempdir().unwrap();
        let outcome = restore(
            self.open(usize::MAX),
            "data",
            None,
            (target.path(), IdMap::default()),
        );
        assert!(matches!(outcome, Ok(Outcome::Restored(..))), "{outcome:?}");
        describe(&target.path().join("tree"))
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn a_restore_equals_the_volume(rounds in rounds()) {
        let mut setup = Setup::new();
        for edits in &rounds {
            edits.iter().for_each(|it| it.apply(&setup.fixture.volume));
            setup.back_up(usize::MAX).unwrap();
            prop_assert_eq!(setup.restored(), describe(&setup.fixture.volume));
        }
        prop_assert_eq!(setup.list().len(), rounds.len().min(2));
    }
}

#[test]
fn a_failed_write_leaves_the_last_snapshot() {
    let mut setup = Setup::new();
    fs::write(setup.fixture.volume.join("file"), "old").unwrap();
    setup.back_up(usize::MAX).unwrap();
    let before = setup.restored();
    // A backup writes a pack of data, a pack of trees, an index and a snapshot.
    for write in 0..4 {
        fs::write(setup.fixture.volume.join("file"), format!("new {write}")).unwrap();
        let error = setup.back_up(write).unwrap_err().to_string();
        assert!(error.contains("no storage space"), "{error}");
        assert_eq!(setup.restored(), before);
    }
}

#[test]
fn a_failed_backup_changes_no_history_unless_the_retention_was_lowered() {
    let mut setup = Setup::new();
    setup.volumes.0 = &["data", "other"];
    for _ in 0..2 {
        setup.back_up(usize::MAX).unwrap();
    }
    let before = setup.list();
    // Nothing has changed, so each volume writes only its snapshot.
    setup.back_up(1).unwrap_err();
    assert_eq!(setup.list(), before);
    setup.last = 1;
    setup.back_up(0).unwrap_err();
    assert_eq!(setup.list(), before[1..]);
}

#[test]
fn a_recreated_volume_neither_expires_nor_hides_the_earlier_snapshots() {
    keeps_the_earlier_snapshots(|it| it.volumes.1 += 1);
    keeps_the_earlier_snapshots(|it| it.directory.1 = "second");
    keeps_the_earlier_snapshots(|it| {
        it.directory = ("other", "third");
        it.known = (Some("second"), 0);
    });
    keeps_the_earlier_snapshots(|it| {
        it.directory = ("added again", "second");
        it.was_lost = true;
    });
    keeps_the_earlier_snapshots(|it| {
        it.directory = ("other", "third");
        it.has_moved = true;
        it.known = (Some("third"), 1);
    });
}

#[test]
fn a_moved_volume_continues_its_history() {
    let mut setup = Setup::new();
    for directory in [("a", "first"), ("b", "second"), ("a", "third")] {
        setup.directory = directory;
        setup.back_up(usize::MAX).unwrap();
    }
    // It has left and returned between two backups.
    setup.directory.1 = "fourth";
    setup.has_moved = true;
    setup.known.0 = Some("fourth");
    setup.back_up(usize::MAX).unwrap();
    // Its node was removed and added again.
    setup.directory.0 = "c";
    setup.was_lost = true;
    setup.back_up(usize::MAX).unwrap();
    assert_eq!(setup.list().len(), 2);
    assert_eq!(setup.restored(), describe(&setup.fixture.volume));
}

fn keeps_the_earlier_snapshots(recreate: fn(&mut Setup)) {
    let mut setup = Setup::new();
    let old = setup.back_up(usize::MAX).unwrap().remove(0);
    recreate(&mut setup);
    for _ in 0..3 {
        setup.back_up(usize::MAX).unwrap();
    }
    assert_eq!((setup.list().len(), &setup.list()[0]), (3, &old));
    let target = tempfile::tempdir().unwrap();
    let restore = |id| restore(setup.open(0), "data", id, (target.path(), IdMap::default()));
    let refused = restore(None).unwrap_err().to_string();
    assert!(refused.contains(&old.id[..8]), "{refused}");
    restore(Some(&old.id[..8])).unwrap();
}

#[test]
fn another_job_may_delete_snapshots_meanwhile() {
    let mut setup = Setup::new();
    setup.deleted_snapshots = 3;
    setup.back_up(usize::MAX).unwrap();
    assert_eq!(setup.list().len(), 1);
}

#[test]
fn a_prune_keeps_the_data_of_a_backup_in_progress() {
    let mut setup = Setup::new();
    fs::write(setup.fixture.volume.join("file"), "content").unwrap();
    let id = setup.back_up(usize::MAX).unwrap().remove(0).id;
    let snapshot = setup.path.join("snapshots").join(id);
    let aside = setup.path.join("aside");
    fs::rename(&snapshot, &aside).unwrap();
    for may_rewrite in [true, false] {
        prune::run(&setup.access(usize::MAX), may_rewrite).unwrap();
    }
    fs::rename(aside, snapshot).unwrap();
    assert_eq!(setup.restored(), describe(&setup.fixture.volume));
}

#[test]
fn data_that_a_prune_has_marked_during_a_backup_is_recovered() {
    for is_interrupted in [false, true] {
        let mut setup = Setup::new();
        let file = setup.fixture.volume.join("file");
        fs::write(&file, "content").unwrap();
        let id = setup.back_up(usize::MAX).unwrap().remove(0).id;
        let snapshot = setup.path.join("snapshots").join(&id);
        let backup = || {
            let content = fs::read(&snapshot)?;
            fs::remove_file(&snapshot)?;
            setup.open(usize::MAX).prune(true, Span::new())?;
            Ok(fs::write(&snapshot, content)?)
        };
        if is_interrupted {
            backup().unwrap();
            fs::remove_file(&file).unwrap();
            assert_eq!(setup.back_up(usize::MAX).unwrap()[0].warnings, [""; 0]);
        } else {
            prune::guard(&setup.access(usize::MAX), backup).unwrap();
        }
        let target = tempfile::tempdir().unwrap();
        restore(
            setup.open(0),
            "data",
            Some(&id),
            (target.path(), IdMap::default()),
        )
        .unwrap();
    }
}

#[test]
fn a_file_that_looks_like_an_empty_directory_is_stored_again_for_each_prune() {
    let mut setup = Setup::new();
    let volume = setup.fixture.volume.clone();
    fs::create_dir(volume.join("directory")).unwrap();
    fs::write(volume.join("file"), empty_tree::CONTENT).unwrap();
    setup.back_up(usize::MAX).unwrap();
    let began = Timestamp::UNIX_EPOCH + clock::wall();
    let (_, id) = Tree::default().serialize().unwrap();
    prune::run(&setup.access(usize::MAX), true).unwrap();
    let repository = setup.open(0);
    let mut recent = BTreeSet::new();
    for file in repository.inner.stream_files::<IndexFile>().unwrap() {
        let packs = file.unwrap().1.packs.into_iter();
        let blobs = packs
            .filter(|it| it.time >= Some(began))
            .flat_map(|it| it.blobs);
        recent.extend(blobs.filter(|it| *it.id == *id).map(|it| it.tpe));
    }
    assert_eq!(recent, [BlobType::Tree, BlobType::Data].into());
    assert_eq!(setup.restored(), describe(&volume));
}

type Fault = fn(&Path, Vec<u8>) -> io::Result<()>;

#[test]
fn lost_or_damaged_data_is_uploaded_again() {
    let faults: [Fault; 5] = [
        |pack, _| fs::remove_file(pack),
        |pack, bytes| fs::write(pack, &bytes[..2]),
        |pack, bytes| fs::write(pack, &bytes[..40]),
        |pack, bytes| fs::write(pack, [&[!bytes[0]], &bytes[1..]].concat()),
        |pack, bytes| fs::write(pack, &bytes[..bytes.len() - 1]),
    ];
    // One pack has the content, and one has the directories.
    for (number, has_trial) in (0..20).map(|it| (it / 2, it % 2 == 1)) {
        // Only reading finds damage that leaves the size unchanged, and a restore does not read a pack's last byte.
        if matches!((number / 2, has_trial), (3, false) | (4, true)) {
            continue;
        }
        let mut setup = Setup::new();
        fs::create_dir(setup.fixture.volume.join("directory")).unwrap();
        fs::write(setup.fixture.volume.join("directory/file"), "content").unwrap();
        setup.back_up(usize::MAX).unwrap();
        verify(&setup.access(0), "data").unwrap();
        let mut packs = Directory(setup.path.clone()).list("data").unwrap();
        packs.sort_by_key(|(_, size)| *size);
        let pack = setup
            .path
            .join(format!("data/{0:.2}/{0}", packs[number % 2].0));
        faults[number / 2](&pack, fs::read(&pack).unwrap()).unwrap();
        if has_trial {
            let trial = verify(&setup.access(usize::MAX), "data");
            assert!(trial.is_err(), "{number}");
        }
        let next = setup.back_up(usize::MAX).unwrap().remove(0);
        assert!(
            next.needs_trial && next.warnings.concat().contains("lost data"),
            "{number}: {next:?}"
        );
        verify(&setup.access(0), "data").unwrap();
        assert_eq!(setup.restored(), describe(&setup.fixture.volume));
    }
}

#[test]
fn packs_that_return_make_their_snapshots_complete_again() {
    let mut setup = Setup::new();
    setup.last = 9;
    let file = setup.fixture.volume.join("file");
    fs::write(&file, "first").unwrap();
    let old = setup.back_up(usize::MAX).unwrap().remove(0);
    let packs = Directory(setup.path.clone()).list("data").unwrap();
    let packs = packs
        .iter()
        .map(|(it, _)| setup.path.join(format!("data/{it:.2}/{it}")));
    let packs = Vec::from_iter(packs.map(|it| (fs::read(&it).unwrap(), it)));
    packs
        .iter()
        .for_each(|(_, it)| fs::remove_file(it).unwrap());
    fs::write(&file, "second").unwrap();
    let mut warnings = || setup.back_up(usize::MAX).unwrap()[0].warnings.concat();
    assert!(warnings().contains(&old.id[..8]));
    packs
        .iter()
        .for_each(|(bytes, it)| fs::write(it, bytes).unwrap());
    assert!(!warnings().contains(&old.id[..8]));
    let target = tempfile::tempdir().unwrap();
    restore(
        setup.open(0),
        "data",
        Some(&old.id[..8]),
        (target.path(), IdMap::default()),
    )
    .unwrap();
    assert_eq!(fs::read(target.path().join("tree/file")).unwrap(), b"first");
}

#[test]
fn a_repair_spares_a_backup_that_ends_meanwhile() {
    static PACK_LISTINGS: AtomicUsize = AtomicUsize::new(0);
    static LATE_FILES: parking_lot::Mutex<Vec<(Vec<u8>, PathBuf)>> =
        parking_lot::Mutex::new(Vec::new());
    let mut setup = Setup::new();
    setup.back_up(usize::MAX).unwrap();
    let storage = Directory(setup.path.clone());
    for directory in ["data", "index", "snapshots"] {
        for (name, _) in storage.list(directory).unwrap() {
            let path = setup.path.join(match directory {
                "data" => format!("data/{name:.2}/{name}"),
                _ => format!("{directory}/{name}"),
            });
            LATE_FILES
                .lock()
                .push((fs::read(&path).unwrap(), path.clone()));
            fs::remove_file(path).unwrap();
        }
    }
    storage.write(MARKER, &[]).unwrap();
    // The backup's files appear just after the repair has listed the packs.
    setup.refusal = |operation, path| {
        if PACK_LISTINGS.load(Ordering::SeqCst) >= 2 && (operation, path) == ("list", "index") {
            for (bytes, path) in LATE_FILES.lock().drain(..) {
                fs::write(path, bytes).unwrap();
            }
        }
        PACK_LISTINGS.fetch_add(
            usize::from((operation, path) == ("list", "data")),
            Ordering::SeqCst,
        );
        false
    };
    inspect(&setup.access(usize::MAX), &[]).unwrap();
    assert!(LATE_FILES.lock().is_empty());
    assert_eq!(setup.restored(), describe(&setup.fixture.volume));
}

#[test]
fn a_lost_index_is_noticed_with_or_without_its_packs() {
    for lost in [&["index"][..], &["index", "data"]] {
        let mut setup = Setup::new();
        fs::create_dir(setup.fixture.volume.join("directory")).unwrap();
        fs::write(setup.fixture.volume.join("directory/file"), "content").unwrap();
        // The directory must stay unchanged in the stage.
        while setup.fixture.capture() > 0 {
            std::thread::sleep(SETTLING_TIME);
        }
        setup.back_up(usize::MAX).unwrap();
        let storage = Directory(setup.path.clone());
        let old = Vec::from_iter(lost.iter().map(|it| (*it, storage.list(it).unwrap())));
        fs::write(setup.fixture.volume.join("other"), "more").unwrap();
        setup.back_up(usize::MAX).unwrap();
        for (directory, files) in old {
            for (name, _) in files {
                let path = match directory {
                    "data" => format!("data/{name:.2}/{name}"),
                    _ => format!("index/{name}"),
                };
                storage.remove(&path).unwrap();
            }
        }
        let next = setup.back_up(usize::MAX).unwrap().remove(0);
        assert_eq!(setup.restored(), describe(&setup.fixture.volume));
        assert!(next.warnings.concat().contains("lost data"), "{next:?}");
    }
}

#[test]
fn an_unreadable_marker_only_delays_backups() {
    for is_pack_lost in [false, true] {
        let mut setup = Setup::new();
        setup.back_up(usize::MAX).unwrap();
        let storage = Directory(setup.path.clone());
        if is_pack_lost {
            let (pack, _) = storage.list("data").unwrap().remove(0);
            storage.remove(&format!("data/{pack:.2}/{pack}")).unwrap();
        }
        let before = content(&setup.path);
        setup.refusal = |_, path| path.starts_with(MARKER) || path.starts_with(QUARANTINE);
        probe(&setup.access(usize::MAX)).unwrap_err();
        setup.back_up(usize::MAX).unwrap_err();
        assert_eq!(
            verify(&setup.access(usize::MAX), "data").is_err(),
            is_pack_lost
        );
        assert_eq!(content(&setup.path), before);

        setup.refusal = |_, _| false;
        setup.back_up(usize::MAX).unwrap();
        assert_eq!(setup.restored(), describe(&setup.fixture.volume));
    }
}

#[test]
fn a_clock_that_is_behind_does_not_expire_the_new_snapshot() {
    let mut setup = Setup::new();
    setup.last = 1;
    let old = setup.back_up(usize::MAX).unwrap().remove(0);
    setup.clock_lag = Duration::from_hours(1);
    let new = setup.back_up(usize::MAX).unwrap().remove(0);
    let ids = Vec::from_iter(setup.list().into_iter().map(|it| it.id));
    assert_eq!(ids, [&*new.id, &*old.id]);
    assert!(new.warnings.concat().contains(&old.id[..8]), "{new:?}");
    let target = tempfile::tempdir().unwrap();
    let latest = restore(
        setup.open(usize::MAX),
        "data",
        None,
        (target.path(), IdMap::default()),
    );
    assert!(
        latest
            .unwrap_err()
            .to_string()
            .contains("was saved after it")
    );
    setup.back_up(0).unwrap_err();
    assert_eq!(setup.list().len(), 2);
}

#[test]
fn the_latest_state_is_last_even_after_a_clock_that_was_ahead() {
    let setup = Setup::new();
    let access = setup.access(usize::MAX);
    let directory = setup.fixture.directory.path();
    let states = || access.step(|it| it.snapshots("/cluster")).unwrap();
    let save = |content| {
        fs::write(directory.join("part"), content).unwrap();
        let parts = [directory.join("part")];
        let scratch = directory.join("inbox/whole");
        save_state(&access, &parts, &scratch, Retention::default()).unwrap();
    };
    save("old");
    let mut ahead = states().remove(0);
    ahead.time += Span::new().hours(1);
    setup
        .open(usize::MAX)
        .inner
        .save_snapshots(vec![ahead.clone()])
        .unwrap();
    save("new");
    assert!(matches!(&*states(), [it] if it.tree != ahead.tree));
}

#[test]
fn an_unreadable_file_is_named_and_costs_no_other() {
    let mut setup = Setup::new();
    fs::write(setup.fixture.volume.join("file"), "content").unwrap();
    let whole = setup.back_up(usize::MAX).unwrap().remove(0).id;
    // Root can read any file, but a pass does not follow directories to any depth.
    fs::create_dir_all(setup.fixture.volume.join("d/".repeat(501))).unwrap();
    let mut latest = None;
    for _ in 0..2 {
        latest = setup.back_up(usize::MAX).unwrap().pop();
    }
    let latest = latest.unwrap();
    assert!(
        latest
            .warnings
            .concat()
            .contains("/d/d (directories are nested"),
        "{latest:?}"
    );
    assert_eq!(setup.list().len(), 3);
    let target = tempfile::tempdir().unwrap();
    let restore = |id| restore(setup.open(0), "data", id, (target.path(), IdMap::default()));
    assert!(restore(None).unwrap_err().to_string().contains(&whole[..8]));
    restore(Some(&latest.id)).unwrap();
    assert_eq!(
        fs::read_to_string(target.path().join("tree/file")).unwrap(),
        "content"
    );
    fs::remove_dir_all(setup.fixture.volume.join("d")).unwrap();
    setup.back_up(usize::MAX).unwrap();
    assert_eq!(setup.list()[0].id, whole);
}

#[test]
fn a_restore_downloads_only_what_an_earlier_attempt_has_not_left() {
    let mut setup = Setup::new();
    let random = |number: u64| xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes()).to_le_bytes();
    let mut content = Vec::from_iter((0..400_000).flat_map(random));
    content[100_000..300_000].fill(0);
    fs::write(setup.fixture.volume.join("file"), &content).unwrap();
    setup.back_up(usize::MAX).unwrap();
    let target = tempfile::tempdir().unwrap();
    let tree = target.path().join("tree");
    let packs = Directory(setup.path.clone());
    let restore = || {
        restore(
            setup.open(0),
            "data",
            None,
            (target.path(), IdMap::default()),
        )
    };
    restore().unwrap();

    // A power cut may leave anything.
    content[200_000] = 1;
    fs::write(tree.join("file"), &content[..3_000_000]).unwrap();
    restore().unwrap();
    assert_eq!(describe(&tree), describe(&setup.fixture.volume));

    let (pack, _) = packs
        .list("data")
        .unwrap()
        .into_iter()
        .max_by_key(|it| it.1)
        .unwrap();
    packs.remove(&format!("data/{pack:.2}/{pack}")).unwrap();
    restore().unwrap();
    assert_eq!(describe(&tree), describe(&setup.fixture.volume));
}

#[test]
fn a_damaged_stage_is_not_backed_up() {
    let mut setup = Setup::new();
    fs::write(setup.fixture.volume.join("file"), "content").unwrap();
    setup.fixture.capture();
    // The next pass compares the volume with the manifest, not with the stage.
    fs::write(setup.fixture.stage.tree().join("file"), "damaged").unwrap();
    // The snapshot must never exist, because the keeper may not get to delete it.
    setup.refusal = |operation, _| operation == "remove";
    let error = setup.back_up(usize::MAX).unwrap_err();
    assert!(
        matches!(&error, Error::DamagedStage(path) if path == "/file"),
        "{error}"
    );
    assert!(setup.list().is_empty() && !setup.fixture.stage.manifest().exists());
}

#[test]
fn no_snapshot_expires_while_one_lacks_data() {
    let mut setup = Setup::new();
    let file = setup.fixture.volume.join("file");
    let packs = Directory(setup.path.clone());
    fs::write(&file, "first").unwrap();
    let first = setup.back_up(usize::MAX).unwrap().remove(0).id;
    let (pack, _) = packs
        .list("data")
        .unwrap()
        .into_iter()
        .min_by_key(|it| it.1)
        .unwrap();
    packs.remove(&format!("data/{pack:.2}/{pack}")).unwrap();
    fs::write(&file, "second").unwrap();
    for _ in 0..3 {
        let warnings = setup.back_up(usize::MAX).unwrap().remove(0).warnings;
        assert!(
            warnings
                .concat()
                .ends_with(&format!("`restic forget {first:.8}`")),
            "{warnings:?}"
        );
    }
    assert_eq!(setup.list().len(), 4);
    packs.remove(&format!("snapshots/{first}")).unwrap();
    setup.back_up(usize::MAX).unwrap();
    assert!(setup.back_up(usize::MAX).unwrap()[0].warnings.is_empty());
    assert_eq!(setup.list().len(), 2);
}

#[test]
fn a_repository_is_created_only_on_request_and_where_nothing_is() {
    let setup = Setup::new();
    let storage = Arc::new(Directory(setup.path.clone()));
    let password = Secret("password".to_owned());
    let config = storage.read("config", None).unwrap();
    assert!(storage.write_new("config", &[b"other"]).is_err());
    assert_eq!(storage.read("config", None).unwrap(), config);

    storage.write("data/ab/abcd", &[b"pack"]).unwrap();
    storage.remove("config").unwrap();
    let refused = connect(Arc::clone(&storage) as _, &password, true);
    assert!(
        matches!(refused, Err(Error::Occupied("data"))),
        "{refused:?}"
    );
    fs::remove_dir_all(&setup.path).unwrap();
    assert!(matches!(
        connect(storage, &password, false),
        Err(Error::NotCreated)
    ));
    assert!(!setup.path.exists());
}

#[test]
fn a_repository_that_disappears_is_not_empty() {
    let setup = Setup::new();
    let repository = setup.open(usize::MAX);
    fs::remove_dir_all(&setup.path).unwrap();
    assert!(repository.list("data").is_err() && repository.prune(true, Span::new()).is_err());
    assert!(
        repository
            .backend
            .storage
            .write("data/ab/abcd", &[])
            .is_err()
    );
}

#[test]
fn other_nodes_reach_only_the_files_of_a_repository() {
    let storage = Directory(Path::new("/nowhere").to_owned());
    for path in ["", "/etc/passwd", "data/../../etc", "keys/", "other"] {
        let error = storage.read(path, None).unwrap_err();
        assert!(
            error.to_string().contains("invalid path"),
            "{path}: {error}"
        );
    }
}

/// Changes four bytes in a file of the repository. Returns its former content.
fn garble(file: &Path) -> Vec<u8> {
    let intact = fs::read(file).unwrap();
    let mut bytes = intact.clone();
    bytes[20..24].iter_mut().for_each(|it| *it = !*it);
    fs::write(file, bytes).unwrap();
    intact
}

#[test]
fn a_damaged_snapshot_file_costs_only_that_snapshot() {
    let mut setup = Setup::new();
    fs::write(setup.fixture.volume.join("file"), "content").unwrap();
    setup.volumes.0 = &["cache"];
    let bad = setup.back_up(usize::MAX).unwrap().remove(0).id;
    let file = setup.path.join("snapshots").join(&bad);
    let intact = garble(&file);
    setup.volumes.0 = &["data"];
    for _ in 0..3 {
        let saved = setup.back_up(usize::MAX).unwrap().remove(0);
        assert!(saved.warnings.is_empty(), "{saved:?}");
        assert!(saved.repository_problem.unwrap().contains(&bad));
    }
    verify(&setup.access(usize::MAX), "data").unwrap();
    // Nothing expires, and a prune writes nothing.
    prune::run(&setup.access(0), true).unwrap();
    let all = setup.list();
    assert_eq!(all.len(), 3);
    let target = tempfile::tempdir().unwrap();
    let restore =
        |volume, id| restore(setup.open(0), volume, id, (target.path(), IdMap::default()));
    let refused = restore("data", None).unwrap_err().to_string();
    assert!(refused.contains(&all[2].id[..8]), "{refused}");
    restore("data", Some(&all[2].id)).unwrap();
    assert!(matches!(
        restore("cache", Some(&bad)),
        Err(Error::Damaged(_))
    ));

    fs::write(file, intact).unwrap();
    let saved = setup.back_up(usize::MAX).unwrap().remove(0);
    assert_eq!((saved.repository_problem, setup.list().len()), (None, 2));
}

#[test]
fn a_damaged_index_file_is_replaced() {
    let mut setup = Setup::new();
    fs::write(setup.fixture.volume.join("file"), "content").unwrap();
    setup.back_up(usize::MAX).unwrap();
    for file in fs::read_dir(setup.path.join("index")).unwrap() {
        garble(&file.unwrap().path());
    }
    setup.back_up(usize::MAX).unwrap();
    assert_eq!(setup.restored(), describe(&setup.fixture.volume));
}

#[test]
fn paths_beyond_the_limit_of_the_kernel_are_backed_up() {
    let mut setup = Setup::new();
    let volume = setup.fixture.volume.clone();
    // No call accepts the whole path, so two halves are joined, and split again for the comparison.
    let half = format!("{}/", "d".repeat(200)).repeat(15);
    let joint = format!("first/{half}second");
    for name in ["first", "second"] {
        fs::create_dir_all(volume.join(name).join(&half)).unwrap();
        fs::write(volume.join(name).join(&half).join("text"), name).unwrap();
    }
    fs::write(volume.join("last"), "content").unwrap();
    let expected = content(&volume);
    fs::rename(volume.join("second"), volume.join(&joint)).unwrap();
    let saved = setup.back_up(usize::MAX).unwrap().remove(0);
    assert!(saved.warnings.is_empty(), "{saved:?}");
    let target = tempfile::tempdir().unwrap();
    restore(
        setup.open(0),
        "data",
        None,
        (target.path(), IdMap::default()),
    )
    .unwrap();
    let tree = target.path().join("tree");
    fs::rename(tree.join(joint), tree.join("second")).unwrap();
    assert_eq!(content(&tree), expected);
}
