//! Packs a task's files into a tar archive, which an engine extracts into the task's volume.
//!
//! The end-of-archive marker is sent separately: the engine keeps the volume mounted until it arrives. The format is
//! GNU tar, which supports long names and large IDs.
//!
//! **Invariant**: each directory precedes its contents, and the last file given is the last entry.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use tar::{Builder, EntryType, Header};

use crate::json::view::View;

/// The tar block size.
const BLOCK: usize = 512;
/// The end-of-archive marker: two zero blocks.
pub const END: [u8; 2 * BLOCK] = [0; 2 * BLOCK];
/// The size of a header's name field.
const NAME_MAX: usize = 100;

/// The HTTP header that carries the metadata of a file in a container.
pub const STAT: &str = "x-docker-container-path-stat";

/// Returns the modification time in a [`STAT`] header, in Unix seconds.
pub fn changed_at(stat: &[u8]) -> Option<u64> {
    let stat = STANDARD.decode(stat).ok()?;
    let changed = View::parse(&stat).ok()?.text_of("mtime").into_owned();
    let changed: Timestamp = changed.parse().ok()?;
    u64::try_from(changed.as_second()).ok()
}

/// Returns the absolute path to which a [`STAT`] header's file links, if it is a symbolic link.
pub fn link_target(stat: &[u8]) -> Option<String> {
    let stat = STANDARD.decode(stat).ok()?;
    let target = View::parse(&stat).ok()?.text_of("linkTarget").into_owned();
    target.starts_with('/').then_some(target)
}

/// A file of an archive.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    /// The path, relative to the volume's root.
    pub path: &'a str,
    /// The user ID.
    pub uid: u32,
    /// The group ID.
    pub gid: u32,
    /// The permissions.
    pub mode: u32,
    /// The content.
    pub data: &'a [u8],
}

/// Writes files as an archive without its [`END`]. `modified` is in Unix seconds.
pub fn archive(files: &[Entry<'_>], modified: u64) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    let mut directories = BTreeSet::new();
    for file in files {
        let slashes = file.path.match_indices('/');
        for (end, _) in slashes {
            let directory = &file.path[..=end];
            if directories.insert(directory) {
                let directory = Entry {
                    path: directory,
                    uid: 0,
                    gid: 0,
                    mode: 0o755,
                    data: &[],
                };
                append(&mut builder, EntryType::Directory, &directory, modified);
            }
        }
        append(&mut builder, EntryType::Regular, file, modified);
    }
    // Finishing the builder would append the end marker.
    std::mem::take(builder.get_mut())
}

/// Appends an entry with its path verbatim. [`Builder::append_data`] would fail on some paths that a spec can contain,
/// such as one with a NUL byte; validating them is left to the engine.
fn append(builder: &mut Builder<Vec<u8>>, kind: EntryType, entry: &Entry<'_>, modified: u64) {
    if entry.path.len() > NAME_MAX {
        let long = Entry {
            path: "././@LongLink",
            uid: 0,
            gid: 0,
            mode: 0o644,
            data: &[entry.path.as_bytes(), &[0]].concat(),
        };
        append(builder, EntryType::GNULongName, &long, 0);
    }
    let name = &entry.path.as_bytes()[..entry.path.len().min(NAME_MAX)];
    let mut header = Header::new_gnu();
    header.as_old_mut().name[..name.len()].copy_from_slice(name);
    header.set_entry_type(kind);
    header.set_mode(entry.mode);
    header.set_uid(entry.uid.into());
    header.set_gid(entry.gid.into());
    header.set_size(entry.data.len() as u64);
    header.set_mtime(modified);
    header.set_cksum();
    builder
        .append(&header, entry.data)
        .expect("writing to a vector cannot fail");
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use super::*;

    fn listed(files: &[Entry<'_>]) -> String {
        let bytes = [archive(files, 86_400), END.to_vec()].concat();
        let mut tar = Command::new("tar")
            .args(["tv", "--numeric-owner", "--utc", "--full-time"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("tar is installed");
        let mut stdin = tar.stdin.take().expect("piped");
        stdin.write_all(&bytes).expect("tar reads");
        drop(stdin);
        let output = tar.wait_with_output().expect("tar ends");
        assert!(output.status.success());
        let lines = String::from_utf8_lossy(&output.stdout).into_owned();
        let words = lines
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
        words.collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn reads_mtime_from_stat_header() {
        let stat = r#"{"name":"key","size":3,"mode":292,"mtime":"1970-01-02T01:00:00+01:00","linkTarget":""}"#;
        assert_eq!(changed_at(STANDARD.encode(stat).as_bytes()), Some(86_400));
        assert_eq!(changed_at(b"?"), None);
    }

    #[test]
    fn any_path_is_archived_without_an_end_marker() {
        for path in ["key", "a\0b", "..", ""] {
            let file = Entry {
                path,
                uid: 0,
                gid: 0,
                mode: 0o444,
                data: b"x",
            };
            assert_eq!(archive(&[file], 0).len(), 2 * BLOCK, "{path:?}");
        }
    }

    #[test]
    fn archive_is_readable_by_tar() {
        let long = format!("secrets/{}", "x".repeat(150));
        let files = [
            Entry {
                path: "secrets/a/key",
                uid: 0,
                gid: 0,
                mode: 0o400,
                data: &[7; 600],
            },
            Entry {
                path: &long,
                uid: 4_000_000_000,
                gid: 1001,
                mode: 0o444,
                data: b"",
            },
        ];
        let day = "1970-01-02 00:00:00";
        let expected = [
            format!("drwxr-xr-x 0/0 0 {day} secrets/"),
            format!("drwxr-xr-x 0/0 0 {day} secrets/a/"),
            format!("-r-------- 0/0 600 {day} secrets/a/key"),
            format!("-r--r--r-- 4000000000/1001 0 {day} {long}"),
        ];
        assert_eq!(listed(&files), expected.join("\n"));
    }
}
