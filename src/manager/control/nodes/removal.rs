//! Removes a node from the cluster, and Flotilla's objects from its engine.
//!
//! The engine is cleaned after the commit, because reconciliation would recreate the objects of a node. Only the changes
//! to [leftovers](super::leftovers) are repeated after a failure. The response reports it, and the operator can add and remove
//! the node again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api_compat::extensions::internal_objects::is_placeholder_image;
use api_compat::extensions::labels;
use api_compat::json::view::View as Json;
use flotilla_engine::{Host, Removal};
use flotilla_model::admin_api::NodeRemoval;
use flotilla_model::{ContainerId, NodeId, Placement, RequestId};
use flotilla_planner::protection::copies;
use flotilla_planner::requests::nodes::removal::{
    Cleanup, Records, has_no_live_work, has_only_ended_tasks,
};
use flotilla_runtime::clock;
use flotilla_state::{Cluster, Command, Refusal, leftovers, protection, volume_holds};
use futures_util::future::{BoxFuture, join_all};
use http::StatusCode;

use crate::engine_calls::REMOVAL_TIMEOUT;
use crate::leader::log::Proposal;
use crate::networks::overlay::prune_images;
use crate::{Error, Manager};

/// How long a removal waits for the nodes to report on held volumes.
const HOLD_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the node of a volume that is about to lose its standby.
const LAST_COPY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a removal waits for the tasks that a drain or a join is stopping.
const STOPPING_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a container may take to stop. Other changes of nodes wait meanwhile.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(120);

impl Manager {
    /// Removes a node, and reports what its engine keeps.
    pub fn remove_node(
        &self,
        node: NodeId,
        force: bool,
    ) -> BoxFuture<'_, Result<NodeRemoval, Error>> {
        Box::pin(async move {
            let core = &self.core;
            self.check_volumes(node).await?;
            let host = core.fleet.host(&node).filter(|host| host.is_up());
            if host.is_some() {
                // A node that has just been added again is still removing its former tasks.
                let has_joined = core.until_state(|it| it.node(node).is_none_or(|it| it.was_ready));
                let _ = tokio::time::timeout(STOPPING_TIMEOUT, has_joined).await;
            }
            if host.is_some() && !force {
                let are_stopping =
                    |it: &Cluster| has_no_live_work(it, node) && !has_only_ended_tasks(it, node);
                let _ = tokio::time::timeout(
                    STOPPING_TIMEOUT,
                    core.until_state(|it| !are_stopping(it)),
                )
                .await;
            }
            let _joining = self.nodes.membership_lock.lock().await;
            let keeps_copies = self.keeps_copies(node, force)?;
            let stopped = match &host {
                Some(host) if force => Box::pin(self.stop_writers(host)).await?,
                _ => BTreeMap::new(),
            };
            let (records, agents) = core.view(|view| {
                let switches = view.inventory.switches.on(node);
                let agents = switches.filter_map(|it| Some((it.id, it.agent?.kind)));
                (Records::of(view, node, force), agents.collect())
            });
            let leftovers = leftovers::on(&core.cluster(), node);
            let endpoint = core.cluster().node(node).map(|it| it.endpoint.clone());
            let endpoint = endpoint.unwrap_or_default();
            self.commit_removal(node, force).await?;
            let mut report = NodeRemoval::default();
            match host {
                Some(host) => {
                    let cluster = core.cluster_id();
                    Box::pin(crate::agents::remove_all(
                        &host,
                        cluster,
                        agents,
                        keeps_copies,
                    ))
                    .await;
                    match Box::pin(self.clean(&host, records)).await {
                        Ok(remaining) => report = remaining,
                        Err(error) => report.problem = Some(error.to_string()),
                    }
                    // This follows the keeper's end, which starts the containers that it has stopped for a copy.
                    let ids = stopped.keys().copied().collect();
                    let settling =
                        self.nodes
                            .settle_leftovers(&host.client, &endpoint, &leftovers, &ids);
                    if let Err(error) = Box::pin(settling).await {
                        report.problem = Some(error.to_string());
                    }
                    report.stopped = stopped.into_values().collect();
                    report.stopped.sort();
                    if let Some(problem) = &report.problem {
                        tracing::warn!(node = %host.info.name, problem, "failed to clean up a removed node");
                    }
                }
                None => report.problem = Some("its engine does not respond".to_owned()),
            }
            core.fleet.remove(&node).await;
            Ok(report)
        })
    }

    /// Fails if the removal ends the standby of a volume whose node has just fallen silent. The state refuses that only
    /// once the node is marked down.
    async fn check_volumes(&self, node: NodeId) -> Result<(), Error> {
        let core = &self.core;
        // A `confirm-lost` just before this request may be about to end the holds on the node's volumes.
        if volume_holds::check_node(&core.cluster(), node).is_err() {
            let located = core.until_state(|it| volume_holds::check_node(it, node).is_ok());
            let _ = tokio::time::timeout(HOLD_TIMEOUT, located).await;
        }
        for (primary, volume) in protection::primaries_for(&core.cluster(), node) {
            if let Some(host) = core.fleet.host(&primary)
                && (host.within(LAST_COPY_TIMEOUT, host.list_volumes()).await).is_err()
            {
                return Err(Error::Refused(Refusal::LastCopy { volume }));
            }
        }
        Ok(())
    }

    /// Returns true if the keeper's volume must stay. Without `force`, fails if it may have the only copy of a volume.
    fn keeps_copies(&self, node: NodeId, force: bool) -> Result<bool, Error> {
        let term = self.core.term();
        self.core.view(|view| {
            let statuses = term.agents.keeper_statuses(view);
            match copies::last_on(view, &statuses, node).filter(|_| !force) {
                Some(volume) => Err(Error::Conflict(format!(
                    "node {} may have the only copy of volume {volume}: see `flotilla volume ls`, or use --force, which \
                     leaves the copy on the node",
                    view.node_name(node)
                ))),
                None => Ok(copies::must_outlast_node(view, &statuses, node)),
            }
        })
    }

    /// Stops the containers whose work may continue elsewhere as soon as the removal is committed. Returns the names of those
    /// that were running, other than tasks. A stop that fails is repeated after the commit.
    async fn stop_writers(&self, host: &Host) -> Result<BTreeMap<ContainerId, String>, Error> {
        let cluster = self.core.cluster();
        let node = host.info.id;
        let mut stopped = BTreeMap::new();
        if !leftovers::may_remove(&cluster, node) {
            return Ok(stopped);
        }
        let mut writers = Vec::new();
        let mut tasks = Vec::new();
        for placement in cluster.placements_on(node).filter(|it| it.holds_resources) {
            match placement.belongs_to_task() {
                true if placement.if_lost.exclusive.is_some() => {
                    tasks.push(self.stop_writer(host, placement))
                }
                false if leftovers::is_writer(&cluster, placement) => {
                    writers.push(self.stop_writer(host, placement))
                }
                true | false => {}
            }
        }
        for outcome in join_all(writers).await {
            stopped.extend(outcome?);
        }
        // Tasks come last, so that their services have no time to start others here.
        join_all(tasks).await;
        Ok(stopped)
    }

    /// Returns the container's ID and name if it was running, and has stopped.
    async fn stop_writer(
        &self,
        host: &Host,
        placement: &Placement,
    ) -> Result<Option<(ContainerId, String)>, Error> {
        let Some(id) = placement.container else {
            return Ok(None);
        };
        let seen = self.core.fleet.inventory.get(&id);
        if let Some(container) = seen.filter(|_| !placement.belongs_to_task()) {
            let caller = self.core.as_caller();
            self.containers.keep_stopped(&container, &caller).await?;
        }
        let outcome = host
            .within(STOP_TIMEOUT, host.stop_container(&id, None))
            .await;
        Ok(matches!(outcome, Ok(true)).then(|| (id, placement.name.clone())))
    }

    async fn commit_removal(&self, node: NodeId, force: bool) -> Result<(), Error> {
        let term = self.core.term();
        let request = RequestId::from_bytes(clock::random_bytes());
        let caller = self.core.as_caller();
        // Decided in the order of the log, so that no new container gets in between.
        let decided = term.log.decide(|cluster| {
            let force = force || has_only_ended_tasks(cluster, node);
            Ok::<_, Error>((
                Proposal::new(request, caller.clone(), Command::RemoveNode { node, force }),
                (),
            ))
        });
        decided.await.map(drop)
    }

    /// Removes the cluster's objects from an engine. The report comes from new lists, so it shows what really remains.
    async fn clean(&self, host: &Arc<Host>, mut records: Records) -> Result<NodeRemoval, Error> {
        let cleanup = decide(host, &records).await?;
        // One object that cannot be removed must not keep the others.
        let mut outcome = remove_containers(host, &cleanup).await;
        for network in &cleanup.networks {
            let removed = host.within(REMOVAL_TIMEOUT, host.remove_network(network));
            outcome = outcome.and(removed.await.map_err(Error::from));
        }
        for volume in cleanup.volumes {
            match self.files.remove_unless_written(host, &volume).await {
                Ok(true) => {}
                Ok(false) => drop(records.data.insert(volume)),
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        let images = host.within(REMOVAL_TIMEOUT, remove_images(host)).await;
        let outcome = outcome.and(images.map_err(Error::from));
        let after = decide(host, &records).await?;
        let problem = match outcome {
            Err(error) => Some(error.to_string()),
            Ok(()) if after.is_done() => None,
            Ok(()) => Some("objects were created during the cleanup".to_owned()),
        };
        let mut report = after.report;
        report.problem = problem;
        Ok(report)
    }
}

async fn decide(host: &Host, records: &Records) -> Result<Cleanup, flotilla_engine::Error> {
    let listing = async {
        Ok([
            host.list_containers(None).await?,
            host.list_networks(labels::NETWORK).await?,
            host.list_volumes().await?,
        ])
    };
    let [containers, networks, volumes] = host.within(REMOVAL_TIMEOUT, listing).await?;
    let parse = |list| Json::parse(list).map_err(|why| host.client.invalid_response(why));
    let lists = [parse(&containers)?, parse(&networks)?, parse(&volumes)?];
    Ok(Cleanup::decide(records, lists))
}

async fn remove_containers(host: &Host, cleanup: &Cleanup) -> Result<(), Error> {
    let tasks = cleanup.tasks.iter();
    // The removal kills a task that has not stopped.
    join_all(tasks.map(|id| host.within(STOP_TIMEOUT, host.stop_container(id, None)))).await;
    let mut outcome = Ok(());
    for (ids, removal) in [
        (&cleanup.tasks, Removal::Force),
        (&cleanup.containers, Removal::ForceWithVolumes),
    ] {
        for id in ids {
            let removed = host.within(REMOVAL_TIMEOUT, host.remove_container(id, removal));
            outcome = outcome.and(removed.await);
        }
    }
    Ok(outcome?)
}

/// Removes the images of switches and helpers that no container uses.
async fn remove_images(host: &Host) -> Result<(), flotilla_engine::Error> {
    prune_images(host).await?;
    let listed = host.list_images(labels::PLACEHOLDER_IMAGE).await?;
    let listed = Json::parse(&listed).map_err(|why| host.client.invalid_response(why))?;
    let images = listed.elements().filter(|it| is_placeholder_image(*it));
    let ids: Vec<_> = images.map(|it| it.text_of("Id")).collect();
    for id in ids {
        match host.remove_image(&id).await {
            Err(error) if error.is_not_found() || error.has_status(StatusCode::CONFLICT) => {}
            removed => removed?,
        }
    }
    Ok(())
}
