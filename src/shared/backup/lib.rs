//! The file format of `flotilla backup`.
//!
//! A JSON line, the [`Header`], is followed by framed parts: the cluster's `seal-key`, the encrypted create specs, the
//! state in chunks, and a checksum of all preceding bytes. New create specs can appear during a backup, so the state is
//! captured last, once all that it references is written.
//!
//! All but the key is encrypted with that key. In a backup for the repository, the key is locked with a [`StateKey`].
//!
//! **Invariant**: a modified or truncated file is rejected without a panic. Reader and writer hold at most the state
//! and one create spec in memory.

use std::io::{self, BufRead, BufReader, Read};

use bytes::Bytes;
use flotilla_model::keyring::Keyring;
use flotilla_model::{ClusterId, StateKey};
use jiff::Timestamp;
use raft_store::{Blob, BlobId};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use serde::{Deserialize, Serialize};

/// The newest version of the format. Version 2 allows several keys, and version 3 locks them.
const VERSION: u32 = 3;
/// Size limit of the first line.
const MAX_HEADER_BYTES: u64 = 4 << 10;
/// Size limit of a part. A create spec is smaller than a log command, which is limited to 8 MiB.
const PART_BYTES: u32 = 16 << 20;

/// The human-readable first line of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The version of the format.
    flotilla_backup: u32,
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The time of the backup.
    #[serde(rename = "made")]
    pub created: Timestamp,
    /// The version of the program that wrote it.
    pub by: String,
    /// A warning about the file's contents.
    #[serde(rename = "holds")]
    warning: String,
}

/// The part of the header that is the same in all versions.
#[derive(Deserialize)]
struct Version {
    flotilla_backup: u32,
}

/// A part of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// The keys of the cluster. They are repeated if a rotation has changed them during the backup.
    Key(Keyring),
    /// An encrypted create spec.
    CreateSpec(Blob),
    /// The next chunk of the state.
    State(Bytes),
}

const KEY: u8 = b'K';
const LOCKED_KEY: u8 = b'L';
const CREATE_SPEC: u8 = b'R';
const STATE: u8 = b'S';
const END: u8 = b'E';

/// An unusable backup.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operating system's error.
    #[error("it cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    /// The file is not a backup.
    #[error("it is not a cluster backup")]
    Unknown,
    /// A newer program wrote it.
    #[error(
        "it has version {0}, and this program knows {VERSION} at most: use the program that wrote it, or a newer one"
    )]
    Newer(u32),
    /// The file is corrupt or truncated.
    #[error("it is damaged or incomplete: take another backup")]
    Damaged,
    /// Its key is locked, and there is no password.
    #[error("it needs the password of its repository: set RESTIC_PASSWORD or RESTIC_PASSWORD_FILE")]
    NoPassword,
    /// Its key cannot be unlocked.
    #[error(
        "the password is wrong, or the file is damaged: use the password that `flotilla volume repository` was given"
    )]
    WrongPassword,
    /// The state cannot be decoded.
    #[error("{0}")]
    State(String),
}

/// Turns parts into the bytes of a backup.
pub struct Writer(Context, Option<StateKey>);

impl Writer {
    /// Creates a writer, and returns it with the encoded header.
    pub fn new(
        cluster: ClusterId,
        created: Timestamp,
        keyring: &Keyring,
        lock: Option<StateKey>,
    ) -> (Self, Bytes) {
        let (version, who) = match (&lock, keyring.is_single()) {
            (Some(_), _) => (VERSION, "this file and the repository's password"),
            (None, true) => (1, "this file"),
            (None, false) => (2, "this file"),
        };
        let head = Header {
            flotilla_backup: version,
            cluster,
            created,
            by: env!("CARGO_PKG_VERSION").to_owned(),
            warning: format!(
                "state, create specs and key of the cluster: whoever has {who} is root on every node"
            ),
        };
        let mut line = serde_json::to_vec(&head).expect("a header always serialises");
        line.push(b'\n');
        let mut writer = Self(Context::new(&SHA256), lock);
        writer.0.update(&line);
        (writer, line.into())
    }

    /// Encodes the next part.
    pub fn part(&mut self, part: &Part) -> Bytes {
        let bytes = match part {
            Part::Key(key) => match &self.1 {
                Some(lock) => framed(LOCKED_KEY, &[&lock.lock(key)]),
                None => framed(KEY, &[&key.encode()]),
            },
            Part::CreateSpec(blob) => framed(CREATE_SPEC, &[&blob.id.0, &blob.bytes]),
            Part::State(piece) => framed(STATE, &[piece]),
        };
        self.0.update(&bytes);
        bytes
    }

    /// Encodes the checksum that ends the backup.
    pub fn end(self) -> Bytes {
        framed(END, &[self.0.finish().as_ref()])
    }
}

/// Encodes a frame: tag, length and content.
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

/// A streaming backup reader. The parts are unverified, and must not take effect, until [`Self::next_part`] returns
/// `None`.
pub struct Reader<R> {
    from: BufReader<R>,
    digest: Context,
    password: Option<String>,
    /// The first line.
    pub head: Header,
}

impl<R: Read> Reader<R> {
    /// Reads the first line.
    pub fn new(from: R) -> Result<Self, Error> {
        let mut from = BufReader::new(from);
        let mut line = Vec::new();
        from.by_ref()
            .take(MAX_HEADER_BYTES)
            .read_until(b'\n', &mut line)?;
        let version: Version = serde_json::from_slice(&line).map_err(|_| Error::Unknown)?;
        if version.flotilla_backup > VERSION {
            return Err(Error::Newer(version.flotilla_backup));
        }
        let head = serde_json::from_slice(&line).map_err(|_| Error::Damaged)?;
        let mut digest = Context::new(&SHA256);
        digest.update(&line);
        Ok(Self {
            from,
            digest,
            password: None,
            head,
        })
    }

    /// Sets the password for a locked key.
    #[must_use]
    pub fn with_password(self, password: Option<&str>) -> Self {
        let password = password.map(str::to_owned);
        Self { password, ..self }
    }

    /// Reads the next part. Returns `None` at the end if the checksum matches.
    pub fn next_part(&mut self) -> Result<Option<Part>, Error> {
        let mut frame = [0; 5];
        self.from.read_exact(&mut frame).map_err(map_eof)?;
        let [tag, length @ ..] = frame;
        let length = u32::from_be_bytes(length);
        if length > PART_BYTES {
            return Err(Error::Damaged);
        }
        // The length is untrusted, so allocate only as bytes arrive.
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
            return if is_intact && is_last {
                Ok(None)
            } else {
                Err(Error::Damaged)
            };
        }
        self.digest.update(&frame);
        self.digest.update(&content);
        let part = match tag {
            KEY => Part::Key(Keyring::decode(&content).ok_or(Error::Damaged)?),
            LOCKED_KEY => {
                let password = self.password.as_ref().ok_or(Error::NoPassword)?;
                Part::Key(StateKey::unlock(password, &content).ok_or(Error::WrongPassword)?)
            }
            CREATE_SPEC => {
                let (id, _) = content.split_first_chunk().ok_or(Error::Damaged)?;
                let id = BlobId(*id);
                let bytes = Bytes::from(content).slice(id.0.len()..);
                Part::CreateSpec(Blob { id, bytes })
            }
            STATE => Part::State(content.into()),
            _ => return Err(Error::Damaged),
        };
        Ok(Some(part))
    }

    /// Reads to the end and verifies the checksum.
    pub fn check(mut self) -> Result<(), Error> {
        while self.next_part()?.is_some() {}
        Ok(())
    }
}

fn map_eof(error: io::Error) -> Error {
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
            Part::Key([7; 32].into()),
            Part::CreateSpec(blob),
            Part::State(Bytes::from_static(b"{\"format\"")),
            Part::State(Bytes::from_static(b":1}")),
        ]
    }

    fn written() -> Vec<u8> {
        written_with(None)
    }

    fn written_with(lock: Option<StateKey>) -> Vec<u8> {
        let (mut writer, head) = Writer::new(
            ClusterId::from_bytes([9; 16]),
            Timestamp::UNIX_EPOCH,
            &[7; 32].into(),
            lock,
        );
        let mut bytes = head.to_vec();
        parts()
            .iter()
            .for_each(|part| bytes.extend_from_slice(&writer.part(part)));
        bytes.extend_from_slice(&writer.end());
        bytes
    }

    fn read(bytes: &[u8]) -> Result<(Header, Vec<Part>), Error> {
        let mut reader = Reader::new(bytes)?;
        let mut parts = Vec::new();
        while let Some(part) = reader.next_part()? {
            parts.push(part);
        }
        Ok((reader.head, parts))
    }

    #[test]
    fn backup_round_trips() {
        let (head, read) = read(&written()).expect("intact");
        assert_eq!(head.cluster, ClusterId::from_bytes([9; 16]));
        assert_eq!(read, parts());
    }

    #[test]
    fn a_locked_key_needs_its_password() {
        let bytes = written_with(Some(StateKey::derive("right", [1; 16])));
        assert!(!bytes.windows(32).any(|it| it == [7; 32]));
        // Repositories keep this format.
        let frame = &bytes[bytes.iter().position(|it| *it == b'\n').unwrap()..][..83];
        assert_eq!(
            flotilla_model::files::Hasher::of(frame).to_string(),
            "e6e97474adf645bcd095e5b10acd3144d85c1db18048c14f80f727804ae1aa28"
        );
        let first = |password| Reader::new(&bytes[..])?.with_password(password).next_part();
        assert!(matches!(first(None), Err(Error::NoPassword)));
        assert!(matches!(first(Some("wrong")), Err(Error::WrongPassword)));
        assert_eq!(first(Some("right")).unwrap().as_ref(), parts().first());
    }

    #[test]
    fn corrupt_or_truncated_backups_are_rejected() {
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
    fn invalid_backups_report_the_cause() {
        let check = |bytes: &[u8], expected: &str| {
            let actual = read(bytes).expect_err("refused").to_string();
            assert!(actual.contains(expected), "{actual}");
        };
        check(b"", "not a cluster backup");
        check(b"PK\x03\x04", "not a cluster backup");
        check(b"{\"flotilla_backup\":9,\"shape\":\"new\"}\n", "version 9");
        check(b"{\"flotilla_backup\":1}\n", "damaged");
        let mut long = written();
        long.truncate(long.iter().position(|byte| *byte == b'\n').expect("a line") + 1);
        long.extend_from_slice(&[STATE, 0xff, 0xff, 0xff, 0xff]);
        check(&long, "damaged");
    }
}
