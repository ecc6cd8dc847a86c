//! Lists and hashes the files of a volume. [`flotilla_protocol::volume_files`] defines the result.
//!
//! **Invariant**: no file is read unless the whole tree is within the limits.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use flotilla_protocol::volume_files::{Content, Entry, MAX_DIRECTORIES, OUTPUT, VOLUME};
use ring::digest::{Context, SHA256};
use rustix::fs::{Mode, OFlags};

pub(crate) const BUFFER_BYTES: usize = 128 << 10;

/// Writes the listing.
pub fn run(mut arguments: impl Iterator<Item = String>) -> io::Result<()> {
    let mut limit = || {
        let number = arguments.next().and_then(|it| it.parse().ok());
        number.ok_or_else(|| io::Error::other("expected the number of files and of bytes"))
    };
    let listing = list(&Path::new(VOLUME).join("content"), limit()?, limit()?)?;
    fs::write(OUTPUT, serde_json::to_vec(&listing)?)
}

pub(crate) fn list(root: &Path, max_files: u64, max_bytes: u64) -> io::Result<Option<Vec<Entry>>> {
    let Some(found) = walk(root, max_files, max_bytes)? else {
        return Ok(None);
    };
    let mut buffer = vec![0; BUFFER_BYTES];
    let describe = |(path, metadata): (PathBuf, Metadata)| {
        let content = match metadata.file_type() {
            it if it.is_dir() => Content::Directory,
            it if it.is_symlink() => {
                Content::Symlink(fs::read_link(&path)?.to_string_lossy().into_owned())
            }
            _ => hash(&open(&path)?, metadata.len(), &mut buffer)?,
        };
        let relative = path.strip_prefix(root).map_err(io::Error::other)?;
        Ok(Entry {
            path: relative.to_string_lossy().into_owned(),
            mode: metadata.mode() & 0o7777,
            owner: (metadata.uid(), metadata.gid()),
            modified: metadata.mtime().try_into().unwrap_or_default(),
            content,
        })
    };
    found
        .into_iter()
        .map(describe)
        .collect::<io::Result<_>>()
        .map(Some)
}

/// Finds the entries without following links. Like an engine's archive, it skips sockets.
fn walk(
    root: &Path,
    mut files_left: u64,
    mut bytes_left: u64,
) -> io::Result<Option<Vec<(PathBuf, Metadata)>>> {
    let mut found = Vec::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = fs::symlink_metadata(&path)?;
        let bytes = if metadata.is_file() {
            metadata.len()
        } else {
            0
        };
        match metadata.file_type() {
            it if it.is_socket() => continue,
            it if it.is_dir() && found.len() < MAX_DIRECTORIES => {
                let capacity =
                    MAX_DIRECTORIES.saturating_add(files_left.try_into().unwrap_or(usize::MAX));
                for child in fs::read_dir(&path)? {
                    pending.push(child?.path());
                    if pending.len() > capacity {
                        return Ok(None);
                    }
                }
            }
            it if (it.is_file() || it.is_symlink())
                && metadata.nlink() == 1
                && files_left > 0
                && bytes <= bytes_left =>
            {
                files_left -= 1;
                bytes_left -= bytes;
            }
            _ => return Ok(None),
        }
        found.push((path, metadata));
    }
    Ok(Some(found))
}

/// Opens a file for reading. A container may have replaced it by a pipe or a link.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

/// Hashes a file that is expected to have this size.
pub(crate) fn hash(file: &File, size: u64, buffer: &mut [u8]) -> io::Result<Content> {
    // One more byte shows that the file has grown.
    let mut file = file.take(size.saturating_add(1));
    let mut context = Context::new(&SHA256);
    let mut read = 0;
    while let length @ 1.. = file.read(buffer)? {
        context.update(&buffer[..length]);
        read += length as u64;
    }
    let digest = context.finish().as_ref().try_into();
    Ok(Content::File(read, digest.map_err(io::Error::other)?))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_tree_is_listed_unless_it_exceeds_a_limit_or_has_a_hard_link() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        fs::create_dir(root.join("a")).unwrap();
        fs::write(root.join("a/file"), "abc").unwrap();
        symlink("/etc", root.join("link")).unwrap();
        UnixListener::bind(root.join("socket")).unwrap();

        let mut entries = list(root, 2, 3).unwrap().unwrap();
        entries.sort_by(|one, other| one.path.cmp(&other.path));
        let digest = ring::digest::digest(&SHA256, b"abc");
        let file = Content::File(3, digest.as_ref().try_into().unwrap());
        let expected = [
            ("", Content::Directory),
            ("a", Content::Directory),
            ("a/file", file.clone()),
            ("link", Content::Symlink("/etc".to_owned())),
        ];
        let listed = entries.iter().map(|it| (&*it.path, it.content.clone()));
        assert_eq!(Vec::from_iter(listed), expected);
        assert_eq!(
            list(&root.join("a/file"), 1, 3).unwrap().unwrap()[0].content,
            file
        );

        assert_eq!(list(root, 1, 3).unwrap(), None);
        assert_eq!(list(root, 2, 2).unwrap(), None);
        fs::hard_link(root.join("a/file"), root.join("b")).unwrap();
        assert_eq!(list(root, 9, 9).unwrap(), None);
        assert!(list(&root.join("missing"), 9, 9).is_err());
    }
}
