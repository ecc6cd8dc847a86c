//! Stores create specs as encrypted blobs, and loads them.
//!
//! **Invariant**: a create spec is in memory only while it is written or read.

use bytes::Bytes;
use flotilla_model::{Placement, RequestId};
use flotilla_planner::scheduler::CreateInput;
use flotilla_planner::view::Image;
use flotilla_runtime::clock;
use raft_store::Blob;

use super::Containers;
use crate::Core;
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
            id: new_blob_id(),
            bytes: Bytes::from(self.core.seal.seal(request.as_bytes(), nonce, &plain)),
        })
    }

    /// Returns the create spec of a placement, or `None` if it has none.
    pub async fn create_spec(&self, request: RequestId) -> Result<Option<CreateSpec>, Error> {
        let placement = self.core.cluster().placement(request).cloned();
        match placement {
            Some(placement) => read_create_spec(&self.core, &placement).await,
            None => Ok(None),
        }
    }
}

/// Reads and decrypts a placement's create spec.
pub(crate) async fn read_create_spec(
    core: &Core,
    placement: &Placement,
) -> Result<Option<CreateSpec>, Error> {
    let Some(id) = placement.create_spec_id else {
        return Ok(None);
    };
    let request = placement.request;
    let deadline = clock::deadline(COMMIT_TIMEOUT);
    let Some(sealed) = core
        .store
        .blob(raft_store::BlobId(*id.as_bytes()), deadline)
        .await?
    else {
        return Err(Error::Missing { request });
    };
    let plain = core.seal.open(request.as_bytes(), &sealed);
    let plain = plain.map_err(|why| Error::Sealed { request, why })?;
    CreateSpec::decode(&plain)
        .map(Some)
        .map_err(|why| Error::Malformed { request, why })
}

/// Returns a random ID that begins with the time. The store sorts blobs by ID, so those of one write share its pages.
pub(crate) fn new_blob_id() -> raft_store::BlobId {
    let mut id: [u8; 32] = clock::random_bytes();
    id[..8].copy_from_slice(&clock::now().as_microsecond().to_be_bytes());
    raft_store::BlobId(id)
}
