//! Keeps a helper container on each data volume, because an engine neither removes nor prunes a volume that is in use.
//!
//! **Invariant**: a holder is created only for a volume that its engine has. Otherwise the engine would create an empty one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_engine::{Host, Removal};
use flotilla_model::NodeId;
use flotilla_model::files::{DATA_PREFIX, Hasher};
use flotilla_runtime::clock;
use flotilla_state::uploads;
use http::StatusCode;
use serde_json::json;

use super::Volumes;
use crate::Error;
use crate::background::Periodic;
use crate::helper_container::{HelperContainer, ListedHelper};
use crate::images::moved_tags::import_empty_image;

const LABEL_PREFIX: &str = "holder";
/// How soon a new volume gets its holder.
const INTERVAL: Duration = Duration::from_secs(1);
/// How soon a holder is replaced after a prune of containers, and how soon a failure is retried.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(30);

/// The background task that creates and removes holders.
pub(crate) struct Holders<'a> {
    volumes: &'a Volumes,
    /// The data volumes of each node at its last check, and when the next check is due.
    checked: BTreeMap<NodeId, (BTreeSet<String>, Instant)>,
}

impl<'a> Holders<'a> {
    pub(crate) const fn new(volumes: &'a Volumes) -> Self {
        Self {
            volumes,
            checked: BTreeMap::new(),
        }
    }
}

impl Periodic for Holders<'_> {
    const NAME: &'static str = "data-holders";
    type Error = Error;

    fn pause(&self) -> Duration {
        INTERVAL
    }

    async fn run(&mut self) -> Result<(), Error> {
        let volumes = self.volumes;
        let cluster = volumes.core.cluster();
        let mut wanted = BTreeMap::<NodeId, BTreeSet<String>>::new();
        for volume in uploads::data_volumes(&cluster) {
            if let Some(node) = volume.primary() {
                let names = wanted.entry(node).or_default();
                names.insert(volume.spec.name.clone());
            }
        }
        let mut before = std::mem::take(&mut self.checked);
        let mut outcome = Ok(());
        for host in volumes.core.fleet.by_name() {
            let node = host.info.id;
            let names = wanted.remove(&node).unwrap_or_default();
            let last = before.remove(&node);
            if !host.is_up() || (names.is_empty() && last.is_none()) {
                continue;
            }
            if let Some(last) = last.filter(|it| it.0 == names && clock::instant() < it.1) {
                self.checked.insert(node, last);
                continue;
            }
            let result = Box::pin(volumes.update_holders(&host, &names)).await;
            if !names.is_empty() || result.is_err() {
                let due = clock::deadline(RECHECK_INTERVAL);
                self.checked.insert(node, (names, due));
            }
            if let Err(error) = result {
                tracing::warn!(node = %host.info.name, %error, "failed to protect data volumes from prunes");
                outcome = Err(error);
            }
        }
        outcome
    }
}

impl Volumes {
    /// Gives a node the holders of exactly these volumes.
    async fn update_holders(
        &self,
        host: &Arc<Host>,
        names: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let mut missing = BTreeMap::<String, &str>::new();
        for name in names {
            missing.insert(label_of(name), name);
        }
        let mut outcome = Ok(());
        let listed = host
            .within(TIMEOUT, HelperContainer::list(host, None))
            .await?;
        for helper in listed {
            if helper.label.starts_with(LABEL_PREFIX) && missing.remove(&helper.label).is_none() {
                outcome = remove(host, &helper).await.and(outcome);
            }
        }
        for (label, name) in missing {
            outcome = self.create_holder(host, name, &label).await.and(outcome);
        }
        outcome
    }

    async fn create_holder(&self, host: &Arc<Host>, name: &str, label: &str) -> Result<(), Error> {
        let _guard = self.locks.for_creation(host.info.id).await;
        let inspected = host.within(TIMEOUT, host.inspect_volume(&name)).await?;
        if inspected.status != StatusCode::OK {
            return Ok(());
        }
        let image = host.within(TIMEOUT, import_empty_image(host, None)).await?;
        let config = json!({"Binds": [format!("{name}:/data:ro")]});
        let creating = HelperContainer::create(host, &image, label, config);
        if let Err(error) = host.within(TIMEOUT, creating).await {
            drop(host.within(TIMEOUT, host.remove_image(&image)).await);
            return Err(error.into());
        }
        Ok(())
    }
}

/// Removes the holder of a volume that is about to be removed. The caller must hold the node's lock for removals.
pub(super) async fn release(host: &Host, volume: &str) -> Result<(), Error> {
    if !volume.starts_with(DATA_PREFIX) {
        return Ok(());
    }
    let label = label_of(volume);
    let listing = HelperContainer::list(host, Some(label.as_str()));
    let listed = host.within(TIMEOUT, listing).await?;
    for helper in listed {
        remove(host, &helper).await?;
    }
    Ok(())
}

async fn remove(host: &Host, helper: &ListedHelper) -> Result<(), Error> {
    let removal = host.remove_container(&helper.id, Removal::Force);
    host.within(TIMEOUT, removal).await?;
    // Another helper may have the same image, which is then removed with that one.
    drop(host.within(TIMEOUT, host.remove_image(&helper.image)).await);
    Ok(())
}

/// The label is as long as a task's ID, which `is_helper` accepts.
fn label_of(volume: &str) -> String {
    let hash = Hasher::of(volume).to_string();
    format!("{LABEL_PREFIX}{hash:.19}")
}
