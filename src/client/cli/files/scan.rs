//! Lists and hashes a bound path.
//!
//! **Invariant**: only the bound path itself is resolved. Symbolic links below it are listed, never followed.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, bail, ensure};
use flotilla_model::Digest;
use flotilla_model::files::{
    Check, Content, Entry, Hasher, Limits, Manifest, SourceKind, Totals, paths,
};
use flotilla_model::resources::Memory;
use flotilla_runtime::clock;

use super::drives::{native, portable};

pub(super) const BUFFER_BYTES: usize = 128 << 10;

/// A tree whose files have not been read yet.
#[derive(Debug)]
pub(super) struct Scan {
    root: String,
    entries: Vec<Entry>,
    pub(super) totals: Totals,
    /// `None` if a file is so new that another write might not change its time.
    pub(super) stamp: Option<Digest>,
}

/// Returns what is at a path.
pub(super) fn kind(path: &str) -> SourceKind {
    let local = native(path);
    let kind = fs::metadata(&local).and_then(|metadata| {
        Ok(match metadata.file_type() {
            it if it.is_dir() && fs::read_dir(&local)?.next().is_none() => {
                SourceKind::EmptyDirectory
            }
            it if it.is_dir() => SourceKind::Directory,
            it if it.is_file() && metadata.len() == 0 => SourceKind::EmptyFile,
            it if it.is_file() => SourceKind::File,
            _ => SourceKind::Unusable(special_file(path)),
        })
    });
    kind.unwrap_or_else(|error| match error.kind() {
        io::ErrorKind::NotFound if local.is_symlink() => {
            SourceKind::Unusable(format!("cannot read {path}: it is a broken symbolic link"))
        }
        io::ErrorKind::NotFound => {
            let existing = local.ancestors().find(|it| it.is_dir());
            SourceKind::Missing(portable(existing.and_then(Path::to_str).unwrap_or("/")))
        }
        io::ErrorKind::PermissionDenied if !local.exists() => SourceKind::Inaccessible,
        _ => SourceKind::Unusable(format!("cannot read {path}: {error}")),
    })
}

/// Returns true if a path differs from the version that a container has. A missing path does not: this may be another
/// machine. An unreadable one does, so that the create reports it.
pub(super) fn has_changed(check: &Check, salt: Digest, limits: Limits) -> bool {
    if matches!(
        kind(&check.source),
        SourceKind::Missing(_) | SourceKind::Inaccessible
    ) {
        return false;
    }
    let Some(version) = check.version else {
        return true;
    };
    // A limit that was lowered since is no change.
    let limits = Limits {
        bytes: version.totals.bytes,
        files: limits.files.max(version.totals.files),
    };
    let Ok(scan) = Scan::new(&check.source, limits) else {
        return true;
    };
    if scan.stamp.is_some() && scan.stamp == version.stamp {
        return false;
    }
    scan.totals != version.totals || !scan.manifest().is_ok_and(|it| it.id(salt) == version.id)
}

/// Opens a file of a tree, unless a link or a pipe has replaced it.
pub(super) fn open(root: &str, entry: &Entry) -> Result<File> {
    let path = paths::join(root, &entry.path);
    let context = || format!("cannot read {path}");
    ensure!(
        metadata(root, &entry.path).with_context(context)?.is_file(),
        "{path} changed while it was read"
    );
    File::open(native(&path)).with_context(context)
}

impl Scan {
    /// Lists a tree. Stops as soon as it exceeds a limit.
    pub(super) fn new(root: &str, limits: Limits) -> Result<Self> {
        let mut entries = Vec::new();
        let mut totals = Totals::default();
        let mut stamp = Hasher::default();
        let mut is_settled = true;
        let now = since_epoch(clock::now().into());
        let mut pending = vec![String::new()];
        while let Some(path) = pending.pop() {
            let full = paths::join(root, &path);
            let context = || format!("cannot read {full}");
            let metadata = metadata(root, &path).with_context(context)?;
            let content = match metadata.file_type() {
                it if it.is_file() => Content::File(metadata.len(), Digest::from_bytes([0; _])),
                it if it.is_symlink() => {
                    let target = text(fs::read_link(native(&full)).with_context(context)?, &full)?;
                    Content::Symlink(target.replace(std::path::MAIN_SEPARATOR, "/"))
                }
                it if it.is_dir() => {
                    let start = pending.len();
                    for child in fs::read_dir(native(&full)).with_context(context)? {
                        pending.push(paths::join(
                            &path,
                            &text(child.with_context(context)?.file_name().into(), &full)?,
                        ));
                    }
                    pending[start..].sort_unstable_by(|one, other| other.cmp(one));
                    Content::Directory
                }
                _ => bail!(special_file(&full)),
            };
            let modified = metadata.modified().map(since_epoch).unwrap_or_default();
            let Attributes {
                mode,
                owner,
                inode,
                changed,
            } = attributes(&metadata);
            let changed = changed.unwrap_or(modified);
            let resolution = Duration::from_millis(if changed.subsec_nanos() == 0 {
                2000
            } else {
                20
            });
            is_settled &= changed.saturating_add(resolution) < now;
            stamp.field(path.as_bytes());
            for number in [
                metadata.len().into(),
                inode.into(),
                modified.as_nanos(),
                changed.as_nanos(),
            ] {
                stamp.update(&number.to_be_bytes());
            }
            let entry = Entry {
                path,
                mode,
                owner,
                modified: modified.as_secs(),
                content,
            };
            totals = totals.with(&entry);
            entries.push(entry);
            if let Some(limit) = limits.exceeded_by(totals, entries.len()) {
                bail!(too_large(
                    root,
                    &limit,
                    totals.bytes > limits.bytes,
                    limits.files
                ));
            }
        }
        Ok(Self {
            root: root.to_owned(),
            entries,
            totals,
            stamp: is_settled.then(|| stamp.finish()),
        })
    }

    /// Reads and hashes the files.
    pub(super) fn manifest(mut self) -> Result<Manifest> {
        let mut buffer = vec![0; BUFFER_BYTES];
        for entry in &mut self.entries {
            let Content::File(size, _) = entry.content else {
                continue;
            };
            let mut file = open(&self.root, entry)?.take(size);
            let mut hasher = Hasher::default();
            let context = || format!("cannot read {}", paths::join(&self.root, &entry.path));
            while let length @ 1.. = file.read(&mut buffer).with_context(context)? {
                hasher.update(&buffer[..length]);
            }
            entry.content = Content::File(size - file.limit(), hasher.finish());
        }
        Ok(self.entries.try_into()?)
    }
}

/// Names the largest directory in `root`. Counting stops at twice the file limit, to stay quick.
fn too_large(root: &str, limit: &str, by_size: bool, max_files: u64) -> String {
    let mut sizes: BTreeMap<PathBuf, Totals> = BTreeMap::new();
    let mut pending = std::collections::VecDeque::from([(native(root), None)]);
    let mut budget = 0..max_files.saturating_mul(2).max(10_000);
    while let Some((directory, top)) = pending.pop_front() {
        let mut own = Totals::default();
        for (entry, _) in fs::read_dir(&directory)
            .into_iter()
            .flatten()
            .flatten()
            .zip(&mut budget)
        {
            own.files += 1;
            if entry.file_type().is_ok_and(|it| it.is_dir()) {
                pending.push_back((entry.path(), top.clone().or_else(|| Some(entry.path()))));
            } else if by_size {
                own.bytes = own
                    .bytes
                    .saturating_add(entry.metadata().map_or(0, |it| it.len()));
            }
        }
        let sum = sizes.entry(top.unwrap_or(directory)).or_default();
        *sum = Totals {
            files: sum.files + own.files,
            bytes: sum.bytes.saturating_add(own.bytes),
        };
    }
    let largest = sizes
        .into_iter()
        .filter(|(_, it)| it.files > 0)
        .max_by_key(|(_, it)| (it.bytes, it.files));
    let largest = largest.map_or_else(String::new, |(path, totals)| {
        let amount = if by_size {
            Memory(totals.bytes).to_string()
        } else {
            format!("{} files", totals.files)
        };
        format!(
            "; the largest directory is {}, with at least {amount}",
            path.display()
        )
    });
    format!(
        "{root} exceeds {limit}{largest}: bind less, copy it to a node, or raise the limit with `flotilla settings`"
    )
}

fn metadata(root: &str, path: &str) -> io::Result<Metadata> {
    match path {
        "" => fs::metadata(native(root)),
        path => fs::symlink_metadata(native(root).join(path)),
    }
}

fn special_file(path: &str) -> String {
    format!("cannot upload {path}: it is a socket, device or named pipe")
}

fn text(name: PathBuf, at: &str) -> Result<String> {
    let text = name.into_os_string().into_string();
    text.map_err(|name| anyhow::anyhow!("cannot upload {at}: the name {name:?} is not UTF-8"))
}

fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
}

struct Attributes {
    mode: u32,
    owner: (u32, u32),
    inode: u64,
    /// Unlike the modification time, programs cannot set it.
    changed: Option<Duration>,
}

#[cfg(unix)]
fn attributes(metadata: &Metadata) -> Attributes {
    use std::os::unix::fs::MetadataExt as _;
    let changed = metadata
        .ctime()
        .try_into()
        .ok()
        .zip(metadata.ctime_nsec().try_into().ok());
    Attributes {
        mode: metadata.mode() & 0o7777,
        owner: (metadata.uid(), metadata.gid()),
        inode: metadata.ino(),
        changed: changed.map(|(seconds, nanos)| Duration::new(seconds, nanos)),
    }
}

#[cfg(not(unix))]
fn attributes(_: &Metadata) -> Attributes {
    Attributes {
        mode: 0o755,
        owner: (0, 0),
        inode: 0,
        changed: None,
    }
}

#[cfg(test)]
mod tests {
    use flotilla_model::files::Version;

    use super::*;

    fn tree(files: &[(&str, &str)]) -> (tempfile::TempDir, String) {
        let directory = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = directory.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let root = directory.path().to_str().unwrap().to_owned();
        (directory, root)
    }

    #[test]
    fn links_are_listed_and_sockets_are_named() {
        let (_directory, root) = tree(&[("outside/key", "x"), ("conf/a", "1")]);
        let conf = format!("{root}/conf");
        std::os::unix::fs::symlink("../outside", format!("{conf}/link")).unwrap();
        let manifest = Scan::new(&conf, Limits::default())
            .unwrap()
            .manifest()
            .unwrap();
        let contents: Vec<_> = manifest
            .entries()
            .iter()
            .map(|it| it.content.clone())
            .collect();
        assert_eq!(
            contents,
            [
                Content::Directory,
                Content::File(1, Hasher::of("1")),
                Content::Symlink("../outside".to_owned())
            ]
        );
        let _socket = std::os::unix::net::UnixListener::bind(format!("{conf}/s")).unwrap();
        assert_eq!(
            Scan::new(&conf, Limits::default()).unwrap_err().to_string(),
            special_file(&format!("{conf}/s"))
        );
    }

    #[test]
    fn a_refusal_names_the_largest_directory_even_if_it_comes_last() {
        let (_directory, root) = tree(&[
            ("a/1", "123"),
            ("m/1", ""),
            ("m/2", ""),
            ("m/3", ""),
            ("z/y/1", "12345"),
        ]);
        let scan =
            |bytes, files| Scan::new(&root, Limits { bytes, files }).map_err(|it| it.to_string());
        assert!(scan(8, 5).is_ok());
        assert!(
            scan(2, 5)
                .unwrap_err()
                .contains(&format!("is {root}/z, with at least 5B"))
        );
        assert!(
            scan(8, 4)
                .unwrap_err()
                .contains(&format!("is {root}/m, with at least 3 files"))
        );
    }

    #[test]
    fn an_edit_that_keeps_size_and_time_is_a_change_and_a_rewrite_is_not() {
        let (_directory, root) = tree(&[("a", "1")]);
        let salt = Hasher::of("");
        let limits = Limits::default();
        let path = format!("{root}/a");
        let modified = fs::metadata(&path).unwrap().modified().unwrap();
        let scan = std::iter::repeat_with(|| Scan::new(&root, limits).unwrap())
            .find(|it| it.stamp.is_some())
            .unwrap();
        let version = Version {
            totals: scan.totals,
            stamp: scan.stamp,
            id: scan.manifest().unwrap().id(salt),
        };
        let check = Check {
            source: root,
            version: Some(version),
        };
        for (text, expected) in [("1", false), ("2", true)] {
            fs::write(&path, text).unwrap();
            File::open(&path).unwrap().set_modified(modified).unwrap();
            assert_eq!(has_changed(&check, salt, limits), expected);
        }
    }
}
