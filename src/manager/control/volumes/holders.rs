//! Keeps a [holder] on each node that has data volumes.
//!
//! **Invariant**: a holder mounts only volumes that its engine has. Otherwise the engine would create empty ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flotilla_engine::{Host, ListKind, Removal, StartOutcome};
use flotilla_model::NodeId;
use flotilla_model::files::Storage;
use flotilla_planner::files::holder;
use flotilla_planner::overlay::{Program, SwitchImage};
use flotilla_runtime::clock;
use http::StatusCode;

use super::Volumes;
use super::operations::names_in;
use crate::Error;
use crate::background::Periodic;
use crate::helper_container::HelperContainer;
use crate::networks::overlay::import_image;

/// How soon a new volume is held.
const INTERVAL: Duration = Duration::from_secs(1);
/// How soon a holder that was stopped or removed on its host is replaced, and how soon a failure is retried.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(60);

/// The background task that creates and removes holders.
pub(crate) struct Holders<'a> {
    volumes: &'a Volumes,
    /// The data volumes that each node had at its last check, and when the next check is due.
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
        self.checked.retain(|node, _| cluster.node(*node).is_some());
        let mut outcome = Ok(());
        for host in volumes.core.fleet.by_name() {
            let node = host.info.id;
            let mut names = holder::volumes_on(&cluster, node);
            let listed = host.volumes();
            names.retain(|name| listed.has(name) || listed.copies.contains_key(name));
            let is_due = match self.checked.get(&node) {
                Some((last, due)) => *last != names || clock::instant() >= *due,
                None => !names.is_empty(),
            };
            if !host.is_up() || !is_due {
                continue;
            }
            let guard = volumes.locks.for_creation(node).await;
            let result = Box::pin(volumes.update_holder(&host, names.clone())).await;
            drop(guard);
            if names.is_empty() && result.is_ok() {
                self.checked.remove(&node);
            } else {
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
    /// Takes a volume that is about to be removed from its node's holder. The caller must hold the node's lock for removals.
    pub async fn release_from_holder(&self, host: &Host, volume: &str) -> Result<(), Error> {
        if !Storage::of_volume(volume).is_some_and(Storage::is_writable) {
            return Ok(());
        }
        let mut names = holder::volumes_on(&self.core.cluster(), host.info.id);
        names.remove(volume);
        Box::pin(self.update_holder(host, names)).await
    }

    /// Gives a node a holder of exactly these volumes, and then removes any other.
    async fn update_holder(&self, host: &Host, names: BTreeSet<String>) -> Result<(), Error> {
        let updating = async {
            let current = self.start_holder(host, names).await?;
            for helper in HelperContainer::list(host, None).await? {
                if holder::is_label(self.core.cluster_id(), &helper.label)
                    && Some(&helper.label) != current.as_ref()
                {
                    host.remove_container(&helper.id, Removal::Force).await?;
                }
            }
            Ok(())
        };
        host.within(TIMEOUT, updating).await
    }

    /// Returns the label of the running holder, or `None` if there is nothing to hold or no program for the node.
    async fn start_holder(
        &self,
        host: &Host,
        mut names: BTreeSet<String>,
    ) -> Result<Option<String>, Error> {
        let invalid = || host.client.invalid_response("not a list of volumes");
        let listed = names_in(&host.list_volumes().await?).ok_or_else(invalid)?;
        names.retain(|name| listed.contains(name));
        let all = &self.core.settings.switch_images;
        let image = SwitchImage::for_node(all, Program::Switch, &host.facts().arch);
        let Some(image) = image.filter(|_| !names.is_empty()) else {
            return Ok(None);
        };
        let cluster = self.core.cluster_id();
        let label = || {
            let images = host.images();
            let own = images
                .switch_images()
                .filter(|(_, tag)| *tag == image.tag());
            holder::label(cluster, &names, own.map(|(id, _)| id))
        };
        let create = async |label: &str| {
            let body = holder::create_body(cluster, &image.name(), label, &names);
            let name = holder::name(label);
            host.create_container(Some(&name), body.to_string().into())
                .await
        };
        let mut current = label();
        let mut created = create(&current).await?;
        if created.status == StatusCode::NOT_FOUND {
            import_image(host, image).await?;
            host.reread(ListKind::Images).await;
            current = label();
            created = create(&current).await?;
        }
        if created.status != StatusCode::CONFLICT {
            created.error_for_status(&host.info.name)?;
        }
        match host.start_container(&holder::name(&current)).await? {
            StartOutcome::Refused(error) => Err(Error::Conflict(error.message)),
            _ => Ok(Some(current)),
        }
    }
}
