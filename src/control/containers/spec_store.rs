//! Writes recipes beside the log, encrypted, and reads them back.
//!
//! **Invariant**: a recipe is in memory only while it is written or read.

use bytes::Bytes;
use flotilla_model::{BlobId, RequestId};
use flotilla_planner::scheduler::CreateOrder;
use flotilla_planner::view::Image;
use flotilla_runtime::clock;
use raft_store::Blob;

use super::Containers;
use crate::containers::create_spec::{Error, Recipe};
use crate::leader::log::COMMIT_TIMEOUT;

impl Containers {
    /// The encrypted recipe of a new container. `None` if it is too large.
    pub(super) fn sealed_recipe(
        &self,
        order: &CreateOrder<'_>,
        image: Option<&Image>,
        request: RequestId,
    ) -> Option<Blob> {
        self.seal_recipe(&Recipe::of(order, image), request)
    }

    /// Encrypts a recipe for a request.
    pub(crate) fn seal_recipe(&self, recipe: &Recipe, request: RequestId) -> Option<Blob> {
        let Some(plain) = recipe.encode() else {
            tracing::warn!(%request, bytes = recipe.body.len(), "a create is too large to be remembered: its container does not move");
            return None;
        };
        let nonce = clock::random_bytes();
        Some(Blob {
            id: raft_store::BlobId(clock::random_bytes()),
            bytes: Bytes::from(self.core.seal.seal(request.as_bytes(), nonce, &plain)),
        })
    }

    /// The recipe of a placement, or `None` if it has none.
    pub async fn recipe(&self, request: RequestId) -> Result<Option<Recipe>, Error> {
        let recipe = self
            .core
            .cluster()
            .placement(request)
            .and_then(|p| p.recipe);
        let Some(id) = recipe else {
            return Ok(None);
        };
        let deadline = clock::deadline(COMMIT_TIMEOUT);
        let id = raft_store::BlobId(*BlobId::as_bytes(&id));
        let Some(sealed) = self.core.store.blob(id, deadline).await? else {
            let why = "it is not on the disk of the log".to_owned();
            return Err(Error::InvalidResponse { request, why });
        };
        let plain = self.core.seal.open(request.as_bytes(), &sealed);
        let plain = plain.map_err(|why| Error::Sealed { request, why })?;
        Recipe::decode(&plain)
            .map(Some)
            .map_err(|why| Error::InvalidResponse { request, why })
    }
}
