//! The join protocol's messages: one request and one response per connection, each as JSON with a four-byte length
//! prefix.
//!
//! **Invariant**: message sizes are bounded, and messages are never logged.

use std::io;

use flotilla_model::admin_api::Build;
use flotilla_model::encryption::KEY_BYTES;
use flotilla_model::keyring::Keyring;
use flotilla_model::{ClusterId, ManagerId, NodeName};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::token::PART_BYTES;

/// Size limit of a request, which is read before authentication.
pub(super) const MAX_REQUEST_BYTES: usize = 4 << 10;
/// Size limit of a response.
pub(super) const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// A request from a joining manager.
#[derive(Serialize, Deserialize)]
pub(super) struct JoinRequest {
    /// The secret of its token.
    pub(super) secret: [u8; PART_BYTES],
    /// Its advertised `HOST:PORT`.
    pub(super) address: String,
    /// The highest feature level that it supports.
    pub(super) level: u32,
    /// The program that it runs.
    pub(super) build: Option<Build>,
    /// The member to add, or `None` to fetch the cluster's credentials.
    pub(super) add: Option<ManagerId>,
}

/// The response to a [`JoinRequest`].
#[derive(Serialize, Deserialize)]
pub(super) enum JoinResponse {
    /// The cluster's credentials and engines.
    Cluster {
        /// The cluster's ID.
        cluster: ClusterId,
        /// Its current key. Version 0.4.0 requires this field.
        key: [u8; KEY_BYTES],
        /// All its keys. A cluster without them is too old to join.
        keyring: Option<Keyring>,
        /// The names and endpoints of its nodes.
        engines: Vec<(NodeName, String)>,
    },
    /// The manager is a member now.
    Added,
    /// A redirect to the leader's address.
    Leader(String),
    /// A temporary failure, with the reason.
    Later(String),
    /// A permanent rejection, with the reason.
    Refused(String),
}

/// Writes a message.
pub(super) async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    value: &impl Serialize,
) -> io::Result<()> {
    let bytes = serde_json::to_vec(value)?;
    let length = u32::try_from(bytes.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    stream.write_u32(length).await?;
    stream.write_all(&bytes).await?;
    stream.flush().await
}

/// Reads a message of at most `limit` bytes.
pub(super) async fn read<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    limit: usize,
) -> io::Result<T> {
    let length = stream.read_u32().await? as usize;
    if length > limit {
        let text = format!("message of {length} bytes exceeds the limit of {limit}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    // The error of the parser may quote a secret.
    serde_json::from_slice(&bytes)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "invalid join message"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn join_request_round_trips() {
        let mut bytes = Vec::new();
        let request = JoinRequest {
            secret: [7; PART_BYTES],
            address: "m1:2376".to_owned(),
            level: 1,
            build: None,
            add: Some(ManagerId::from_bytes([1; 16])),
        };
        write(&mut bytes, &request).await.expect("written");
        let read: JoinRequest = read(&mut &bytes[..], MAX_REQUEST_BYTES)
            .await
            .expect("read");
        assert_eq!(
            (read.secret, read.address),
            (request.secret, request.address)
        );
        assert_eq!(read.add, request.add);
    }

    #[tokio::test]
    async fn invalid_frames_are_rejected() {
        for (bytes, expected) in [
            (&[0xff, 0xff, 0xff, 0xff][..], io::ErrorKind::InvalidData),
            (&[0, 0, 0, 9, b'{'][..], io::ErrorKind::UnexpectedEof),
            (&[0, 0, 0, 1, b'{'][..], io::ErrorKind::InvalidData),
        ] {
            let error = read::<JoinRequest>(&mut &bytes[..], MAX_REQUEST_BYTES)
                .await
                .err();
            assert_eq!(error.map(|error| error.kind()), Some(expected));
        }
    }
}
