//! The file that `flotilla backup` writes: all that a new manager needs to take the cluster up.
//!
//! It begins with a line of JSON, [`Head`], which says what the file is. Parts follow: the cluster's `seal-key`, sealed recipes,
//! and the state in pieces. The last part is a checksum of everything before it. Recipes come before the state, because new
//! ones may come while the file is written: the state is taken once all that it needs is in the file.
//!
//! **Invariant**: a file that is not exactly what was written is refused, and nothing in it causes a panic. Neither side holds
//! more than the state and one recipe in memory.

mod source;

use std::io::{self, BufRead, BufReader, Read};

use bytes::Bytes;
use flotilla_model::ClusterId;
use flotilla_model::encryption::KEY_BYTES;
use jiff::Timestamp;
use raft_store::{Blob, BlobId};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use serde::{Deserialize, Serialize};

pub use source::Source;

/// The version of the format that this binary writes.
const VERSION: u32 = 1;
/// Size limit of the first line.
const HEAD_BYTES: u64 = 4 << 10;
/// Size limit of a part. A recipe is smaller than a command of the log, which has 8 MiB at most.
const PART_BYTES: u32 = 16 << 20;

/// The first line of a backup, for people and programs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The version of the format.
    flotilla_backup: u32,
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The time of the backup.
    pub made: Timestamp,
    /// The version of the program that wrote it.
    pub by: String,
    /// What the file has, and how to treat it.
    holds: String,
}

/// The part that is read first. It never changes.
#[derive(Deserialize)]
struct Version {
    flotilla_backup: u32,
}

/// A part of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// The key of the cluster.
    Key([u8; KEY_BYTES]),
    /// A sealed recipe.
    Recipe(Blob),
    /// The next piece of the state.
    State(Bytes),
}

const KEY: u8 = b'K';
const RECIPE: u8 = b'R';
const STATE: u8 = b'S';
const END: u8 = b'E';

/// The reason why a backup cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operating system's error.
    #[error("it cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    /// It is another kind of file.
    #[error("it is no backup of a cluster")]
    Unknown,
    /// A newer program wrote it.
    #[error(
        "it has version {0}, and this program knows {VERSION} at most: use the program that wrote it, or a newer one"
    )]
    Newer(u32),
    /// It has changed since it was written, or its end is missing.
    #[error("it is damaged or incomplete: take another backup")]
    Damaged,
    /// Its state cannot be understood.
    #[error("{0}")]
    State(String),
}

/// Turns parts into the bytes of a backup.
struct Writer(Context);

impl Writer {
    /// Begins a backup. Returns its first bytes too.
    fn new(cluster: ClusterId, made: Timestamp) -> (Self, Bytes) {
        let head = Head {
            flotilla_backup: VERSION,
            cluster,
            made,
            by: env!("CARGO_PKG_VERSION").to_owned(),
            holds:
                "state, recipes and key of the cluster: whoever has this file is root on every node"
                    .to_owned(),
        };
        let mut line = serde_json::to_vec(&head).expect("a head is plain data");
        line.push(b'\n');
        let mut writer = Self(Context::new(&SHA256));
        writer.0.update(&line);
        (writer, line.into())
    }

    fn part(&mut self, part: &Part) -> Bytes {
        let bytes = match part {
            Part::Key(key) => framed(KEY, &[key]),
            Part::Recipe(blob) => framed(RECIPE, &[&blob.id.0, &blob.bytes]),
            Part::State(piece) => framed(STATE, &[piece]),
        };
        self.0.update(&bytes);
        bytes
    }

    fn end(self) -> Bytes {
        framed(END, &[self.0.finish().as_ref()])
    }
}

/// A tag, the length of what follows, and that.
fn framed(tag: u8, content: &[&[u8]]) -> Bytes {
    let length: usize = content.iter().map(|part| part.len()).sum();
    let length = u32::try_from(length).expect("parts are small");
    let mut bytes = vec![tag];
    bytes.extend_from_slice(&length.to_be_bytes());
    content
        .iter()
        .for_each(|part| bytes.extend_from_slice(part));
    bytes.into()
}

/// Reads a backup, part by part. Nothing of it may take effect before [`Self::next_part`] has returned `None`.
pub struct Reader<R> {
    from: BufReader<R>,
    digest: Context,
    /// The first line.
    pub head: Head,
}

impl<R: Read> Reader<R> {
    /// Reads the first line.
    pub fn new(from: R) -> Result<Self, Error> {
        let mut from = BufReader::new(from);
        let mut line = Vec::new();
        from.by_ref()
            .take(HEAD_BYTES)
            .read_until(b'\n', &mut line)?;
        let version: Version = serde_json::from_slice(&line).map_err(|_| Error::Unknown)?;
        if version.flotilla_backup > VERSION {
            return Err(Error::Newer(version.flotilla_backup));
        }
        let head = serde_json::from_slice(&line).map_err(|_| Error::Damaged)?;
        let mut digest = Context::new(&SHA256);
        digest.update(&line);
        Ok(Self { from, digest, head })
    }

    /// Reads the next part; `None` if the backup ends here and all of it was intact.
    pub fn next_part(&mut self) -> Result<Option<Part>, Error> {
        let mut frame = [0; 5];
        self.from.read_exact(&mut frame).map_err(cut_off)?;
        let [tag, length @ ..] = frame;
        let length = u32::from_be_bytes(length);
        if length > PART_BYTES {
            return Err(Error::Damaged);
        }
        // The length is only a claim. Memory is taken as the bytes come.
        let mut content = Vec::new();
        let limit = u64::from(length);
        self.from.by_ref().take(limit).read_to_end(&mut content)?;
        if content.len() as u64 != limit {
            return Err(Error::Damaged);
        }
        if tag == END {
            let expected = self.digest.clone().finish();
            let is_last = self.from.fill_buf()?.is_empty();
            let is_intact = content.len() == SHA256_OUTPUT_LEN && content == expected.as_ref();
            return match is_intact && is_last {
                true => Ok(None),
                false => Err(Error::Damaged),
            };
        }
        self.digest.update(&frame);
        self.digest.update(&content);
        let part = match tag {
            KEY => Part::Key(content.try_into().map_err(|_| Error::Damaged)?),
            RECIPE => {
                let (id, _) = content.split_first_chunk().ok_or(Error::Damaged)?;
                let id = BlobId(*id);
                let bytes = Bytes::from(content).slice(id.0.len()..);
                Part::Recipe(Blob { id, bytes })
            }
            STATE => Part::State(content.into()),
            _ => return Err(Error::Damaged),
        };
        Ok(Some(part))
    }

    /// Reads to the end. Succeeds if all of it is intact.
    pub fn check(mut self) -> Result<(), Error> {
        while self.next_part()?.is_some() {}
        Ok(())
    }
}

fn cut_off(error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => Error::Damaged,
        _ => Error::Unreadable(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts() -> Vec<Part> {
        let blob = Blob {
            id: BlobId([3; 32]),
            bytes: Bytes::from_static(b"sealed"),
        };
        vec![
            Part::Key([7; KEY_BYTES]),
            Part::Recipe(blob),
            Part::State(Bytes::from_static(b"{\"format\"")),
            Part::State(Bytes::from_static(b":1}")),
        ]
    }

    fn written() -> Vec<u8> {
        let (mut writer, head) = Writer::new(ClusterId::from_bytes([9; 16]), Timestamp::UNIX_EPOCH);
        let mut bytes = head.to_vec();
        parts()
            .iter()
            .for_each(|part| bytes.extend_from_slice(&writer.part(part)));
        bytes.extend_from_slice(&writer.end());
        bytes
    }

    fn read(bytes: &[u8]) -> Result<(Head, Vec<Part>), Error> {
        let mut reader = Reader::new(bytes)?;
        let mut parts = Vec::new();
        while let Some(part) = reader.next_part()? {
            parts.push(part);
        }
        Ok((reader.head, parts))
    }

    #[test]
    fn a_backup_is_read_as_it_was_written() {
        let (head, read) = read(&written()).expect("intact");
        assert_eq!(head.cluster, ClusterId::from_bytes([9; 16]));
        assert_eq!(read, parts());
    }

    #[test]
    fn whatever_is_damaged_or_cut_off_is_refused() {
        let whole = written();
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            assert!(read(&damaged).is_err(), "byte {at}");
            assert!(read(&whole[..at]).is_err(), "{at} bytes");
        }
        assert!(read(&[&whole[..], b"more"].concat()).is_err());
    }

    #[test]
    fn a_file_that_cannot_be_read_says_why() {
        let check = |bytes: &[u8], expected: &str| {
            let said = read(bytes).expect_err("refused").to_string();
            assert!(said.contains(expected), "{said}");
        };
        check(b"", "no backup");
        check(b"PK\x03\x04", "no backup");
        check(b"{\"flotilla_backup\":9,\"shape\":\"new\"}\n", "version 9");
        check(b"{\"flotilla_backup\":1}\n", "damaged");
        let mut long = written();
        long.truncate(long.iter().position(|byte| *byte == b'\n').expect("a line") + 1);
        long.extend_from_slice(&[STATE, 0xff, 0xff, 0xff, 0xff]);
        check(&long, "damaged");
    }
}
