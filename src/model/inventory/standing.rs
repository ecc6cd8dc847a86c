//! Whether an observed container is still part of the cluster.

/// The cluster's view of a container that carries its labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The container is what its labels say, as far as the cluster knows.
    AsLabelled,
    /// The container was removed while its node was down, and its engine has not been told yet. The cluster does not
    /// show it.
    Removed,
    /// The container was replaced or removed while its node was down.
    Superseded,
    /// The container is superseded, and kept for a while after it was rescheduled. Its id refers to its replacement.
    Kept,
}
