//! Lets a node hash or copy a large tree by itself, so that the files do not pass through the manager. It also removes
//! files, which an engine cannot do.
//!
//! **Invariant**: if the node cannot hash or copy, the files are transferred, so a failure never counts as a result.

use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::{Host, Removal, StartOutcome};
use flotilla_model::Digest;
use flotilla_model::files::{Entry, Manifest, Storage, Totals};
use flotilla_planner::files::on_node::{self, Run};
use flotilla_planner::overlay::{Program, SwitchImage};
use flotilla_protocol::volume_files::{INPUT, OUTPUT};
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
use crate::networks::overlay::import_image;

/// Enough to copy the largest upload on a slow disk.
const RUN_TIMEOUT: Duration = Duration::from_secs(300);

impl Files {
    /// Returns `None` if the content exceeds `max`, or has something that no upload can have.
    pub(super) async fn list_content(
        &self,
        helper: &Helper,
        max: Totals,
    ) -> Result<Option<Manifest>, Error> {
        if on_node::is_worth_a_container(max)
            && let Some((host, volume, image)) = self.node_program_for(helper)
        {
            let listing = async {
                let directory = directory_of(host, volume).await?;
                let output = self
                    .run(host, &image, Run::List(&directory, max), None)
                    .await?;
                on_node::read_listing(&output).map_err(failed)
            };
            match Box::pin(listing).await {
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

    /// Copies the files of `wanted` that are in `stored` from the node's copy of the upload `base`, into a volume without content.
    /// Returns the entries that are in place. After `None`, the content must be replaced.
    pub(super) async fn copy_unchanged(
        &self,
        helper: &Helper,
        base: Digest,
        wanted: &Manifest,
        stored: &Manifest,
    ) -> Option<Manifest> {
        let (host, volume, image) = self.node_program_for(helper)?;
        let base = Storage::Config.volume(base);
        host.volumes().copies.get(&base)?;
        let copyable = on_node::copyable(wanted, stored)?;
        let copying = async {
            let base = directory_of(host, &base).await?;
            let directory = directory_of(host, volume).await?;
            let input = on_node::input(copyable.entries()).map_err(failed)?;
            helper.mark_incomplete().await?;
            let output = self
                .run(host, &image, Run::Copy(&base, &directory), Some(input))
                .await?;
            on_node::read_copy(&copyable, &output).map_err(failed)
        };
        Box::pin(copying).await.unwrap_or_else(|error| {
            tracing::info!(volume, %error, "a node failed to copy its files; sending them");
            None
        })
    }

    /// Takes entries out of the content. Fails if a container has just changed one of them.
    pub(super) async fn remove_files(
        &self,
        helper: &Helper,
        entries: &[Entry],
    ) -> Result<(), Error> {
        let Some((host, volume)) = helper.volume_on_disk().filter(|_| !entries.is_empty()) else {
            return Ok(());
        };
        let all = &self.core.settings.switch_images;
        let image = SwitchImage::for_node(all, Program::Switch, &host.facts().arch);
        let image = image.ok_or_else(|| {
            failed(format!(
                "this manager has no program that removes files on node {}: see --switch-image",
                host.info.name
            ))
        })?;
        if self.switch_image_on(host).is_none() {
            host.within(TIMEOUT, import_image(host, image)).await?;
        }
        let directory = directory_of(host, volume).await?;
        let input = on_node::input(entries).map_err(failed)?;
        let image = image.name();
        let output = Box::pin(self.run(host, &image, Run::Remove(&directory), Some(input))).await?;
        let differing: Vec<String> = serde_json::from_slice(&output).map_err(failed)?;
        match differing.first() {
            Some(path) => Err(Error::Conflict(format!(
                "a container has just changed {path}, which you have removed: try again"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the helper's node and volume, and the image with the program, if the node has that.
    fn node_program_for<'a>(&self, helper: &'a Helper) -> Option<(&'a Arc<Host>, &'a str, String)> {
        let (host, volume) = helper.volume_on_disk()?;
        Some((host, volume, self.switch_image_on(host)?))
    }

    /// Runs the program, and returns its output.
    async fn run(
        &self,
        host: &Arc<Host>,
        image: &str,
        run: Run<'_>,
        input: Option<Vec<u8>>,
    ) -> Result<Vec<u8>, Error> {
        let name = on_node::name(self.core.cluster_id(), self.core.id());
        let (label, _in_use) = self.new_label();
        let body = on_node::create_body(self.core.cluster_id(), image, &label, run).to_string();
        let _lock = self.node_programs.lock(host.info.id).await;
        let output = host
            .within(RUN_TIMEOUT, run_container(host, &name, &body, input))
            .await;
        // After a failure, garbage collection finds it.
        drop(
            host.within(TIMEOUT, host.remove_container(&name, Removal::Force))
                .await,
        );
        output
    }
}

async fn directory_of(host: &Host, volume: &str) -> Result<String, Error> {
    mount_point(
        host,
        host.within(TIMEOUT, host.inspect_volume(&volume)).await?,
    )
}

async fn run_container(
    host: &Arc<Host>,
    name: &str,
    body: &str,
    input: Option<Vec<u8>>,
) -> Result<Vec<u8>, Error> {
    let create = || host.create_container(Some(name), body.to_owned().into());
    let mut reply = create().await?;
    if reply.status == StatusCode::CONFLICT {
        host.remove_container(&name, Removal::Force).await?;
        reply = create().await?;
    }
    let id = created(&reply.error_for_status(&host.info.name)?);
    let id = id.ok_or_else(|| failed("the engine has returned no container ID"))?;
    if let Some(input) = input {
        host.upload_archive(&id, archive_of(&input).map_err(failed)?.into())
            .await?;
    }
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
    reader.read(size.min(JSON_MAX_BYTES)).await
}

fn archive_of(input: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(input.len() as u64);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    archive.append_data(&mut header, INPUT.trim_start_matches('/'), input)?;
    archive.into_inner()
}
