//! An out-of-memory kill that an engine has reported.

use jiff::Timestamp;

use crate::NodeId;

/// The kernel has killed a process of a container for lack of memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OomKill {
    /// The name of the container, or of its service.
    pub name: String,
    /// True if that is the name of a service.
    pub is_service: bool,
    /// The node.
    pub node: NodeId,
    /// The time, by the manager's clock.
    pub at: Timestamp,
}
