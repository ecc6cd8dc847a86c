//! Streams a backup from a running manager.
//!
//! **Invariant**: the backup contains every create spec that its state references, unless the manager itself has lost
//! it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_backup::{Part, Writer};
use flotilla_model::encryption::Seal;
use flotilla_model::keyring::Keyring;
use flotilla_model::{BlobId, ClusterId, StateKey};
use flotilla_runtime::clock;
use flotilla_state::Cluster;
use futures_util::Stream;
use raft_store::{Blob, Machine as _, Store};

/// Size of a state chunk.
const PIECE_BYTES: usize = 1 << 20;
/// Timeout for reading a create spec.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// A backup in progress.
pub struct Source {
    store: Store<Cluster>,
    seal: Arc<Seal>,
    /// The keys that were written.
    keyring: Keyring,
    /// `None` once the backup is complete.
    writer: Option<Writer>,
    /// The header and key, until they are emitted.
    first: Option<Bytes>,
    /// Create specs that were written or no longer exist.
    done: BTreeSet<BlobId>,
    /// Create specs that remain to be written.
    pending: Vec<BlobId>,
    /// The remainder of the state snapshot, once captured.
    state: Option<Bytes>,
}

impl Source {
    /// Begins a backup. With `lock`, the keys in it are encrypted.
    pub fn new(
        store: Store<Cluster>,
        cluster: ClusterId,
        seal: Arc<Seal>,
        lock: Option<StateKey>,
    ) -> Self {
        let keyring = seal.keyring();
        let (mut writer, head) = Writer::new(cluster, clock::now(), &keyring, lock);
        let key = writer.part(&Part::Key(keyring.clone()));
        Self {
            store,
            seal,
            keyring,
            writer: Some(writer),
            first: Some([head, key].concat().into()),
            done: BTreeSet::new(),
            pending: Vec::new(),
            state: None,
        }
    }

    /// Returns the chunks. They end at the first error.
    pub fn into_stream(self) -> impl Stream<Item = io::Result<Bytes>> {
        let next =
            |mut source: Self| async move { Ok(source.next().await?.map(|it| (it, source))) };
        futures_util::stream::try_unfold(self, next)
    }

    /// Returns the next chunk, or `None` at the end.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        if self.state.is_none()
            && let Some(spec) = self.next_create_spec().await?
        {
            let part = Part::CreateSpec(spec);
            return Ok(self.writer.as_mut().map(|writer| writer.part(&part)));
        }
        if self.keyring != self.seal.keyring() {
            self.keyring = self.seal.keyring();
            let part = Part::Key(self.keyring.clone());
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

    /// Reads the next create spec. If none is left, captures the state.
    async fn next_create_spec(&mut self) -> io::Result<Option<Blob>> {
        loop {
            while let Some(id) = self.pending.pop() {
                self.done.insert(id);
                let id = raft_store::BlobId(*id.as_bytes());
                let read = self.store.blob(id, clock::deadline(READ_TIMEOUT)).await;
                // A missing create spec belongs to a container that was removed meanwhile.
                if let Some(bytes) = read.map_err(io::Error::other)? {
                    return Ok(Some(Blob { id, bytes }));
                }
            }
            let view = self.store.view();
            let needed = view.blobs().filter(|id| !self.done.contains(id));
            self.pending = needed.collect();
            if self.pending.is_empty() {
                let encoding = tokio::task::spawn_blocking(move || Cluster::snapshot(&view));
                self.state = Some(encoding.await.map_err(io::Error::other)?);
                return Ok(None);
            }
        }
    }
}
