//! Creates and removes the [helper containers](crate::helper_container) for files from clients.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_engine::{Host, Removal};
use flotilla_model::RequestId;
use flotilla_planner::overlay::{Program, SwitchImage};
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use serde_json::json;

use super::Files;
use super::helper::TIMEOUT;
use crate::helper_container::HelperContainer;
use crate::images::moved_tags::import_empty_image;
use crate::{Error, Mark};

/// The start of these helpers' labels.
pub(super) const LABEL_PREFIX: &str = "clientfiles";

/// A helper container that serves one or more directories. If it is not closed, it is removed in the background.
#[derive(derive_more::Deref)]
pub(super) struct SharedContainer {
    #[deref]
    container: HelperContainer,
    /// `None` once it is removed.
    image: Option<String>,
    _in_use: Mark<String>,
}

impl Files {
    pub(super) async fn create_helper(
        &self,
        host: &Arc<Host>,
        binds: BTreeSet<String>,
    ) -> Result<Arc<SharedContainer>, Error> {
        let (label, in_use) = self.new_label();
        let label = &label;
        let config = &json!({"Binds": binds});
        let create = |image: String| async move {
            let creating = HelperContainer::create(host, &image, label, config.clone());
            (host.within(TIMEOUT, creating).await, image)
        };
        let mut attempt = None;
        // Any image will do. Importing and removing an empty one would cost as much as the container.
        if let Some(image) = self.switch_image_on(host) {
            attempt = Some(create(image).await);
        }
        let (created, image) = match attempt {
            Some((created, image)) if !created.as_ref().is_err_and(|it| it.is_not_found()) => {
                (created, image)
            }
            _ => create(host.within(TIMEOUT, import_empty_image(host, None)).await?).await,
        };
        if created.is_err() {
            drop(host.within(TIMEOUT, remove_image(host, &image)).await);
        }
        Ok(Arc::new(SharedContainer {
            container: created?,
            image: Some(image),
            _in_use: in_use,
        }))
    }

    /// Returns a helper's label, and the mark that keeps garbage collection from removing it.
    pub(super) fn new_label(&self) -> (String, Mark<String>) {
        // As long as a task's ID, which `is_helper` accepts.
        let mut label = format!(
            "{LABEL_PREFIX}{}",
            RequestId::from_bytes(clock::random_bytes())
        );
        label.truncate(25);
        (label.clone(), self.helpers.mark(label))
    }

    /// Returns the ID of this version's switch image, if the node has listed it. Disk checks put it there.
    pub(super) fn switch_image_on(&self, host: &Host) -> Option<String> {
        let all = &self.core.settings.switch_images;
        let own = SwitchImage::for_node(all, Program::Switch, &host.facts().arch)?;
        let images = host.images();
        let (id, _) = images.switch_images().find(|(_, tag)| *tag == own.tag())?;
        Some(id.to_owned())
    }
}

impl SharedContainer {
    pub(super) async fn close(mut self) {
        if let Some(image) = self.image.take() {
            remove(&self.host, &self.id.to_string(), &image).await;
        }
    }
}

impl Drop for SharedContainer {
    fn drop(&mut self) {
        if let Some(image) = self.image.take() {
            let host = Arc::clone(&self.host);
            let container = self.id.to_string();
            spawn_detached(tracing::debug_span!("helper"), async move {
                remove(&host, &container, &image).await
            });
        }
    }
}

/// Removes a helper, and its image if that was imported for it. After a failure, garbage collection finds it.
pub(super) async fn remove(host: &Host, container: &str, image: &str) {
    let removal = async {
        host.remove_container(&container, Removal::Force).await?;
        remove_image(host, image).await
    };
    if let Err(error) = host.within(TIMEOUT, removal).await {
        tracing::debug!(container, %error, "failed to remove a helper");
    }
}

async fn remove_image(host: &Host, image: &str) -> Result<(), flotilla_engine::Error> {
    let is_switch = host.images().switch_images().any(|(id, _)| id == image);
    match is_switch {
        true => Ok(()),
        false => host.remove_image(&image).await,
    }
}
