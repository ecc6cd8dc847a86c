//! The checker: describes trees without the keeper's code, and changes them at random.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use proptest::prelude::*;
use rustix::fs::{CWD, FileType, Mode, XattrFlags, lgetxattr, lsetxattr, mknodat};

use super::manifest::{Reader, Writer, digest_of};
use super::trust::{SETTLING_TIME, Trust};
use super::{BLOCK_BYTES, IdMap, TreePath};
use crate::host::clock;
use crate::stage::Stage;

const ATTRIBUTE: &str = "user.test";

/// Describes every entry of a tree: type, mode, owner, time, attribute, content, and the first name of its inode.
pub(crate) fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut all = BTreeMap::new();
    let mut first_names = BTreeMap::new();
    let mut rest = vec![PathBuf::new()];
    while let Some(relative) = rest.pop() {
        let path = root.join(&relative);
        let meta = fs::symlink_metadata(&path).unwrap();
        let mut content = DefaultHasher::new();
        if meta.is_dir() {
            let names = fs::read_dir(&path)
                .unwrap()
                .map(|it| it.unwrap().file_name());
            let mut children: Vec<_> = names.map(|name| relative.join(name)).collect();
            children.sort();
            rest.extend(children);
        } else if meta.is_file() {
            fs::read(&path).unwrap().hash(&mut content);
            first_names
                .entry(meta.ino())
                .or_insert(relative.clone())
                .hash(&mut content);
        } else {
            fs::read_link(&path).ok().hash(&mut content);
        }
        let mut value = [0; 8];
        let value = lgetxattr(&path, ATTRIBUTE, &mut value).ok().map(|_| value);
        let mode = meta.mode();
        let owner = (meta.uid(), meta.gid());
        let time = meta.modified().unwrap();
        all.insert(
            relative,
            format!("{mode:o} {owner:?} {time:?} {value:?} {}", content.finish()),
        );
    }
    all
}

/// The same without times.
pub(crate) fn content(root: &Path) -> BTreeMap<PathBuf, String> {
    let essentials = |(path, text): (PathBuf, String)| {
        let time = fs::symlink_metadata(root.join(&path))
            .unwrap()
            .modified()
            .unwrap();
        (path, text.replace(&format!("{time:?}"), ""))
    };
    describe(root).into_iter().map(essentials).collect()
}

/// A change to a tree. One that does not fit the tree has no effect.
#[derive(Debug, Clone)]
pub(crate) struct Edit(u8, PathBuf, PathBuf, u64, u8);

impl Edit {
    pub(crate) fn apply(&self, root: &Path) {
        let Self(kind, path, other, position, value) = self;
        let path = root.join(path);
        let other = root.join(other);
        let is_direct = |it: &Path| {
            it.parent()
                .is_some_and(|at| at.canonicalize().is_ok_and(|real| real == at))
        };
        if !is_direct(&path) || !is_direct(&other) {
            return;
        }
        let is_file = |it: &Path| fs::symlink_metadata(it).map(|it| it.is_file());
        let open = || match is_file(&path) {
            Ok(false) => Err(std::io::ErrorKind::InvalidInput.into()),
            _ => File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(&path),
        };
        let _ = match kind {
            0..4 => {
                open().and_then(|it| it.write_all_at(&vec![*value; 9000 << (value % 5)], *position))
            }
            4 => open().and_then(|it| it.write_all_at(&vec![0; 2 * BLOCK_BYTES], *position)),
            5 => open().and_then(|it| it.set_len(*position)),
            6 | 7 => fs::create_dir(&path),
            8 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
            9 => fs::rename(&path, &other),
            10 | 11 if is_file(&path).unwrap_or(false) => fs::hard_link(&path, &other),
            12 => symlink(&other, &path),
            13 => mknodat(CWD, &path, FileType::Fifo, Mode::RWXU, 0).map_err(Into::into),
            14 if !path.is_symlink() => fs::set_permissions(
                &path,
                fs::Permissions::from_mode(0o700 | (u32::from(*value) * 0o21)),
            ),
            15 => lchown(&path, Some(u32::from(*value)), Some(70)),
            _ => lsetxattr(&path, ATTRIBUTE, &[*value], XattrFlags::empty()).map_err(Into::into),
        };
    }
}

/// Returns edits for several rounds. Few names make them collide, and the names test the order of paths.
pub(crate) fn rounds() -> impl Strategy<Value = Vec<Vec<Edit>>> {
    let name = prop::sample::select(vec![&b"a"[..], b"a b", b"a\"\xff", b"b"]);
    let path = prop::collection::vec(name.prop_map(std::ffi::OsStr::from_bytes), 1..3);
    let path = path.prop_map(PathBuf::from_iter);
    let edit = (
        0..17_u8,
        path.clone(),
        path,
        0..4 * BLOCK_BYTES as u64,
        any::<u8>(),
    );
    let edit = edit.prop_map(|(kind, path, other, at, value)| Edit(kind, path, other, at, value));
    prop::collection::vec(prop::collection::vec(edit, 0..25), 1..6)
}

/// A volume and its stage in a temporary directory.
pub(crate) struct Fixture {
    pub(crate) volume: PathBuf,
    pub(crate) stage: Stage,
    pub(crate) directory: tempfile::TempDir,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let volume = directory.path().canonicalize().unwrap().join("volume");
        fs::create_dir(&volume).unwrap();
        let source = (volume.clone(), IdMap::default());
        let stage = Stage::open(directory.path().join("stage"), source, "boot".into()).unwrap();
        Self {
            volume,
            stage,
            directory,
        }
    }

    /// Makes one pass, and returns the number of changes.
    fn pass(&mut self, is_paused: bool) -> u64 {
        let trust = Trust::since(clock::wall());
        self.stage.update(is_paused, &trust).unwrap().changes
    }

    /// Brings the stage up to date, and returns the number of changes.
    pub(crate) fn capture(&mut self) -> u64 {
        let changes = self.pass(false);
        self.stage.seal().unwrap();
        changes
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_pass_makes_the_stage_equal_to_the_volume(rounds in rounds()) {
        let mut fixture = Fixture::new();
        for (number, edits) in rounds.iter().enumerate() {
            edits.iter().for_each(|it| it.apply(&fixture.volume));
            // This matters only if the temporary directory has reflinks.
            fixture.stage.allowance = (number as u64 % 3) * 4 * BLOCK_BYTES as u64;
            if number == 1 {
                // Only then are unchanged files skipped in the next round.
                std::thread::sleep(SETTLING_TIME + SETTLING_TIME / 5);
            }
            fixture.capture();
            prop_assert_eq!(describe(&fixture.stage.tree()), describe(&fixture.volume));
        }
    }

    #[test]
    fn passes_beside_a_writer_converge(rounds in rounds()) {
        let mut fixture = Fixture::new();
        let volume = fixture.volume.clone();
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                rounds.iter().flatten().cycle().take(400).for_each(|it| it.apply(&volume));
            });
            while !writer.is_finished() {
                fixture.pass(false);
            }
        });
        fixture.pass(true);
        prop_assert_eq!(describe(&fixture.stage.tree()), describe(&volume));
    }
}

#[test]
fn files_that_seem_unchanged_are_rechecked() {
    let mut fixture = Fixture::new();
    fs::write(fixture.volume.join("file"), "content").unwrap();
    // A file system may store whole seconds.
    while fixture.capture() > 0 {
        std::thread::sleep(SETTLING_TIME);
    }
    let century = Duration::from_hours(24 * 36_500);
    // The first recheck of a stage, such as one of an earlier version, covers all files.
    for (period, expected) in [(century, 1), (century, 0), (Duration::ZERO, 1)] {
        fixture.stage.recheck_period = Some(period);
        assert_eq!(fixture.capture(), expected);
    }
}

#[test]
fn an_unreadable_clone_is_left_out_with_all_its_names() {
    let mut fixture = Fixture::new();
    let [bad, link, good] = ["bad", "link", "sound"].map(|it| fixture.volume.join(it));
    fs::write(&bad, "lost").unwrap();
    fs::hard_link(&bad, &link).unwrap();
    fs::write(&good, "kept").unwrap();
    while fixture.capture() > 0 {
        std::thread::sleep(SETTLING_TIME);
    }
    // This is the manifest after a pass that has cloned every file.
    let manifest = fixture.stage.manifest();
    let next = fixture.stage.file("cloned");
    let mut old = Reader::open(&manifest).unwrap();
    let mut new = Writer::create(&next).unwrap();
    while let Some((entry, mut source)) = old.entry_if(|_| true).unwrap() {
        source.is_unhashed = matches!(entry.kind, super::Kind::File { .. });
        new.entry(&entry, source).unwrap();
    }
    new.finish().unwrap();
    fs::rename(next, &manifest).unwrap();
    // A directory can be opened, but not read.
    let clone = fixture.stage.tree().join("bad");
    fs::remove_file(&clone).unwrap();
    fs::create_dir(&clone).unwrap();

    fixture.capture();
    let omitted = Vec::from_iter(fixture.stage.unreadable.keys().map(TreePath::to_string));
    assert_eq!(omitted, ["/bad", "/link"]);
    let digest = fixture.stage.digest();
    let stage = fixture.stage.tree();
    assert_eq!(digest_of(Reader::open(&manifest).unwrap()).unwrap(), digest);
    let mut expected = content(&fixture.volume);
    expected.retain(|path, _| !path.ends_with("bad") && !path.ends_with("link"));
    assert_eq!(content(&stage), expected);

    fixture.stage.unreadable.clear();
    fixture.capture();
    assert_eq!(content(&stage), content(&fixture.volume));
}

#[test]
fn holes_are_neither_read_nor_filled() {
    let mut fixture = Fixture::new();
    let file = File::create(fixture.volume.join("sparse")).unwrap();
    file.write_all_at(b"end", 1 << 40).unwrap();
    fixture.capture();
    let copy = fs::metadata(fixture.stage.tree().join("sparse")).unwrap();
    assert_eq!(copy.len(), (1 << 40) + 3);
    assert!(copy.blocks() < 1000, "{} blocks", copy.blocks());
}

#[test]
fn paths_cannot_leave_a_tree() {
    let root = TreePath::default();
    assert!(root.is_valid() && root.join(b"a").join(b"..b").is_valid());
    for name in [&b".."[..], b".", b"a/b", b"/", b"a\0"] {
        assert!(!root.join(b"a").join(name).is_valid(), "{name:?}");
    }
}

#[test]
#[ignore = "needs XFS, so the suite `kernels` runs it in a virtual machine"]
fn a_stock_kernel_clones_files_into_the_stage() {
    let mut fixture = Fixture::new();
    assert!(fixture.stage.can_clone);
    fixture.stage.allowance = 0;
    for byte in [1, 2] {
        fs::write(fixture.volume.join("data"), vec![byte; 3 * BLOCK_BYTES]).unwrap();
        fixture.capture();
        assert_eq!(describe(&fixture.stage.tree()), describe(&fixture.volume));
    }
}
