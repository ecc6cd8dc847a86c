//! Errors of engine requests.

use std::io;

use api_compat::protocol::error_text::ErrorText;
use api_compat::protocol::hidden::without_values;
use flotilla_model::NodeName;
use http::StatusCode;

/// A failed request to one engine.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection failed, or broke before the engine responded.
    #[error("node {node} is not reachable: {source}")]
    Unreachable {
        /// The engine's node.
        node: NodeName,
        /// The transport's error.
        source: io::Error,
    },
    /// The node was already down, or went down during the request.
    #[error("node {node} is not reachable ({last_seen})")]
    Down {
        /// The engine's node.
        node: NodeName,
        /// The age of its last response, as in `last seen 41s ago`.
        last_seen: String,
    },
    /// The engine returned an error. The requesting client gets `message` unchanged, but the displayed form is stored and
    /// logged.
    #[error("{}", without_values(message))]
    Refused {
        /// The engine's node.
        node: NodeName,
        /// The engine's status.
        status: StatusCode,
        /// The engine's `message`.
        message: String,
    },
    /// The response does not conform to the Docker API.
    #[error("node {node} sent an invalid response: {why}")]
    InvalidResponse {
        /// The engine's node.
        node: NodeName,
        /// The parse error.
        why: String,
    },
    /// The engine cannot be part of a cluster.
    #[error("node {node} cannot join: {why}")]
    Incompatible {
        /// The engine's node.
        node: NodeName,
        /// The reason, with advice.
        why: String,
    },
}

impl Error {
    /// Returns true if a retry may succeed.
    pub const fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Down { .. } => true,
            Self::Refused { status, .. } => status.as_u16() >= 500,
            Self::InvalidResponse { .. } | Self::Incompatible { .. } => false,
        }
    }

    /// Returns true if the engine has no such object.
    pub fn is_not_found(&self) -> bool {
        self.has_status(StatusCode::NOT_FOUND)
    }

    /// Returns true if the engine responded with this status.
    pub fn has_status(&self, expected: StatusCode) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == expected)
    }

    /// Returns true if the engine refused with this cause in its message.
    pub fn reports(&self, cause: ErrorText) -> bool {
        matches!(self, Self::Refused { message, .. } if cause.is_in(message))
    }

    /// Returns true if the engine's machine refused the connection: the engine is gone, not slow.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Unreachable { source, .. } if matches!(
            source.kind(),
            io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset | io::ErrorKind::NotFound
        ))
    }
}

/// Returns the error of a request for a container's log without the options of its log driver. An engine starts the
/// driver to read the log of a stopped container, and passes its error on without naming it.
pub fn log_error_without_values(status: StatusCode, message: String) -> String {
    match status {
        StatusCode::INTERNAL_SERVER_ERROR => {
            without_values(&format!("failed to create logger: {message}")).into_owned()
        }
        _ => message,
    }
}
