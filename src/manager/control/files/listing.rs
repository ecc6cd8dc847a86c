//! Lists the content of a volume. A large tree is hashed on its node, and any other is downloaded.
//!
//! **Invariant**: if the node cannot list the files, they are downloaded, so a failure never counts as a result.

use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::{Host, Removal, StartOutcome};
use flotilla_model::files::{Manifest, Totals};
use flotilla_planner::files::listing;
use flotilla_protocol::listing::OUTPUT;
use http::StatusCode;
use http_body_util::BodyExt as _;

use super::Files;
use super::archive::Archive;
use super::helper::{Helper, JSON_MAX_BYTES, TIMEOUT};
use super::node_copies::mount_point;
use super::stream::{Reader, failed};
use crate::Error;
use crate::containers::engine_create::created;
use crate::helper_container::HelperContainer;

/// Enough to hash the largest upload on a slow disk.
const LISTING_TIMEOUT: Duration = Duration::from_secs(300);

impl Files {
    /// Returns `None` if the content exceeds `max`, or has something that no upload can have.
    pub(super) async fn list_content(
        &self,
        helper: &Helper,
        max: Totals,
    ) -> Result<Option<Manifest>, Error> {
        if listing::is_worth_a_container(max)
            && let Some((host, volume)) = helper.writable_volume()
            && let Some(image) = self.switch_image_on(host)
        {
            let name = listing::name(self.core.cluster_id(), self.core.id());
            let _lock = self.listings.lock(host.info.id).await;
            let listing = Box::pin(self.list_on_node(host, (&name, &image), volume, max));
            let listed = host.within(LISTING_TIMEOUT, listing).await;
            // After a failure, the next listing replaces it.
            drop(
                host.within(TIMEOUT, host.remove_container(&name, Removal::Force))
                    .await,
            );
            match listed {
                Ok(listed) => return Ok(listed),
                Err(error) => {
                    tracing::info!(volume, %error, "a node failed to list its files; downloading them")
                }
            }
        }
        Archive::new(Reader::new(helper.content().await?))
            .manifest(max)
            .await
    }

    async fn list_on_node(
        &self,
        host: &Arc<Host>,
        (name, image): (&str, &str),
        volume: &str,
        max: Totals,
    ) -> Result<Option<Manifest>, Error> {
        let directory = mount_point(host, host.inspect_volume(&volume).await?)?;
        let body = listing::create_body(self.core.cluster_id(), image, &directory, max);
        let create = || host.create_container(Some(name), body.to_string().into());
        let mut reply = create().await?;
        if reply.status == StatusCode::CONFLICT {
            host.remove_container(&name, Removal::Force).await?;
            reply = create().await?;
        }
        let id = created(&reply.error_for_status(&host.info.name)?);
        let id = id.ok_or_else(|| failed("the engine has returned no container ID"))?;
        if let StartOutcome::Refused(error) = host.start_container(&id).await? {
            return Err(failed(error.message));
        }
        let code = host.wait_container(&id).await?;
        if code != 0 {
            return Err(failed(format!("the program has exited with {code}")));
        }
        let host = Arc::clone(host);
        let output = HelperContainer { host, id }.download(OUTPUT).await?;
        let mut archive = Archive::new(Reader::new(output.map_err(Into::into).boxed_unsync()));
        let (reader, size) = archive.file("").await?;
        listing::read(&reader.read(size.min(JSON_MAX_BYTES)).await?).map_err(failed)
    }
}
