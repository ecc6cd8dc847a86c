//! The messages between members, and their wire format.
//!
//! A frame is a four-byte length followed by a message. The reader rejects frames above its limit and allocates only as
//! data arrives. The owner of the stream is responsible for encryption and authentication.
//!
//! **Invariant**: malformed input is rejected or dropped, and never causes a panic.

use std::io;

use bytes::{BufMut as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::log::{ClusterId, MemberId, put_sized, take, take_sized};
use crate::machine::{Blob, BlobId};

/// The frame size limit for the default [`Options`](crate::Options). A frame holds at most one command of the maximum
/// size plus 1 MiB of others.
pub const FRAME_BYTES: usize = 10 << 20;

/// A message between members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The cluster that the sender belongs to.
    pub cluster: ClusterId,
    /// The sender.
    pub from: MemberId,
    /// The receiver.
    pub to: MemberId,
    /// The body, which is opaque to the transport.
    pub body: Bytes,
}

const HEADER_BYTES: usize = 48;

impl Message {
    /// Writes the message as one frame. The caller flushes the stream.
    pub async fn write(&self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let length = HEADER_BYTES + self.body.len();
        let length = u32::try_from(length).map_err(|_| io::ErrorKind::InvalidInput)?;
        let mut header = [0; 4 + HEADER_BYTES];
        let mut rest = &mut header[..];
        rest.put_u32(length);
        for id in [self.cluster.0, self.from.0, self.to.0] {
            rest.put_slice(&id);
        }
        stream.write_all(&header).await?;
        stream.write_all(&self.body).await
    }

    /// Reads one frame of at most `limit` bytes; `None` if the stream has ended.
    pub async fn read(
        stream: &mut (impl AsyncRead + Unpin),
        limit: usize,
    ) -> io::Result<Option<Self>> {
        let mut length = [0; 4];
        if stream.read(&mut length[..1]).await? == 0 {
            return Ok(None);
        }
        stream.read_exact(&mut length[1..]).await?;
        let length = u32::from_be_bytes(length) as usize;
        if !(HEADER_BYTES..=limit).contains(&length) {
            let text = format!("invalid frame length {length}: the limit is {limit} bytes");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        // The length is untrusted, so allocate as the bytes arrive.
        let mut bytes = BytesMut::with_capacity(length.min(8 << 10));
        let mut rest = stream.take(length as u64);
        while bytes.len() < length {
            if rest.read_buf(&mut bytes).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let mut bytes = bytes.freeze();
        let mut id = || take(&mut bytes).ok_or(io::ErrorKind::InvalidData);
        Ok(Some(Self {
            cluster: ClusterId(id()?),
            from: MemberId(id()?),
            to: MemberId(id()?),
            body: bytes,
        }))
    }

    /// Returns true if the sender only asks whether it was removed. Such a message changes nothing at the receiver.
    pub fn is_removal_check(&self) -> bool {
        self.body == Body::RemovalCheck.encode()
    }
}

/// The content of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Body {
    /// A Raft message.
    Raft(Bytes),
    /// A request for a chunk of the snapshot at this index.
    ChunkRequest(u64, Place),
    /// A chunk of the snapshot at this index.
    Chunk(u64, Place, Content),
    /// The receiver was removed from the cluster.
    Removed,
    /// Sent when the leader is silent. The receiver replies with [`Body::Removed`] if the sender was removed.
    RemovalCheck,
}

/// A position in a snapshot transfer: first the state machine's data, then the blobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// This byte offset in the state machine's data.
    Data(u64),
    /// The blobs after this one, ordered by ID.
    Blobs(Option<BlobId>),
}

/// A chunk of a snapshot. An empty chunk marks the end of the data or of the blobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// Bytes of the machine's data.
    Data(Bytes),
    /// Blobs.
    Blobs(Vec<Blob>),
    /// The snapshot was replaced by a newer one.
    Gone,
}

const RAFT: u8 = 0;
const CHUNK_REQUEST: u8 = 1;
const CHUNK: u8 = 2;
const REMOVED: u8 = 3;
const REMOVAL_CHECK: u8 = 4;

const DATA: u8 = 0;
const FIRST_BLOBS: u8 = 1;
const MORE_BLOBS: u8 = 2;
const GONE: u8 = 3;

impl Body {
    /// Encodes a Raft message, whose bytes `write` appends.
    pub(crate) fn raft(write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        let mut bytes = vec![RAFT];
        write(&mut bytes);
        bytes.into()
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        match self {
            Self::Raft(message) => return Self::raft(|bytes| bytes.extend_from_slice(message)),
            Self::ChunkRequest(index, place) => {
                bytes.push(CHUNK_REQUEST);
                bytes.extend_from_slice(&index.to_le_bytes());
                put_position(&mut bytes, *place);
            }
            Self::Chunk(index, place, content) => {
                bytes.push(CHUNK);
                bytes.extend_from_slice(&index.to_le_bytes());
                put_position(&mut bytes, *place);
                match content {
                    Content::Data(data) => {
                        bytes.push(DATA);
                        bytes.extend_from_slice(data);
                    }
                    Content::Blobs(blobs) => {
                        bytes.push(MORE_BLOBS);
                        for blob in blobs {
                            bytes.extend_from_slice(&blob.id.0);
                            put_sized(&mut bytes, &blob.bytes);
                        }
                    }
                    Content::Gone => bytes.push(GONE),
                }
            }
            Self::Removed => bytes.push(REMOVED),
            Self::RemovalCheck => bytes.push(REMOVAL_CHECK),
        }
        bytes.into()
    }

    /// Decodes the output of [`Self::encode`]; `None` for anything else.
    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        Some(match take::<1>(&mut bytes)?[0] {
            RAFT => Self::Raft(bytes),
            CHUNK_REQUEST => {
                let index = u64::from_le_bytes(take(&mut bytes)?);
                Self::ChunkRequest(index, take_position(&mut bytes)?)
            }
            CHUNK => {
                let index = u64::from_le_bytes(take(&mut bytes)?);
                let place = take_position(&mut bytes)?;
                let content = match take::<1>(&mut bytes)?[0] {
                    DATA => Content::Data(bytes),
                    MORE_BLOBS => {
                        let mut blobs = Vec::new();
                        while !bytes.is_empty() {
                            let id = BlobId(take(&mut bytes)?);
                            let bytes = take_sized(&mut bytes)?;
                            blobs.push(Blob { id, bytes });
                        }
                        Content::Blobs(blobs)
                    }
                    GONE => Content::Gone,
                    _ => return None,
                };
                Self::Chunk(index, place, content)
            }
            REMOVED => Self::Removed,
            REMOVAL_CHECK => Self::RemovalCheck,
            _ => return None,
        })
    }
}

fn put_position(bytes: &mut Vec<u8>, place: Place) {
    match place {
        Place::Data(offset) => {
            bytes.push(DATA);
            bytes.extend_from_slice(&offset.to_le_bytes());
        }
        Place::Blobs(None) => bytes.push(FIRST_BLOBS),
        Place::Blobs(Some(id)) => {
            bytes.push(MORE_BLOBS);
            bytes.extend_from_slice(&id.0);
        }
    }
}

fn take_position(bytes: &mut Bytes) -> Option<Place> {
    Some(match take::<1>(bytes)?[0] {
        DATA => Place::Data(u64::from_le_bytes(take(bytes)?)),
        FIRST_BLOBS => Place::Blobs(None),
        MORE_BLOBS => Place::Blobs(Some(BlobId(take(bytes)?))),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn message(body: &'static [u8]) -> Message {
        Message {
            cluster: ClusterId([1; 16]),
            from: MemberId([2; 16]),
            to: MemberId([3; 16]),
            body: Bytes::from_static(body),
        }
    }

    #[tokio::test]
    async fn frames_round_trip_on_a_stream() {
        let mut stream = Vec::new();
        let messages = [message(b"one"), message(b""), message(b"three")];
        for message in &messages {
            message.write(&mut stream).await.expect("written");
        }
        let mut rest = &stream[..];
        for message in messages {
            let read = Message::read(&mut rest, 100).await.expect("read");
            assert_eq!(read, Some(message));
        }
        assert_eq!(Message::read(&mut rest, 100).await.expect("ended"), None);
        for cut in [1, 4, 20, 54] {
            let error = Message::read(&mut &stream[..cut], 100).await;
            let kind = error.expect_err("cut off").kind();
            assert_eq!(kind, io::ErrorKind::UnexpectedEof, "after {cut} bytes");
        }
    }

    #[tokio::test]
    async fn invalid_frame_length_is_rejected() {
        for length in [0, 47, 101, u32::MAX] {
            let stream = length.to_be_bytes();
            let error = Message::read(&mut &stream[..], 100).await;
            let kind = error.expect_err("refused").kind();
            assert_eq!(kind, io::ErrorKind::InvalidData, "{length}");
        }
    }

    #[test]
    fn bodies_round_trip() {
        let blob = Blob {
            id: BlobId([7; 32]),
            bytes: Bytes::from_static(b"blob"),
        };
        let place = Place::Blobs(Some(blob.id));
        for body in [
            Body::Raft(Bytes::from_static(b"raft")),
            Body::ChunkRequest(5, Place::Data(9)),
            Body::ChunkRequest(5, Place::Blobs(None)),
            Body::Chunk(5, Place::Data(9), Content::Data(Bytes::from_static(b"x"))),
            Body::Chunk(5, place, Content::Blobs(vec![blob.clone(), blob])),
            Body::Chunk(5, place, Content::Gone),
            Body::Removed,
            Body::RemovalCheck,
        ] {
            assert_eq!(Body::decode(body.encode()), Some(body));
        }
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>) {
            if let Some(body) = Body::decode(bytes.into()) {
                prop_assert_eq!(Body::decode(body.encode()), Some(body));
            }
        }
    }
}
