//! The receipt for a write, which lets any manager wait until the change is visible locally.

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// The changes of one write.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Seen {
    /// The log index up to which the state must be applied.
    pub index: u64,
    /// The objects on nodes that must have been read again.
    pub touched: Vec<Touched>,
}

/// One object on a node, and the inventory reading that shows its change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Touched {
    /// The object's node.
    pub node: NodeId,
    /// The kind of object, in Docker's terms: `container`, `network`, `volume`, `image`.
    pub kind: String,
    /// The object's ID, or its name if it has no ID.
    pub object: String,
    /// The first reading of the node's inventory that shows the change.
    pub stamp: u64,
}
