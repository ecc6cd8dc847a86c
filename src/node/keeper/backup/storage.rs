//! The files of a repository.
//!
//! **Invariant**: after any error, no index or snapshot is written. `rustic_core` would otherwise save a snapshot without
//! the files that failed.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rustic_core::{
    BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend,
};
use serde::{Deserialize, Serialize};

use super::error::{Cause, StorageFailure};
use crate::host::files;
use crate::tree::{Space, remove_all};

/// The limit for one file, which is held in memory. restic's packs have 128 MiB at most.
pub(super) const MAX_FILE_BYTES: u64 = 256 << 20;
pub(super) const CONFIG: &str = "config";
/// The file that exists while snapshots lack data, and the directory of damaged packs. restic ignores both.
pub(super) const MARKER: &str = "damaged";
pub(super) const QUARANTINE: &str = "quarantine";
const PACKS: &str = "data";
const DIRECTORIES: [&str; 5] = [PACKS, "index", "keys", "locks", "snapshots"];

/// An offset and a length.
pub(super) type Range = Option<(u32, u32)>;

/// A place for files. Paths are relative to the repository.
pub(crate) trait Storage: Send + Sync + 'static {
    /// Prepares it for a new repository.
    fn create(&self) -> io::Result<()>;
    /// Returns the names and sizes of the files below a directory, or of one file.
    fn list(&self, path: &str) -> io::Result<Vec<(String, u64)>>;
    fn read(&self, path: &str, range: Range) -> io::Result<Vec<u8>>;
    /// Writes a file durably, as a whole or not at all.
    fn write(&self, path: &str, parts: &[&[u8]]) -> io::Result<()>;
    /// The same for a file that must not exist. Fails with `AlreadyExists` if it does.
    fn write_new(&self, path: &str, parts: &[&[u8]]) -> io::Result<()>;
    fn remove(&self, path: &str) -> io::Result<()>;
}

/// A call of [`Storage`] on another node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    List(String),
    Read(String, Range),
    /// This many bytes follow.
    Write(String, u64),
    Remove(String),
    Create,
    /// This many bytes follow. The response is not empty if another file has the path.
    WriteNew(String, u64),
}

/// A repository in a local directory.
pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    /// Fails for a path that no repository has. Other nodes choose these paths.
    fn path(&self, path: &str) -> io::Result<PathBuf> {
        let mut names = path.split('/');
        let is_valid = names.next().is_some_and(|it| {
            [CONFIG, MARKER, QUARANTINE].contains(&it) || DIRECTORIES.contains(&it)
        }) && names
            .all(|it| !it.is_empty() && it.bytes().all(|it| it.is_ascii_hexdigit()));
        match is_valid {
            true => Ok(self.0.join(path)),
            false => Err(io::Error::other(format!("invalid path: {path:?}"))),
        }
    }
}

impl Storage for Directory {
    fn create(&self) -> io::Result<()> {
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700);
        DIRECTORIES
            .iter()
            .try_for_each(|it| builder.create(self.0.join(it)))?;
        files::sync_file_system(&self.0)
    }

    fn list(&self, path: &str) -> io::Result<Vec<(String, u64)>> {
        let mut found = Vec::new();
        let mut rest = vec![self.path(path)?];
        while let Some(path) = rest.pop() {
            match fs::metadata(&path) {
                Ok(it) if it.is_dir() => {
                    for entry in fs::read_dir(path)? {
                        rest.push(entry?.path());
                    }
                }
                Ok(it) => found.extend(
                    path.file_name()
                        .map(|name| (name.display().to_string(), it.len())),
                ),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    fn read(&self, path: &str, range: Range) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.path(path)?)?;
        let mut bytes = Vec::new();
        let (offset, length) = range.unwrap_or((0, u32::MAX));
        file.seek(io::SeekFrom::Start(offset.into()))?;
        file.take(MAX_FILE_BYTES.min(length.into()))
            .read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn write(&self, path: &str, parts: &[&[u8]]) -> io::Result<()> {
        let file = self.path(path)?;
        if path.starts_with(PACKS) {
            Space::of(&self.0)?.require(parts.iter().map(|it| it.len() as u64).sum())?;
        }
        if let Some(parent) = file.parent().filter(|it| !it.exists()) {
            // Its disk may have been unmounted.
            fs::metadata(self.0.join(CONFIG))?;
            fs::create_dir_all(parent)?;
            files::sync_parent(parent)?;
        }
        files::write_durably(&file, parts)
    }

    fn write_new(&self, path: &str, parts: &[&[u8]]) -> io::Result<()> {
        files::create_durably(&self.path(path)?, parts)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let file = self.path(path)?;
        match file.is_dir() {
            true => Err(io::ErrorKind::IsADirectory.into()),
            false => remove_all(&file),
        }
    }
}

/// Storage as `rustic_core` uses it.
pub(super) struct Backend {
    pub(super) storage: Arc<dyn Storage>,
    /// The first error of the job.
    failure: OnceLock<StorageFailure>,
    /// The path of the key that the job has added.
    pub(super) new_key: OnceLock<String>,
    /// The path and the content of a new snapshot, until it is [published](Self::publish_snapshot).
    snapshot: OnceLock<(String, Vec<u8>)>,
    /// What every listing of the index files returns, if that is fixed.
    index_files: OnceLock<Vec<(Id, u32)>>,
}

impl Backend {
    pub(super) fn new(storage: Arc<dyn Storage>) -> Self {
        Self {
            storage,
            failure: OnceLock::new(),
            new_key: OnceLock::new(),
            snapshot: OnceLock::new(),
            index_files: OnceLock::new(),
        }
    }

    /// Makes the index look empty, so that data which the repository has is stored again.
    pub(super) fn ignore_index(&self) {
        self.index_files.get_or_init(Vec::new);
    }

    /// Hides the index files that are written from now on.
    pub(super) fn hide_new_index_files(&self) -> RusticResult<()> {
        let listed = self.list_with_size(FileType::Index)?;
        self.index_files.get_or_init(|| listed);
        Ok(())
    }

    /// Writes the snapshot that `rustic_core` has saved.
    pub(super) fn publish_snapshot(&self) -> RusticResult<()> {
        self.check_healthy()?;
        let missing = || self.fail("no snapshot was made".to_owned());
        let (path, bytes) = self.snapshot.get().ok_or_else(missing)?;
        self.checked("write", path, self.storage.write(path, &[bytes]))
    }

    pub(super) fn failure(&self) -> Option<StorageFailure> {
        self.failure.get().cloned()
    }

    pub(super) fn fail(&self, text: String) -> Box<RusticError> {
        self.fail_as(Cause::Other, text)
    }

    pub(super) fn fail_as(&self, cause: Cause, text: String) -> Box<RusticError> {
        let first = self.failure.get_or_init(|| StorageFailure { cause, text });
        RusticError::new(ErrorKind::Backend, &first.text)
    }

    fn checked<T>(&self, verb: &str, path: &str, result: io::Result<T>) -> RusticResult<T> {
        result.map_err(|error| {
            let cause = match (error.kind(), verb, path.split('/').next()) {
                (io::ErrorKind::NotFound, "read", Some("snapshots" | "index")) => Cause::Outdated,
                (io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof, "read", Some(PACKS)) => {
                    Cause::LostData
                }
                (io::ErrorKind::AlreadyExists, "write", Some(CONFIG)) => Cause::Exists,
                _ => Cause::Other,
            };
            self.fail_as(
                cause,
                format!("cannot {verb} {path} in the repository: {error}"),
            )
        })
    }

    fn check_healthy(&self) -> RusticResult<()> {
        self.failure().map_or(Ok(()), |it| Err(self.fail(it.text)))
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        "repository".to_owned()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if let Some(fixed) = self.index_files.get().filter(|_| kind == FileType::Index) {
            return Ok(fixed.clone());
        }
        let listed = self.checked("list", kind.dirname(), self.storage.list(kind.dirname()))?;
        // A directory looks empty after its disk is unmounted. A prune would take all data for unused.
        if listed.is_empty()
            && kind != FileType::Config
            && self.list_with_size(FileType::Config)?.is_empty()
        {
            return Err(self.fail("the repository has disappeared".to_owned()));
        }
        let file = |(name, size): (String, u64)| {
            let id = match kind {
                FileType::Config => (name == CONFIG).then(Id::default),
                _ => name.parse().ok(),
            };
            Some((id?, size.try_into().ok()?))
        };
        Ok(listed.into_iter().filter_map(file).collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let path = path_of(kind, id);
        self.checked(
            "read",
            &path,
            self.storage.read(&path, None).map(Bytes::from),
        )
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let path = path_of(kind, id);
        let read = self.storage.read(&path, Some((offset, length)));
        let read = read.and_then(|bytes| match bytes.len() == length as usize {
            true => Ok(bytes.into()),
            false => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the file is truncated",
            )),
        });
        self.checked("read", &path, read)
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path_of(kind, id)
    }
}

impl WriteBackend for Backend {
    fn create(&self) -> RusticResult<()> {
        let created = self.storage.create();
        created.map_err(|error| self.fail(format!("cannot create the repository: {error}")))
    }

    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, bytes: BytesList) -> RusticResult<()> {
        self.check_healthy()?;
        let path = path_of(kind, id);
        let parts = Vec::from_iter(bytes.slice().iter().map(|it| &it[..]));
        if kind == FileType::Key {
            self.new_key.get_or_init(|| path.clone());
        }
        let written = match kind {
            FileType::Config => self.storage.write_new(&path, &parts),
            FileType::Snapshot => (self.snapshot.set((path.clone(), parts.concat())))
                .map_err(|_| io::Error::other("a step makes only one snapshot")),
            _ => self.storage.write(&path, &parts),
        };
        self.checked("write", &path, written)
    }

    fn remove(&self, kind: FileType, id: &Id, _cacheable: bool) -> RusticResult<()> {
        self.check_healthy()?;
        let path = path_of(kind, id);
        self.checked("remove", &path, self.storage.remove(&path))
    }
}

pub(super) fn path_of(kind: FileType, id: &Id) -> String {
    let hex = id.to_hex();
    let name = hex.as_str();
    match kind {
        FileType::Config => CONFIG.to_owned(),
        FileType::Pack => format!("{PACKS}/{name:.2}/{name}"),
        _ => format!("{}/{name}", kind.dirname()),
    }
}
