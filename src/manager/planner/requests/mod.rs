//! Validates clients' requests and decides their effect, with one module per kind of object.

pub mod containers;
pub mod images;
pub mod networks;
pub mod node_lists;
pub mod nodes;
pub mod services;
pub mod volumes;

use api_compat::protocol::error::ApiError;
use flotilla_state::Refusal;

use crate::scheduler::Unplaceable;

/// The reason why a request cannot be carried out.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request contradicts the state of the cluster.
    #[error("{0}")]
    Conflict(String),
    /// The state would refuse the command.
    #[error(transparent)]
    Refused(Refusal),
    /// No node can take the container.
    #[error(transparent)]
    Unplaceable(#[from] Unplaceable),
    /// Any other reason, with the status for the client.
    #[error("{}", .0.message)]
    Rejected(ApiError),
}
