//! Implements the replicated log's state machine for the cluster.

use bytes::Bytes;
use raft_store::{BlobId, Machine, RestoreError};

use crate::at_rest::{ENTRY, SNAPSHOT};
use crate::envelope::Envelope;
use crate::refusal::{Change, Refusal};
use crate::{Cluster, snapshot};

/// The result of a command.
pub type Outcome = Result<Change, Refusal>;

impl Machine for Cluster {
    type View = Self;

    /// # Panics
    ///
    /// Panics if this binary cannot decode the command, because skipping it would make the replicas diverge.
    fn apply(&mut self, index: u64, command: &[u8]) -> Bytes {
        let command = self.decrypt(ENTRY, command);
        let command =
            command.unwrap_or_else(|error| panic!("entry {index} cannot be applied: {error}"));
        let outcome = match Envelope::decode(&command) {
            Ok(envelope) => Self::apply(self, envelope),
            Err(error) => {
                let source = std::error::Error::source(&error);
                let source = source.map_or_else(String::new, |source| format!(": {source}"));
                panic!("entry {index} cannot be applied: {error}{source}")
            }
        };
        Bytes::from(serde_json::to_vec(&outcome).expect("an outcome is plain data"))
    }

    fn view(&self) -> Self {
        self.clone()
    }

    fn snapshot(view: &Self) -> Bytes {
        view.encrypt(SNAPSHOT, snapshot::to_snapshot(view))
    }

    fn released(&mut self) -> Vec<BlobId> {
        let released = std::mem::take(&mut self.released);
        released.iter().map(|id| BlobId(*id.as_bytes())).collect()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        let restored = Self::from_snapshot(&self.decrypt(SNAPSHOT, snapshot)?)?;
        *self = Self {
            key: self.key.clone(),
            ..restored
        };
        Ok(())
    }
}

/// Decodes the result of a proposal.
pub fn read_outcome(bytes: &[u8]) -> Result<Outcome, serde_json::Error> {
    serde_json::from_slice(bytes)
}
