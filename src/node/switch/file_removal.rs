//! Takes the files that a client has removed out of a volume's content. [`flotilla_protocol::volume_files`] defines the input.
//!
//! **Invariant**: no file is deleted, because the client's copy is gone. A file that a container has changed stays in place.

use std::path::Path;
use std::{fs, io};

use flotilla_protocol::volume_files::{Content, Entry, INPUT, OUTPUT, REMOVED, VOLUME};

use crate::file_copy::path_in;
use crate::file_listing::{BUFFER_BYTES, hash, open};

/// Moves the files away, and writes the paths of those that differ.
pub fn run() -> io::Result<()> {
    let entries: Vec<Entry> = serde_json::from_slice(&fs::read(INPUT)?)?;
    let differing = remove(&entries, Path::new(VOLUME))?;
    fs::write(OUTPUT, serde_json::to_vec(&differing)?)
}

fn remove<'a>(entries: &'a [Entry], volume: &Path) -> io::Result<Vec<&'a str>> {
    let mut differing = Vec::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    let removed = volume.join(REMOVED);
    fs::create_dir_all(&removed)?;
    for entry in entries.iter().rev() {
        let path = path_in(volume, entry);
        let found = match &entry.content {
            Content::Directory => {
                // It stays if containers have files in it.
                drop(fs::remove_dir(&path));
                continue;
            }
            Content::File(size, _) => open(&path).and_then(|it| hash(&it, *size, &mut buffer)),
            Content::Symlink(_) => {
                fs::read_link(&path).map(|it| Content::Symlink(it.to_string_lossy().into_owned()))
            }
        };
        match found {
            Ok(found) if found == entry.content => keep(&path, &removed, &entry.path)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Ok(_) | Err(_) => differing.push(&*entry.path),
        }
    }
    Ok(differing)
}

/// Moves a file to its relative path in `removed`. It replaces whatever was removed from there earlier.
fn keep(file: &Path, removed: &Path, relative: &str) -> io::Result<()> {
    let mut target = removed.to_owned();
    for name in relative.split('/') {
        if !fs::symlink_metadata(&target).is_ok_and(|it| it.is_dir()) {
            drop(fs::remove_file(&target));
            fs::create_dir(&target)?;
        }
        target.push(name);
    }
    if fs::symlink_metadata(&target).is_ok_and(|it| it.is_dir()) {
        fs::remove_dir_all(&target)?;
    }
    fs::rename(file, target)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_listing::list;

    #[test]
    fn only_unchanged_files_are_moved_away() {
        let volume = tempfile::tempdir().unwrap();
        let path = |relative: &str| volume.path().join(relative);
        for file in ["gone/a", "used/a", "changed", "missing"] {
            let file = path("content").join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "1").unwrap();
        }
        let mut entries = list(&path("content"), 9, 9).unwrap().unwrap();
        entries.retain(|it| !it.path.is_empty());
        entries.sort_by(|a, b| a.path.cmp(&b.path));
        fs::write(path("content/changed"), "2").unwrap();
        fs::write(path("content/used/cache"), "2").unwrap();
        fs::remove_file(path("content/missing")).unwrap();
        fs::create_dir(path("removed")).unwrap();
        fs::write(path("removed/gone"), "earlier").unwrap();

        assert_eq!(remove(&entries, volume.path()).unwrap(), ["changed"]);
        for (relative, exists) in [
            ("content/gone", false),
            ("content/used/a", false),
            ("content/used/cache", true),
            ("content/changed", true),
            ("removed/gone/a", true),
            ("removed/used/a", true),
        ] {
            assert_eq!(path(relative).exists(), exists, "{relative}");
        }
    }
}
