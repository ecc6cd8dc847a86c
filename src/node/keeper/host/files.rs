//! Paths of the host, and the keeper's own files.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};

use flotilla_protocol::keeper::HOST_DIRECTORY;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The kernel's limit for links in one path.
const MAX_LINKS: usize = 40;

/// Returns where the container has a path of its host. Absolute links are resolved as on the host.
pub(crate) fn of_host(path: impl AsRef<Path>) -> PathBuf {
    resolve(Path::new(HOST_DIRECTORY), path.as_ref())
}

fn resolve(root: &Path, path: &Path) -> PathBuf {
    let mut resolved = root.to_owned();
    let mut rest = path.to_owned();
    let mut links = 0;
    loop {
        let mut components = rest.components();
        let Some(first) = components.next() else {
            return resolved;
        };
        let mut after = components.as_path().to_owned();
        match first {
            Component::RootDir => root.clone_into(&mut resolved),
            Component::ParentDir if resolved != root => drop(resolved.pop()),
            Component::Normal(name) => match fs::read_link(resolved.join(name)) {
                Ok(target) if links < MAX_LINKS => (after, links) = (target.join(after), links + 1),
                _ => resolved.push(name),
            },
            _ => {}
        }
        rest = after;
    }
}

/// Reads a JSON file. Returns `None` if it does not exist.
pub(crate) fn load<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let parsed = fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    unless_missing(parsed).map_err(|error| unreadable(path, &error))
}

/// Replaces a JSON file. The new content survives a power cut.
pub(crate) fn save(path: &Path, value: &impl Serialize) -> io::Result<()> {
    write_durably(path, &[&serde_json::to_vec(value)?])
}

/// Replaces a JSON file that only this boot needs. It never waits for the disk.
pub(crate) fn save_volatile(path: &Path, value: &impl Serialize) -> io::Result<()> {
    // One write in place. A rename or a truncation would make ext4 flush the file, and might need free space.
    let mut text = serde_json::to_vec(value)?;
    let mut options = File::options();
    let mut file = options.write(true).create(true).open(path)?;
    text.resize(text.len().max(file.metadata()?.len() as usize), b' ');
    file.write_all(&text)
}

/// Replaces a file, which only its owner can read. After a power cut it has either its old or its new content.
pub(crate) fn write_durably(path: &Path, parts: &[&[u8]]) -> io::Result<()> {
    fs::rename(write_beside(path, parts)?, path)?;
    sync_parent(path)
}

/// The same for a file that must not exist.
pub(crate) fn create_durably(path: &Path, parts: &[&[u8]]) -> io::Result<()> {
    let new = write_beside(path, parts)?;
    let renamed = match renameat_with(CWD, &new, CWD, path, RenameFlags::NOREPLACE) {
        // NFS lacks that flag.
        Err(Errno::INVAL) if !fs::exists(path)? => fs::rename(&new, path),
        Err(Errno::INVAL) => Err(io::ErrorKind::AlreadyExists.into()),
        renamed => renamed.map_err(io::Error::from),
    };
    renamed.inspect_err(|_| drop(fs::remove_file(&new)))?;
    sync_parent(path)
}

/// Writes the next content of a file to disk under another name, and returns that.
fn write_beside(path: &Path, parts: &[&[u8]]) -> io::Result<PathBuf> {
    let new = path.with_added_extension("new");
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    let written = options.open(&new).and_then(|mut file| {
        parts.iter().try_for_each(|part| file.write_all(part))?;
        file.sync_all()
    });
    written.inspect_err(|_| drop(fs::remove_file(&new)))?;
    Ok(new)
}

/// Makes the creation, removal or renaming of an entry survive a power cut.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}

/// Makes all writes to the file system of `path` survive a power cut.
pub(crate) fn sync_file_system(path: &Path) -> io::Result<()> {
    FileSystem::before_writes(path)?.sync()
}

/// A file system that is synced after many writes. The kernel reports a failed write only to the handles that were open at
/// the time, once any other has been told.
pub(crate) struct FileSystem(File);

impl FileSystem {
    pub(crate) fn before_writes(path: &Path) -> io::Result<Self> {
        File::open(path).map(Self)
    }

    pub(crate) fn sync(self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(self.0)?)
    }
}

/// Returns the names in a directory, which may be missing.
pub(crate) fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    let listed = fs::read_dir(directory).and_then(|entries| {
        let names = entries.map(|it| Ok(it?.file_name().display().to_string()));
        names.collect::<io::Result<Vec<_>>>()
    });
    let listed = unless_missing(listed).map_err(|error| unreadable(directory, &error))?;
    let mut names = listed.unwrap_or_default();
    names.sort();
    Ok(names)
}

/// Turns the error for a missing file into `None`.
pub(crate) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn unreadable(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(
        error.kind(),
        format!("cannot read {}: {error}", path.display()),
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_are_resolved_within_the_host() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        fs::create_dir(root.join("var")).unwrap();
        symlink("/run", root.join("var/run")).unwrap();
        symlink("../../../srv", root.join("var/up")).unwrap();
        symlink("loop", root.join("loop")).unwrap();
        for (path, expected) in [
            ("/var/run/docker.sock", "run/docker.sock"),
            ("/var/up/backups", "srv/backups"),
            ("/../loop", "loop"),
        ] {
            assert_eq!(resolve(root, Path::new(path)), root.join(expected));
        }
    }

    #[test]
    fn a_volatile_file_can_shrink() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for value in [vec![1, 2, 3], vec![4]] {
            save_volatile(file.path(), &value).unwrap();
            assert_eq!(load(file.path()).unwrap(), Some(value));
        }
    }

    #[test]
    fn what_cannot_be_read_is_not_missing() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file");
        assert_eq!(load::<u8>(&file).unwrap(), None);
        assert!(names_in(&file).unwrap().is_empty());
        fs::write(&file, "").unwrap();
        assert!(load::<u8>(&file).is_err() && load::<u8>(directory.path()).is_err());
        assert!(names_in(&file).is_err());
    }
}
