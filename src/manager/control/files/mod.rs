//! Files from clients: stores uploads, puts them on nodes, and removes unused ones. See `docs/development/architecture/files.md`.

mod archive;
mod collection;
mod data;
mod edit_requests;
mod edits;
mod helper;
mod node_copies;
mod on_node;
mod recent;
mod replication;
mod secrets;
mod shared_container;
mod staging;
mod stale_copies;
mod store;
mod stream;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use api_compat::containers::create::Body;
use flotilla_model::files::{Challenge, FileMount, Hasher, Need};
use flotilla_model::{Digest, NodeId, Placement, TeamName};
use flotilla_planner::files::stored::Item;
use flotilla_runtime::{KeyGuard, KeyedLock};
use parking_lot::Mutex;

use self::recent::Recent;
use crate::containers::spec_store::read_create_spec;
use crate::{Core, Error, InProgress};

/// Stores the files that containers bind from clients' machines.
#[derive(Debug)]
pub struct Files {
    core: Arc<Core>,
    /// An upload is locked before any volume.
    locks: KeyedLock<Item>,
    /// When each unused item is due for removal.
    expiry: Mutex<BTreeMap<Item, Instant>>,
    /// The labels of the helpers that this manager is using.
    helpers: InProgress<String>,
    /// Marked while an upload arrives. Its create may need earlier uploads that no container uses yet.
    receiving: InProgress<()>,
    /// Held while a node lists or copies files for this manager.
    node_programs: KeyedLock<NodeId>,
    /// Whether containers had written to each volume when it was last checked.
    checked: Recent<bool>,
}

/// The files' part of a term.
#[derive(Debug, Default)]
pub(crate) struct FileState {
    /// The upload in each writable volume that a create has just found complete. Only the leader changes that.
    complete: Recent<Option<Digest>>,
}

impl Files {
    pub(crate) fn new(core: &Arc<Core>) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            locks: KeyedLock::default(),
            expiry: Mutex::default(),
            helpers: InProgress::default(),
            receiving: InProgress::default(),
            node_programs: KeyedLock::default(),
            checked: Recent::default(),
        })
    }

    /// Does the leader's background work. Never returns.
    pub(crate) async fn maintain(self: Arc<Self>) {
        self.expiry.lock().clear();
        let background = &self.core.background;
        futures_util::future::join3(
            background.repeat(secrets::SecretRestoration::new(&self)),
            background.repeat(collection::Collection::new(&self)),
            background.repeat(replication::Replication(&self)),
        )
        .await;
    }

    /// Returns the error that asks a client for more information.
    pub fn challenge(&self, team: Option<&TeamName>, need: Need) -> Error {
        let limits = self.core.cluster().policy().upload_limits;
        Error::NeedsClientFiles(Box::new(Challenge {
            salt: self.salt(team),
            limits,
            need,
        }))
    }

    /// Postpones the removal of something that is about to be used.
    pub(crate) fn touch(&self, item: &Item) {
        self.expiry.lock().remove(item);
    }

    async fn lock(&self, item: Item) -> KeyGuard<Item> {
        self.touch(&item);
        self.locks.lock(item).await
    }

    /// Locks volumes of a node. They must be sorted, so that two callers cannot wait for each other.
    async fn lock_volumes(&self, node: NodeId, volumes: &[&str]) -> Vec<KeyGuard<Item>> {
        let mut locks = Vec::new();
        for volume in volumes {
            locks.push(self.lock(Item::Copy(node, (*volume).to_owned())).await);
        }
        locks
    }

    /// Derives a value from the cluster key. The fixed nonce is safe because the message is fixed too. Each team has its
    /// own value, so no upload has two owners.
    fn salt(&self, team: Option<&TeamName>) -> Digest {
        // The IDs of uploads must survive a key rotation.
        let first = self.core.seal.of_generation(0);
        let seal = first.as_ref().unwrap_or(&self.core.seal);
        let salt = Hasher::of(seal.seal(b"upload salt", [0; _], b""));
        team.map_or(salt, |team| Hasher::of(format!("{salt} {team}")))
    }

    async fn mounts_of(&self, placement: &Placement) -> Result<Vec<FileMount>, Error> {
        let mut spec = read_create_spec(&self.core, placement).await;
        // A refresh may have replaced the blob.
        if spec.is_err()
            && let Some(current) = self.core.cluster().placement(placement.request)
        {
            spec = read_create_spec(&self.core, current).await;
        }
        let Some(spec) = spec? else {
            return Ok(Vec::new());
        };
        let wanted = Body::parse(&spec.body).and_then(|body| body.read());
        Ok(FileMount::all(&wanted.map_err(Error::Rejected)?))
    }
}
