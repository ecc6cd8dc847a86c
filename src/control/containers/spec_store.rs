//! Stores create specs as encrypted blobs, and loads them.
//!
//! **Invariant**: a create spec is in memory only while it is written or read.

use bytes::Bytes;
use flotilla_model::{BlobId, RequestId};
use flotilla_planner::scheduler::CreateInput;
use flotilla_planner::view::Image;
use flotilla_runtime::clock;
use raft_store::Blob;

use super::Containers;
use crate::containers::create_spec::{CreateSpec, Error};
use crate::leader::log::COMMIT_TIMEOUT;

impl Containers {
    /// Returns the encrypted create spec of a new container. `None` if it is too large.
    pub(super) fn encrypted_spec(
        &self,
        input: &CreateInput<'_>,
        image: Option<&Image>,
        request: RequestId,
    ) -> Option<Blob> {
        self.encrypt_spec(&CreateSpec::of(input, image), request)
    }

    /// Encrypts a create spec for a request.
    pub(crate) fn encrypt_spec(&self, spec: &CreateSpec, request: RequestId) -> Option<Blob> {
        let Some(plain) = spec.encode() else {
            tracing::warn!(%request, bytes = spec.body.len(), "create spec is too large to store; the container cannot be rescheduled");
            return None;
        };
        let nonce = clock::random_bytes();
        Some(Blob {
            id: raft_store::BlobId(clock::random_bytes()),
            bytes: Bytes::from(self.core.seal.seal(request.as_bytes(), nonce, &plain)),
        })
    }

    /// Returns the create spec of a placement, or `None` if it has none.
    pub async fn create_spec(&self, request: RequestId) -> Result<Option<CreateSpec>, Error> {
        let spec = self
            .core
            .cluster()
            .placement(request)
            .and_then(|p| p.create_spec_id);
        let Some(id) = spec else {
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
        CreateSpec::decode(&plain)
            .map(Some)
            .map_err(|why| Error::InvalidResponse { request, why })
    }
}
