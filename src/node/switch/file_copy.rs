//! Copies the unchanged files of an upload from another volume of the node. [`flotilla_protocol::volume_files`] defines the input.
//!
//! **Invariant**: a file is copied only if it has the expected hash. Nothing is replaced or removed, so a run that outlives its
//! manager does not damage what the next one writes.

use std::fs::{self, File, Permissions};
use std::io::{self, Seek as _};
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use flotilla_protocol::volume_files::{BASE, Content, Entry, INPUT, OUTPUT, VOLUME};

use crate::file_listing::{BUFFER_BYTES, hash, open};

/// Copies the files, and writes the paths that are still missing.
pub fn run() -> io::Result<()> {
    let wanted: Vec<Entry> = serde_json::from_slice(&fs::read(INPUT)?)?;
    let missing = copy(&wanted, Path::new(BASE), Path::new(VOLUME))?;
    fs::write(OUTPUT, serde_json::to_vec(&missing)?)
}

fn copy<'a>(wanted: &'a [Entry], base: &Path, volume: &Path) -> io::Result<Vec<&'a str>> {
    let mut missing = Vec::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    for entry in wanted {
        match entry.content {
            Content::Directory => fs::create_dir(path_in(volume, entry))?,
            Content::File(size, _) => {
                let is_same =
                    |file: &File| hash(file, size, &mut buffer).is_ok_and(|it| it == entry.content);
                let Some(mut from) = open(&path_in(base, entry)).ok().filter(is_same) else {
                    missing.push(&*entry.path);
                    continue;
                };
                let mut to = File::create_new(path_in(volume, entry))?;
                from.rewind()?;
                if io::copy(&mut from, &mut to)? != size {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                set_attributes(&to, entry)?;
            }
            Content::Symlink(_) => missing.push(&*entry.path),
        }
    }
    // A new file changes the time of its directory.
    for entry in wanted
        .iter()
        .rev()
        .filter(|it| it.content == Content::Directory)
    {
        set_attributes(&open(&path_in(volume, entry))?, entry)?;
    }
    Ok(missing)
}

pub(crate) fn path_in(volume: &Path, entry: &Entry) -> PathBuf {
    let mut path = volume.join("content");
    path.extend(entry.path.split('/').filter(|name| !name.is_empty()));
    path
}

fn set_attributes(file: &File, entry: &Entry) -> io::Result<()> {
    // A change of the owner clears the setuid bit, so it comes first.
    fchown(file, Some(entry.owner.0), Some(entry.owner.1))?;
    file.set_permissions(Permissions::from_mode(entry.mode & 0o7777))?;
    let modified = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(entry.modified));
    modified.map_or(Ok(()), |time| file.set_modified(time))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::file_listing::list;

    fn volume(files: &[(&str, &str)]) -> tempfile::TempDir {
        let volume = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = volume.path().join("content").join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        volume
    }

    fn entries(volume: &Path) -> Vec<Entry> {
        let mut entries = list(&volume.join("content"), 99, 99).unwrap().unwrap();
        entries.sort_by(|one, other| one.path.cmp(&other.path));
        entries
    }

    #[test]
    fn only_unchanged_files_are_copied_and_they_get_the_wanted_attributes() {
        let base = volume(&[
            ("a/same", "1"),
            ("edited", "1"),
            ("grown", "1"),
            ("kind/x", "1"),
            ("removed", "1"),
        ]);
        let new = volume(&[
            ("a/same", "1"),
            ("b/new", "1"),
            ("edited", "2"),
            ("grown", "12"),
            ("kind", "1"),
        ]);
        symlink("edited", new.path().join("content/link")).unwrap();
        let mut wanted = entries(new.path());
        wanted
            .iter_mut()
            .for_each(|it| (it.mode, it.modified) = (0o750, 1000));

        let target = volume(&[]);
        let missing = copy(&wanted, base.path(), target.path()).unwrap();
        assert_eq!(missing, ["b/new", "edited", "grown", "kind", "link"]);
        let copied = wanted.iter().filter(|it| !missing.contains(&&*it.path));
        assert_eq!(entries(target.path()), Vec::from_iter(copied.cloned()));
        assert!(copy(&wanted, base.path(), target.path()).is_err());
    }
}
