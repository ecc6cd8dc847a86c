//! The questions and answers of a machine that joins: one of each on a connection, as JSON after a length of four bytes.
//!
//! **Invariant**: no more bytes are read than the limit allows, and nothing here is ever logged.

use std::io;

use flotilla_model::encryption::KEY_BYTES;
use flotilla_model::{ClusterId, ManagerId, NodeName};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::contact::first_level;
use crate::token::PART_BYTES;

/// Size limit of a question, which anybody can send.
pub(super) const QUESTION_BYTES: usize = 4 << 10;
/// Size limit of an answer.
pub(super) const ANSWER_BYTES: usize = 1 << 20;

/// What a machine asks that wants to become a manager.
#[derive(Serialize, Deserialize)]
pub(super) struct Question {
    /// The secret of its token.
    pub(super) secret: [u8; PART_BYTES],
    /// The `HOST:PORT` where it listens for the others.
    pub(super) address: String,
    /// The newest feature level that it understands.
    #[serde(default = "first_level")]
    pub(super) level: u32,
    /// The manager that is to be added; `None` to learn first what a manager needs.
    pub(super) add: Option<ManagerId>,
}

/// A manager's answer.
#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    /// What a manager of the cluster needs.
    Cluster {
        /// The cluster's id.
        cluster: ClusterId,
        /// Its `seal-key`.
        key: [u8; KEY_BYTES],
        /// The names and endpoints of its nodes.
        engines: Vec<(NodeName, String)>,
    },
    /// The manager is a member now.
    Added,
    /// Another manager leads, at this address.
    Leader(String),
    /// Not now, for this reason.
    Later(String),
    /// Never, for this reason.
    Refused(String),
}

/// Writes a question or an answer.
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

/// Reads a question or an answer of at most `limit` bytes.
pub(super) async fn read<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    limit: usize,
) -> io::Result<T> {
    let length = stream.read_u32().await? as usize;
    if length > limit {
        let text = format!("{length} bytes are announced: at most {limit} are read");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    // The error of the parser may quote a secret.
    serde_json::from_slice(&bytes)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it cannot be understood"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_question_is_read_as_it_was_written() {
        let mut bytes = Vec::new();
        let question = Question {
            secret: [7; PART_BYTES],
            address: "m1:2376".to_owned(),
            level: 1,
            add: Some(ManagerId::from_bytes([1; 16])),
        };
        write(&mut bytes, &question).await.expect("written");
        let read: Question = read(&mut &bytes[..], QUESTION_BYTES).await.expect("read");
        assert_eq!(
            (read.secret, read.address),
            (question.secret, question.address)
        );
        assert_eq!(read.add, question.add);
    }

    #[tokio::test]
    async fn a_length_is_not_believed() {
        for (bytes, expected) in [
            (&[0xff, 0xff, 0xff, 0xff][..], io::ErrorKind::InvalidData),
            (&[0, 0, 0, 9, b'{'][..], io::ErrorKind::UnexpectedEof),
            (&[0, 0, 0, 1, b'{'][..], io::ErrorKind::InvalidData),
        ] {
            let error = read::<Question>(&mut &bytes[..], QUESTION_BYTES)
                .await
                .err();
            assert_eq!(error.map(|error| error.kind()), Some(expected));
        }
    }
}
