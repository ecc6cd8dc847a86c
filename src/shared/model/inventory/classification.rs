//! Whether an observed container is still part of the cluster.

/// The cluster's view of a container that carries its labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Classification {
    /// Nothing in the cluster state contradicts the container's labels.
    AsLabelled,
    /// The container was removed while its node was down, and is hidden until the engine removes it.
    Removed,
    /// The container was replaced or removed while its node was down.
    Superseded,
    /// The container is superseded, and kept for a while after it was rescheduled. Its ID refers to its replacement.
    Kept,
}
