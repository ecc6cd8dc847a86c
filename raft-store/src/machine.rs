//! The state machine that applies the log's commands.

use bytes::Bytes;

/// An error restoring a state machine from a snapshot.
pub type RestoreError = Box<dyn std::error::Error + Send + Sync>;

/// The ID of a blob, such as its hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Debug)]
#[debug("{}", hex::encode(_0))]
pub struct BlobId(pub [u8; 32]);

/// Data that is replicated with a command and stored on disk rather than in the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blob {
    /// The blob's ID.
    pub id: BlobId,
    /// The data.
    pub bytes: Bytes,
}

/// A deterministic state machine: the same commands in the same order give the same outcomes on every replica.
pub trait Machine: Send + 'static {
    /// An immutable copy of the state for readers. It must be cheap to create.
    type View: Send + Sync + 'static;

    /// Applies the command at `index` and returns the outcome. Indexes increase, but skip the store's internal entries.
    ///
    /// # Panics
    ///
    /// A machine that cannot continue without diverging from other replicas must panic. The store then stops and
    /// notifies every waiting caller.
    fn apply(&mut self, index: u64, command: &[u8]) -> Bytes;

    /// Returns the current state.
    fn view(&self) -> Self::View;

    /// Encodes a view for [`restore`](Self::restore). Called on a separate thread while the machine continues.
    fn snapshot(view: &Self::View) -> Bytes;

    /// Replaces the whole state with a snapshot.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError>;

    /// Returns the blobs released since the last call, including those of rejected commands. The store calls this after
    /// each command and deletes them.
    fn released(&mut self) -> Vec<BlobId> {
        Vec::new()
    }
}
