//! The reasons why a volume move is aborted. Their text is stored in the state and shown to the user.

use std::time::Duration;

use api_compat::json::view::Malformed;
use flotilla_engine::Host;
use flotilla_model::NodeName;
use flotilla_transport::BoxError;

/// A failed step of a volume move.
#[derive(Debug, thiserror::Error)]
pub(super) enum MoveError {
    #[error("the move was aborted")]
    Aborted,
    #[error("one of the containers is being changed")]
    ContainerBusy,
    #[error("container {0} runs on with them")]
    StillRunning(String),
    #[error("a container that mounts them has run on {0} meanwhile")]
    RanMeanwhile(NodeName),
    #[error("the copy differs from its source: {arrived} files, directories and links of {sent}")]
    CopyDiffers { arrived: u64, sent: u64 },
    #[error("nothing was copied for {}s", .0.as_secs())]
    Stalled(Duration),
    #[error("volume {volume}: {source}")]
    Volume { volume: String, source: Box<Self> },
    #[error("{node}: {source}")]
    OnNode { node: NodeName, source: BoxError },
    #[error(transparent)]
    InvalidResponse(#[from] Malformed),
    #[error(transparent)]
    Engine(#[from] flotilla_engine::Error),
    #[error(transparent)]
    Manager(#[from] crate::Error),
}

impl MoveError {
    /// Adds the name of the node on which an error occurred.
    pub(super) fn on(host: &Host, source: impl Into<BoxError>) -> Self {
        Self::OnNode {
            node: host.info.name.clone(),
            source: source.into(),
        }
    }

    /// Converts the error of a request. An engine's own message gets the node's name, which the others have already.
    pub(super) fn of_request(host: &Host, error: flotilla_engine::Error) -> Self {
        match error {
            flotilla_engine::Error::Refused { .. } => Self::on(host, error),
            _ => Self::Engine(error),
        }
    }
}
