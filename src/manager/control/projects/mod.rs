//! Compose projects and stacks as a whole. See `docs/development/architecture/revisions.md`.
//!
//! | module | purpose |
//! | --- | --- |
//! | `recording` | adds revisions |
//! | `retention` | keeps the logs of replaced containers, and removes what has expired |
//! | `requests` | plans and begins rollouts |
//! | `rollouts` | ends those of stacks, and runs pre-deploy commands |

mod recording;
mod requests;
mod retention;
mod rollouts;

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_model::revision::ProjectKey;
use flotilla_model::{BlobId, RequestId};
use flotilla_planner::rollouts::stack::Planner;
use flotilla_runtime::{KeyedLock, clock};
use flotilla_state::Command;
use flotilla_state::projects::HistoryStep;
use futures_util::future::{BoxFuture, join3};
use parking_lot::Mutex;
use raft_store::Blob;

use crate::containers::spec_store::new_blob_id;
use crate::leader::log::{COMMIT_TIMEOUT, Proposal};
use crate::leader::term::Term;
use crate::{Autoscaler, Containers, Core, Error, Services};

pub use requests::StackRequest;

/// Records the revisions of projects and stacks, and rolls stacks out.
#[derive(Debug)]
pub struct Projects {
    core: Arc<Core>,
    containers: Arc<Containers>,
    services: Arc<Services>,
    autoscaler: Arc<Autoscaler>,
    /// The projects that may have changed since their latest revision.
    unrecorded: Mutex<BTreeMap<ProjectKey, recording::Unrecorded>>,
    /// Held while a project is compared with that revision.
    locks: KeyedLock<ProjectKey>,
}

impl Projects {
    pub(crate) fn new(
        core: &Arc<Core>,
        containers: &Arc<Containers>,
        services: &Arc<Services>,
        autoscaler: &Arc<Autoscaler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            containers: Arc::clone(containers),
            services: Arc::clone(services),
            autoscaler: Arc::clone(autoscaler),
            unrecorded: Mutex::default(),
            locks: KeyedLock::default(),
        })
    }

    /// Does the leader's background work. Never returns.
    pub(crate) fn maintain<'a>(&'a self, term: &'a Term) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let background = &self.core.background;
            join3(
                background.repeat(recording::Recording::new(self)),
                background.repeat(retention::Expiry::new(&self.core)),
                background.repeat(rollouts::Rollouts {
                    projects: self,
                    term,
                }),
            )
            .await;
        })
    }

    fn with_planner<T>(&self, stack: &ProjectKey, plan: impl FnOnce(&Planner<'_>) -> T) -> T {
        plan(&Planner {
            stack,
            is_port_avoided: &|protocol, number| self.core.foreign_ports.contains(protocol, number),
            encrypt: &|service, auth| self.services.seal_auth(service, auth),
            decrypt: &|service| self.services.registry_auth(service),
        })
    }
}

impl Core {
    /// Commits a step together with the encrypted data that it refers to.
    async fn commit_history(
        &self,
        data: &[u8],
        step: impl FnOnce(BlobId) -> HistoryStep,
    ) -> Result<(), Error> {
        let id = new_blob_id();
        let blob = Blob {
            id,
            bytes: self.seal.seal(&id.0, clock::random_bytes(), data).into(),
        };
        let command = Command::StepHistory {
            step: step(BlobId::from_bytes(id.0)),
        };
        let proposal = Proposal::new(
            RequestId::from_bytes(clock::random_bytes()),
            self.as_caller(),
            command,
        );
        self.term()
            .log
            .commit(Proposal {
                blobs: vec![blob],
                ..proposal
            })
            .await
            .map(drop)
    }

    /// Reads and decrypts such data.
    pub async fn history_data(&self, id: BlobId) -> Result<Vec<u8>, Error> {
        let read = self.store.blob(
            raft_store::BlobId(*id.as_bytes()),
            clock::deadline(COMMIT_TIMEOUT),
        );
        let sealed = read
            .await
            .map_err(crate::CreateSpecError::from)?
            .ok_or_else(|| unreadable("it is no longer stored"))?;
        self.seal.open(id.as_bytes(), &sealed).map_err(unreadable)
    }
}

fn unreadable(why: impl std::fmt::Display) -> Error {
    Error::Conflict(format!("a part of the history cannot be read: {why}"))
}
