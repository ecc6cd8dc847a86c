//! Keeps the files that Compose copies into a new container: configs with `content:`, and secrets with `environment:`. A container
//! that is rescheduled or rolled back gets them again.

use std::time::Duration;

use api_compat::protocol::route::Operation;
use flotilla_engine::{EngineCall, Host};
use flotilla_model::inventory::Container;
use flotilla_model::{BlobId, ContainerId};
use flotilla_state::Command;
use http::{HeaderValue, Method};

use super::Containers;
use super::create_spec::{CopiedFiles, CreateSpec};
use super::spec_store::read_create_spec;
use crate::Error;
use crate::leader::log::Proposal;

const COPY_TIMEOUT: Duration = Duration::from_secs(60);

impl Containers {
    /// Adds archives that an engine has extracted to their container's create spec.
    pub async fn keep_copies(
        &self,
        container: &Container,
        copies: &[CopiedFiles],
    ) -> Result<(), Error> {
        let Some(request) = container.request.filter(|_| !copies.is_empty()) else {
            return Ok(());
        };
        let cluster = self.core.cluster();
        let Some(placement) = cluster.placement(request) else {
            return Ok(());
        };
        let Some((mut spec, from)) = read_create_spec(&self.core, placement)
            .await?
            .zip(placement.create_spec_id)
        else {
            return Ok(());
        };
        spec.copies.retain(|earlier| !copies.contains(earlier));
        spec.copies.extend_from_slice(copies);
        let Some(blob) = self.encrypt_spec(&spec, request) else {
            return Ok(());
        };
        let command = Command::ReplaceCreateSpec {
            request,
            from,
            to: BlobId::from_bytes(blob.id.0),
        };
        let proposal = Proposal {
            blobs: vec![blob],
            ..Proposal::new(request, self.core.as_caller(), command)
        };
        self.core.term().log.commit(proposal).await.map(drop)
    }

    /// Extracts the archives of a create spec into a container that was created from it.
    pub async fn repeat_copies(
        &self,
        host: &Host,
        container: ContainerId,
        spec: &CreateSpec,
    ) -> Result<(), Error> {
        for copy in &spec.copies {
            let target = format!(
                "{}?{}",
                Operation::ContainerExtract.target(&[&container.to_string()]),
                copy.query
            );
            let call = EngineCall {
                method: Method::PUT,
                ..EngineCall::post(target, Some(copy.bytes()?.into()))
            };
            let call = call.with_content_type(Some(HeaderValue::from_static("application/x-tar")));
            host.within(COPY_TIMEOUT, host.call(call))
                .await?
                .error_for_status(&host.info.name)?;
        }
        Ok(())
    }
}

impl CopiedFiles {
    /// Describes a request that has extracted an archive.
    pub fn new(query: String, archive: &[u8]) -> Self {
        Self {
            query,
            archive: hex::encode(archive),
        }
    }

    fn bytes(&self) -> Result<Vec<u8>, Error> {
        hex::decode(&self.archive)
            .map_err(|error| Error::Conflict(format!("a stored archive cannot be read: {error}")))
    }
}
