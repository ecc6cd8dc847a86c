//! The log's data types and their encoding.

use bytes::Bytes;

use crate::machine::{Blob, BlobId};
use crate::membership::Members;

/// The permanent ID of a member: random and never reused. The first eight bytes are its Raft node ID, so they must not
/// all be zero.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, derive_more::Debug,
)]
#[display("{}", hex::encode(_0))]
#[debug("{}", hex::encode(_0))]
pub struct MemberId(pub [u8; 16]);

impl MemberId {
    /// Returns the Raft node ID.
    pub(crate) fn raft_id(self) -> u64 {
        let first = self.0.iter().take(8);
        first.fold(0, |number, byte| number << 8 | u64::from(*byte))
    }
}

/// The permanent ID of a cluster.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, derive_more::Debug,
)]
#[display("{}", hex::encode(_0))]
#[debug("{}", hex::encode(_0))]
pub struct ClusterId(pub [u8; 16]);

/// The owner of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The member.
    pub member: MemberId,
}

/// The content of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// The no-op entry with which a leader begins its term.
    Empty,
    /// A command for the state machine.
    Command {
        /// The ID of the client's request. Retries carry the same ID.
        request_id: [u8; 16],
        /// The command, which the store does not interpret.
        command: Bytes,
        /// Blobs to store once the command is applied.
        blobs: Vec<Blob>,
    },
    /// A membership change, as an encoded `ConfChangeV2`.
    Members(Bytes),
}

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Its index. Indexes start at 1 and are contiguous.
    pub index: u64,
    /// The term of the leader that appended it.
    pub term: u64,
    /// Its content.
    pub payload: Payload,
}

const EMPTY: u8 = 0;
const COMMAND: u8 = 1;
const MEMBERS: u8 = 2;

impl Payload {
    /// Encodes the payload.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (request_id, command, blobs) = match self {
            Self::Empty => return vec![EMPTY],
            Self::Members(change) => return [&[MEMBERS], &change[..]].concat(),
            Self::Command {
                request_id,
                command,
                blobs,
            } => (request_id, command, blobs),
        };
        let size = blobs
            .iter()
            .map(|blob| 36 + blob.bytes.len())
            .sum::<usize>();
        let mut bytes = Vec::with_capacity(25 + command.len() + size);
        bytes.push(COMMAND);
        bytes.extend_from_slice(request_id);
        put_sized(&mut bytes, command);
        bytes.extend_from_slice(&length(blobs.len()).to_le_bytes());
        for blob in blobs {
            bytes.extend_from_slice(&blob.id.0);
            put_sized(&mut bytes, &blob.bytes);
        }
        bytes
    }

    /// Decodes the output of [`encode`](Self::encode); `None` for anything else.
    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        // Raft's no-op entries have no data.
        if bytes.is_empty() {
            return Some(Self::Empty);
        }
        let payload = match take::<1>(&mut bytes)?[0] {
            EMPTY => Self::Empty,
            MEMBERS => return Some(Self::Members(bytes)),
            COMMAND => {
                let request_id = take(&mut bytes)?;
                let command = take_sized(&mut bytes)?;
                let count = u32::from_le_bytes(take(&mut bytes)?);
                let blobs = (0..count).map(|_| {
                    let id = BlobId(take(&mut bytes)?);
                    let bytes = take_sized(&mut bytes)?;
                    Some(Blob { id, bytes })
                });
                Self::Command {
                    request_id,
                    command,
                    blobs: blobs.collect::<Option<_>>()?,
                }
            }
            _ => return None,
        };
        bytes.is_empty().then_some(payload)
    }
}

/// Converts a length to `u32`. `Options::command_bytes` keeps commands far below the limit.
fn length(length: usize) -> u32 {
    u32::try_from(length).expect("entry fields are smaller than 4 GiB")
}

pub(crate) fn put_sized(into: &mut Vec<u8>, bytes: &[u8]) {
    into.extend_from_slice(&length(bytes.len()).to_le_bytes());
    into.extend_from_slice(bytes);
}

pub(crate) fn take<const N: usize>(bytes: &mut Bytes) -> Option<[u8; N]> {
    (bytes.len() >= N).then(|| {
        let mut array = [0; N];
        array.copy_from_slice(&bytes.split_to(N));
        array
    })
}

pub(crate) fn take_sized(bytes: &mut Bytes) -> Option<Bytes> {
    let size = u32::from_le_bytes(take(bytes)?) as usize;
    (bytes.len() >= size).then(|| bytes.split_to(size))
}

/// Raft's persistent state, apart from the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    /// The current term.
    pub term: u64,
    /// The Raft node ID that this member voted for in the current term.
    pub vote: u64,
    /// The highest index known to be committed. The cluster's commit index may be higher.
    pub commit: u64,
}

/// The state machine's state at one index. It replaces all entries up to that index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The last included index.
    pub index: u64,
    /// The term of the entry at that index.
    pub term: u64,
    /// The members at that index.
    pub members: Members,
    /// The machine's encoded state.
    pub data: Bytes,
}

/// A chunk of a snapshot. Large snapshots span several writes, so that commands need not wait for all of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// The index that the snapshot was taken at.
    pub index: u64,
    /// The term of the entry at that index.
    pub term: u64,
    /// The membership at that index.
    pub members: Members,
    /// The byte offset of this chunk in the snapshot.
    pub offset: u64,
    /// The chunk's data.
    pub data: Bytes,
    /// Whether this chunk completes the snapshot, which then replaces the previous one and the entries up to
    /// [`index`](Self::index).
    pub last: bool,
}

/// A change to the blobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlobChange {
    /// Store this blob.
    Put(Blob),
    /// Delete this blob.
    Delete(BlobId),
}

/// Blobs of an incoming snapshot. They are staged until the snapshot is installed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Received {
    /// Whether this is the snapshot's first batch, which discards any blobs staged earlier.
    pub first: bool,
    /// The blobs.
    pub blobs: Vec<Blob>,
}

/// A member's stored state, except for blobs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stored {
    /// The owner of the disk, if recorded.
    pub identity: Option<Identity>,
    /// Whether the member has yet to join a cluster. If false, a log without a snapshot began as a single-member
    /// cluster.
    pub joining: bool,
    /// The hard state.
    pub hard: HardState,
    /// The newest complete snapshot.
    pub snapshot: Option<Snapshot>,
    /// The log after the snapshot.
    pub entries: Vec<Entry>,
}

/// An atomic write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Write {
    /// The number by which [`Input::Persisted`](crate::Input::Persisted) refers to it.
    pub sequence: u64,
    /// The new hard state, if it changed.
    pub hard: Option<HardState>,
    /// A snapshot from another member. Together with the [received](Self::received) blobs, it replaces the stored log,
    /// snapshot and blobs, and marks the member as joined. The driver discards its unwritten blob changes.
    pub install: Option<Snapshot>,
    /// New entries. They replace all stored entries from the first new index on.
    pub entries: Vec<Entry>,
    /// The next chunk of a local snapshot. A first chunk discards any incomplete snapshot.
    pub piece: Option<Piece>,
    /// More blobs for the next snapshot to [install](Self::install).
    pub received: Option<Received>,
    /// Blob changes, in order. The core leaves this empty; the driver fills it from applied commands.
    pub blobs: Vec<BlobChange>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_round_trip_and_malformed_ones_are_rejected() {
        let blob = |byte: u8, size| Blob {
            id: BlobId([byte; 32]),
            bytes: Bytes::from(vec![byte; size]),
        };
        let command = |command: &'static str, blobs| Payload::Command {
            request_id: [7; 16],
            command: Bytes::from(command),
            blobs,
        };
        for payload in [
            Payload::Empty,
            Payload::Members(Bytes::from_static(b"v1")),
            command("", Vec::new()),
            command("run", vec![blob(1, 0), blob(2, 70_000)]),
        ] {
            let bytes = Bytes::from(payload.encode());
            assert_eq!(Payload::decode(bytes.clone()), Some(payload.clone()));
            if matches!(payload, Payload::Members(_)) {
                continue;
            }
            for shorter in 1..bytes.len().min(100) {
                assert_eq!(Payload::decode(bytes.slice(..shorter)), None);
            }
            let longer = [&bytes[..], &[0]].concat();
            assert_eq!(Payload::decode(longer.into()), None);
        }
        assert_eq!(Payload::decode(Bytes::new()), Some(Payload::Empty));
        assert_eq!(Payload::decode(Bytes::from_static(&[9])), None);
    }
}
