//! Writes a backup from a manager that runs, while the cluster goes on.
//!
//! **Invariant**: every recipe that the state in the backup names is in it, unless the manager has lost it itself.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use flotilla_model::encryption::KEY_BYTES;
use flotilla_model::{BlobId, ClusterId};
use flotilla_runtime::clock;
use flotilla_state::Cluster;
use raft_store::{Blob, Machine as _, Store};

use super::{Part, Writer};

/// Size of a piece of the state.
const PIECE_BYTES: usize = 1 << 20;
/// Time limit for reading a recipe.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// A backup that is being made.
pub struct Source {
    store: Store<Cluster>,
    /// `None` once everything was given out.
    writer: Option<Writer>,
    /// What is ready to be given out.
    first: Option<Bytes>,
    /// Recipes that were read, or that are gone.
    done: BTreeSet<BlobId>,
    /// Recipes that are still to be read.
    due: Vec<BlobId>,
    /// The rest of the state, once it was taken.
    state: Option<Bytes>,
}

impl Source {
    /// Begins a backup.
    pub fn new(store: Store<Cluster>, cluster: ClusterId, key: [u8; KEY_BYTES]) -> Self {
        let (mut writer, head) = Writer::new(cluster, clock::now());
        let key = writer.part(&Part::Key(key));
        Self {
            store,
            writer: Some(writer),
            first: Some([head, key].concat().into()),
            done: BTreeSet::new(),
            due: Vec::new(),
            state: None,
        }
    }

    /// The next bytes; `None` at the end.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        if self.state.is_none()
            && let Some(recipe) = self.next_recipe().await?
        {
            let part = Part::Recipe(recipe);
            return Ok(self.writer.as_mut().map(|writer| writer.part(&part)));
        }
        match &mut self.state {
            Some(state) if !state.is_empty() => {
                let piece = state.split_to(state.len().min(PIECE_BYTES));
                let part = Part::State(piece);
                Ok(self.writer.as_mut().map(|writer| writer.part(&part)))
            }
            _ => Ok(self.writer.take().map(Writer::end)),
        }
    }

    /// Reads the next recipe. If there is none that the cluster needs now, takes the state.
    async fn next_recipe(&mut self) -> io::Result<Option<Blob>> {
        loop {
            while let Some(id) = self.due.pop() {
                self.done.insert(id);
                let id = raft_store::BlobId(*id.as_bytes());
                let read = self.store.blob(id, clock::deadline(READ_TIMEOUT)).await;
                // The container of a recipe that is gone was removed meanwhile.
                if let Some(bytes) = read.map_err(io::Error::other)? {
                    return Ok(Some(Blob { id, bytes }));
                }
            }
            let view = self.store.view();
            let needed = view.blobs().filter(|id| !self.done.contains(id));
            self.due = needed.collect();
            if self.due.is_empty() {
                let encoding = tokio::task::spawn_blocking(move || Cluster::snapshot(&view));
                self.state = Some(encoding.await.map_err(io::Error::other)?);
                return Ok(None);
            }
        }
    }
}
