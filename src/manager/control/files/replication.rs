//! Keeps each large upload on two nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_model::Digest;
use flotilla_planner::files::stored::{self, COPIES, Item};
use flotilla_state::uploads::{self, UploadStep};

use super::Files;
use crate::Error;
use crate::background::Periodic;

/// The interval at which large uploads are checked for missing copies.
const INTERVAL: Duration = Duration::from_secs(30);

/// The background task that adds missing copies.
pub(super) struct Replication<'a>(pub(super) &'a Files);

impl Periodic for Replication<'_> {
    const NAME: &'static str = "upload-replication";
    type Error = Error;

    fn pause(&self) -> Duration {
        INTERVAL
    }

    async fn run(&mut self) -> Result<(), Error> {
        let files = self.0;
        let cluster = files.core.cluster();
        let mut outcome = Ok(());
        for upload in uploads::all(&cluster).filter(|upload| upload.is_large()) {
            let item = Item::Upload(upload.id);
            if !files.expiry.lock().contains_key(&item) {
                let _lock = files.locks.lock(item).await;
                outcome = files.add_copy(upload.id).await.and(outcome);
            }
        }
        outcome
    }
}

impl Files {
    /// Copies a large upload to another node, if too few have it. Fails if no node accepts the copy.
    pub(super) async fn add_copy(&self, id: Digest) -> Result<(), Error> {
        let upload = self.core.view(|view| stored::available(view, id));
        let Some(upload) = upload.filter(|upload| upload.is_large()) else {
            return Ok(());
        };
        let (holders, candidates) = self.core.view(|view| {
            (
                stored::holders(view, &upload),
                stored::storage_nodes(view, id, upload.team.as_ref(), None),
            )
        });
        let mut outcome = Ok(());
        for node in candidates {
            if holders.len() >= COPIES || holders.contains(&node) {
                continue;
            }
            let copying = async {
                self.ensure_stored_on(node, id).await?;
                let step = UploadStep::Store {
                    chunks: upload.chunks.len(),
                    nodes: &holders | &BTreeSet::from([node]),
                };
                self.commit(id, step, None).await
            };
            outcome = copying.await;
            match &outcome {
                Ok(()) => break,
                Err(error) => {
                    tracing::warn!(%id, %error, "failed to copy an upload to a second node")
                }
            }
        }
        outcome
    }
}
