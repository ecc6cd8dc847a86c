//! Reasons why a request to one engine failed.

use std::io;

use flotilla_model::NodeName;
use http::StatusCode;

/// The reason why a request to one engine failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No connection could be opened, or it broke before the engine answered.
    #[error("node {node} is not reachable: {source}")]
    Unreachable {
        /// The node that was asked.
        node: NodeName,
        /// The transport's error.
        source: io::Error,
    },
    /// The node is known to be down and was not asked, or it went down during the request.
    #[error("node {node} is not reachable ({last_seen})")]
    Down {
        /// The node that would have been asked.
        node: NodeName,
        /// The time of its last answer, as in `last seen 41s ago`.
        last_seen: String,
    },
    /// The engine answered with an error. Its message reaches the user unchanged.
    #[error("{message}")]
    Refused {
        /// The node that answered.
        node: NodeName,
        /// The engine's status.
        status: StatusCode,
        /// The engine's `message`.
        message: String,
    },
    /// The engine's answer is not from the Docker API.
    #[error("node {node} gave an answer that cannot be read: {why}")]
    InvalidResponse {
        /// The node that answered.
        node: NodeName,
        /// The fault of the answer.
        why: String,
    },
    /// The engine cannot be part of a cluster.
    #[error("node {node} cannot join: {why}")]
    Incompatible {
        /// The node in question.
        node: NodeName,
        /// The thing to change.
        why: String,
    },
}

impl Error {
    /// Returns true if the same request may succeed later without anybody's help.
    pub const fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Down { .. } => true,
            Self::Refused { status, .. } => status.as_u16() >= 500,
            Self::InvalidResponse { .. } | Self::Incompatible { .. } => false,
        }
    }

    /// Returns true if the engine has no such object.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == StatusCode::NOT_FOUND)
    }

    /// Returns true if the engine's machine refused the connection: the engine is gone, not slow.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Unreachable { source, .. } if matches!(
            source.kind(),
            io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset | io::ErrorKind::NotFound
        ))
    }
}
