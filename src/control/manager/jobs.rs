//! Jobs: tasks for engines that no client waits for.
//!
//! **Invariant**: every job is safe to repeat, and checks the current state before it asks an engine.

use std::sync::Arc;
use std::time::Duration;

use bollard::query_parameters::{
    RemoveContainerOptionsBuilder, RemoveImageOptionsBuilder, RemoveVolumeOptions,
    RenameContainerOptions, StopContainerOptions,
};
use flotilla_engine::{Host, ListKind};
use flotilla_model::inventory::Found;
use flotilla_model::{ContainerId, NetworkId, NodeId, RequestId, VolumeKind};
use flotilla_planner::reconcile::{
    Job, has_lasting_user, is_late_create, is_orphaned, is_removed_unbound, is_volume_recorded_on,
};
use flotilla_planner::view::{View, is_anonymous};
use flotilla_state::{Cause, Command, DeferredJob, Tombstone};
use http::StatusCode;

use crate::Manager;
use crate::containers::name_conflicts::Presence;
use crate::leader::term::Term;

/// Time limit for the removal of a container.
const REMOVAL_PATIENCE: Duration = Duration::from_secs(30);
/// The pause between two requests to an engine that is already removing the container.
const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// Time limit for a rename.
const RENAME_PATIENCE: Duration = Duration::from_secs(10);
/// Time limit for a stop. Containers may take as long as their create allows.
pub(crate) const STOP_PATIENCE: Duration = Duration::from_secs(600);
/// Time limit for the removal of a volume or an image. Large images take engines a while.
const DISK_PATIENCE: Duration = Duration::from_secs(120);

impl Manager {
    /// Runs a job. Returns true if it is done.
    pub(crate) async fn perform(
        self: &Arc<Self>,
        term: &Arc<Term>,
        host: &Arc<Host>,
        job: &Job,
    ) -> bool {
        match job {
            Job::Deferred(job) => self.perform_deferred(host, job).await,
            Job::ConfirmContainer(id) => {
                self.fleet.inventory.get(id).is_some()
                    || self.cluster().placement_of(*id).is_none()
                    || self.confirm(host.info.id, *id).await == Presence::Gone
            }
            Job::MakeAnew(request) => self.make_anew(term, host, *request).await,
            Job::CheckReplacement(id) => self.check_replacement(term, *id).await,
            Job::Start(id) => {
                // While this job waited for a commit, its task may have ended and released its resources.
                let cluster = term.log.expected();
                let placement = cluster.placement_of(*id);
                let Some(placement) = placement.filter(|one| one.is_meant_to_run()) else {
                    return true;
                };
                let request = placement.request;
                let _starting = term.starting.mark(request);
                // A task that is being started may run already: its service looks at it once that is known.
                let _busy = placement.is_of_task().then(|| term.busy_with(request));
                self.start_made_anew(term, host, *id).await
            }
            Job::Restart { container, run } => {
                Box::pin(self.restart(term, host, *container, *run)).await
            }
            Job::RemoveOrphan(id) => self.remove_for_good(host, *id, false).await,
            Job::RevertRename(id) => self.revert_rename(host, *id).await,
            Job::RevertStart(id) => self.revert_start(host, *id).await,
            Job::NameSuperseded(id) => self.name_superseded(host, *id).await,
            Job::StopSuperseded(id) => self.stop_superseded(host, *id).await,
            Job::CheckReplaced(request) => self.check_replaced(host, *request).await,
            Job::StopTask(id) => self.stop_task(term, host, *id).await,
            Job::RemoveTask(id) => self.remove_task(host, *id).await,
            Job::RemoveFiles(task) => self.remove_files(host, *task).await,
            Job::RemoveNetwork(id) => self.remove_orphaned_network(host, *id, false).await,
            Job::CompletePart(id) => self.complete_part(host, *id).await,
            Job::ReplaceSwitch(id, switch) => self.replace_switch(host, *id, *switch).await,
            Job::RemoveSwitchImage => self.remove_switch_image(host).await,
            Job::ConfirmVolumes => self.confirm_volumes(host).await,
            Job::RemoveStrayVolume(name) => self.remove_stray_volume(host, name).await,
            Job::KeepStrayVolume(name) => self.keep_stray_volume(host, name).await,
            Job::Untag(stale) => self.untag(term, host, stale).await,
            Job::MoveVolumes(id) => self.move_volumes(term, host, *id).await,
        }
    }

    pub(crate) async fn perform_deferred(&self, host: &Arc<Host>, job: &DeferredJob) -> bool {
        let node = host.info.id;
        let is_done = match job {
            DeferredJob::RemoveContainer { request } => self.remove_deferred(host, *request).await,
            DeferredJob::Disconnect { request, network } => {
                return self.disconnect_deferred(host, *request, *network).await;
            }
            DeferredJob::RemoveHelpers => self.remove_helpers(host).await,
            DeferredJob::RemoveVolume { name } => {
                let _turn = self.volume_turns.to_remove(node).await;
                // A client may have taken the volume into use again while this job waited for the lock.
                if is_volume_recorded_on(&self.cluster(), node, name) {
                    return false;
                }
                if !self.remove_kept_users(host, name).await {
                    return false;
                }
                let docker = host.docker();
                let removal = docker.remove_volume(name, None::<RemoveVolumeOptions>);
                let removed = host.answer(DISK_PATIENCE, removal).await;
                // The container that mounts it may be a late create that the inventory does not show yet.
                let is_in_use = matches!(&removed, Err(flotilla_engine::Error::Refused { status, .. }) if *status == StatusCode::CONFLICT);
                let may_pass = is_in_use && !self.view(|view| has_lasting_user(view, node, name));
                let is_done = is_final(host, name, removed, may_pass);
                host.reread(ListKind::Volumes).await;
                is_done && (!is_in_use || self.supersede_removed_volume(host, name).await)
            }
            DeferredJob::RemoveImage { image, removal } => {
                let options = RemoveImageOptionsBuilder::new().force(removal.force);
                let options = options.noprune(removal.noprune).build();
                let docker = host.docker();
                let removal = docker.remove_image(image, Some(options), None);
                let removed = host.answer(DISK_PATIENCE, removal).await;
                let user = match &removed {
                    Err(flotilla_engine::Error::Refused { message, .. }) => {
                        blocking_container(message)
                    }
                    _ => None,
                };
                let may_pass = user.is_some_and(|id| self.view(|view| may_be_orphan(view, id)));
                let is_done = is_final(host, image, removed, may_pass);
                host.reread(ListKind::Images).await;
                is_done
            }
        };
        if !is_done {
            return false;
        }
        let job = job.clone();
        let done = self.commit(Command::JobDone { node, job }).await;
        let is_committed = done.is_ok();
        self.log_failure(done);
        is_committed
    }

    /// Keeps the name of a removed volume from resolving to data that an unmanaged container still mounts. Returns false if the
    /// commit fails.
    async fn supersede_removed_volume(&self, host: &Host, name: &str) -> bool {
        let spec = host.volumes().spec(name);
        let is_everywhere = spec.is_some_and(|spec| spec.kind() != VolumeKind::OneNode);
        if is_everywhere || is_anonymous(name) {
            return true;
        }
        let (node, names) = (host.info.id, vec![name.to_owned()]);
        let superseded = self.commit(Command::SupersedeVolumes { node, names }).await;
        let is_committed = superseded.is_ok();
        self.log_failure(superseded);
        is_committed
    }

    /// Removes a container whose removal was deferred because its node was down, or keeps it if it was replaced.
    async fn remove_deferred(&self, host: &Host, request: RequestId) -> bool {
        let mut cluster = self.cluster();
        // An original must not be stopped as long as its move can be cancelled.
        if let Some(new) = cluster
            .unconfirmed_replacement(request)
            .map(|new| new.request)
        {
            let is_confirmed = matches!(self.confirm_move(new).await, Ok(true));
            cluster = self.cluster();
            if !is_confirmed || cluster.unconfirmed_replacement(request).is_some() {
                return false;
            }
        }
        let stone = cluster.tombstone(request);
        let is_due = |stone: &Tombstone| stone.cause == Cause::RemovalDeferred;
        let Some(stone) = stone.filter(|stone| is_due(stone)) else {
            // It may be decided and not committed yet. Until then nothing is removed.
            let expected = self.term().log.expected();
            // A container whose move was cancelled may be moved again before this job is reported as done.
            let is_restored = cluster.placement(request).is_some();
            return !is_restored && !expected.tombstone(request).is_some_and(is_due);
        };
        match stone.container.or_else(|| self.made_unseen(stone)) {
            Some(container) => {
                // What has run elsewhere for a while has nothing to finish here.
                let is_moving = cluster.replacement_of(container).is_some();
                let is_graceful = is_moving && cluster.is_ready(stone.node);
                if cluster.replaced(stone.node, request).is_some() {
                    return self
                        .retire_replaced(host, container, &stone.name, is_graceful)
                        .await;
                }
                if is_graceful {
                    stop(host, container).await;
                }
                self.remove_for_good(host, container, true).await
            }
            None => true,
        }
    }

    /// Finds the container of a create that was given up while its node was down. Nobody knew then whether the engine
    /// had created it.
    fn made_unseen(&self, tombstone: &Tombstone) -> Option<ContainerId> {
        let named = self.fleet.inventory.named(&tombstone.name);
        let made = named.iter().find(|it| is_removed_unbound(it, tombstone));
        made.map(|container| container.id)
    }

    /// Removes a container on its engine. Without `force`, a container that a user has started in the meantime stays.
    pub(crate) async fn remove_for_good(
        &self,
        host: &Host,
        container: ContainerId,
        force: bool,
    ) -> bool {
        let node = &host.info.name;
        let removal = remove(host, container, force);
        match host.within(REMOVAL_PATIENCE, removal).await {
            Err(error) => {
                tracing::warn!(%container, %node, %error, "a removal failed");
                false
            }
            Ok(()) => {
                tracing::info!(%container, %node, "a container that is not the cluster's any more was removed");
                self.fleet.inventory.remove(&container);
                true
            }
        }
    }

    /// Gives a container its reserved name back. Another container has the new name, and the client was told that the
    /// rename had failed.
    async fn revert_rename(&self, host: &Host, id: ContainerId) -> bool {
        let cluster = self.cluster();
        let Some(placement) = cluster.placement_of(id) else {
            return true;
        };
        let name = &placement.name;
        tracing::warn!(container = %id, node = %host.info.name, name, "undoing a rename: another container has the new name");
        match rename(host, id, name).await {
            Ok(()) => true,
            Err(error) => {
                tracing::warn!(container = %id, node = %host.info.name, %error, "a rename was not undone");
                false
            }
        }
    }

    /// Removes the node's copy of a network, if the node no longer needs it. `name_is_needed` is true if another
    /// network needs the name.
    pub(crate) async fn remove_orphaned_network(
        &self,
        host: &Arc<Host>,
        id: NetworkId,
        name_is_needed: bool,
    ) -> bool {
        let node = host.info.id;
        let crosses_hosts = host.info.networks.crosses(id) || self.has_switch(node, id);
        let _turn = match crosses_hosts {
            true => self.networks.turn_on(id, node).await,
            false => self.networks.turn(id).await,
        };
        let Some(own) = host.info.networks.of(id) else {
            // Somebody has removed the bridge, and left the switch.
            let is_left = self.has_switch(node, id) && !self.is_part_needed(node, id);
            return !is_left || self.remove_switch_of(host, id).await;
        };
        let is_orphaned = self.view(|view| is_orphaned(view, node, &own, name_is_needed));
        !is_orphaned || self.delete_network(host, &own).await
    }
}

/// Networks that cross hosts.
impl Manager {
    fn has_switch(&self, node: NodeId, network: NetworkId) -> bool {
        self.view(|view| view.inventory.switches.of(node, network).is_some())
    }

    fn is_part_needed(&self, node: NodeId, id: NetworkId) -> bool {
        let cluster = self.cluster();
        let network = cluster.network(id);
        network.is_some_and(|network| self.view(|view| view.is_network_needed_on(network, node)))
    }
}

/// Renames a container on its engine. Returns once the inventory shows it.
pub(crate) async fn rename(
    host: &Host,
    id: ContainerId,
    name: &str,
) -> Result<(), flotilla_engine::Error> {
    let (docker, container) = (host.docker(), id.to_string());
    let name = name.to_owned();
    let change = host.change(id).await;
    let rename = docker.rename_container(&container, RenameContainerOptions { name });
    let renamed = host.answer(RENAME_PATIENCE, rename).await;
    change.finish(renamed.is_ok().then_some("rename")).await;
    renamed
}

/// Stops a container that is to run no longer, with the signal and the time that its create asked for.
pub(crate) async fn stop(host: &Host, container: ContainerId) {
    let (docker, id) = (host.docker(), container.to_string());
    let stopping = docker.stop_container(&id, None::<StopContainerOptions>);
    if let Err(error) = host.answer(STOP_PATIENCE, stopping).await
        && !error.is_not_found()
    {
        tracing::warn!(%container, node = %host.info.name, %error, "a container was not stopped");
    }
}

/// Removes a container on its engine.
async fn remove(
    host: &Host,
    container: ContainerId,
    force: bool,
) -> Result<(), flotilla_engine::Error> {
    let (docker, container) = (host.docker(), container.to_string());
    let options = RemoveContainerOptionsBuilder::new().force(force).build();
    let removal = || docker.remove_container(&container, Some(options.clone()));
    until_gone(|| host.answer(REMOVAL_PATIENCE, removal())).await
}

/// Asks for the removal of a container, again and again while the engine is already removing it. One that is gone counts as removed.
pub(crate) async fn until_gone<T, F>(
    mut remove: impl FnMut() -> F,
) -> Result<(), flotilla_engine::Error>
where
    F: Future<Output = Result<T, flotilla_engine::Error>>,
{
    loop {
        match remove().await.map(drop) {
            Err(flotilla_engine::Error::Refused {
                status, message, ..
            }) if is_at_it(status, &message) => tokio::time::sleep(LOOK_AGAIN).await,
            Err(error) if !error.is_not_found() => return Err(error),
            _ => return Ok(()),
        }
    }
}

/// Returns true if the engine is already removing the container.
pub fn is_at_it(status: StatusCode, message: &str) -> bool {
    status == StatusCode::CONFLICT && message.contains("is already in progress")
}

/// The short ID of the container that an engine names as the reason why it does not remove an image.
fn blocking_container(message: &str) -> Option<&str> {
    let (_, rest) = message.rsplit_once(" container ")?;
    let id = rest.split_whitespace().next()?;
    (id.len() >= 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(id)
}

/// Returns true if the container is a late create that is about to be removed, or is not in the inventory and so may be one.
fn may_be_orphan(view: &View<'_>, id: &str) -> bool {
    let Found::One(container) = view.inventory.find(id) else {
        return true;
    };
    let stone = container.request.and_then(|it| view.cluster.tombstone(it));
    stone.is_some_and(|stone| is_late_create(&container, stone))
}

/// Judges the removal of a volume or an image. Returns true if no further attempt makes sense: the object is gone, or
/// the engine refuses to remove it. `may_pass` is true if the reason for a refusal may be temporary.
fn is_final<T>(
    host: &Host,
    what: &str,
    removed: Result<T, flotilla_engine::Error>,
    may_pass: bool,
) -> bool {
    match removed {
        Err(error) if !error.is_not_found() => {
            tracing::warn!(what, node = %host.info.name, %error, "what was removed while the node was down is still there");
            let is_refused = matches!(error, flotilla_engine::Error::Refused { status, .. } if status.is_client_error());
            is_refused && !may_pass
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_image_removal_names_its_container() {
        let id = Some("c0e16b163a85");
        for (reason, expected) in [
            (
                "(must force) - container c0e16b163a85 is using its referenced image 513ed856b6b2",
                id,
            ),
            (
                "(must be forced) - image is being used by stopped container c0e16b163a85",
                id,
            ),
            (
                "(cannot be forced) - image has dependent child images",
                None,
            ),
            ("(must force) - container is unknown", None),
        ] {
            assert_eq!(blocking_container(reason), expected, "{reason}");
        }
    }

    #[test]
    fn an_engine_that_is_at_it_says_so() {
        let check = |status: u16, message: &str, expected: bool| {
            let status = StatusCode::from_u16(status).expect("a status");
            assert_eq!(is_at_it(status, message), expected, "{message}");
        };
        // The message of Engine 28.5.2.
        check(409, "removal of container 1f is already in progress", true);
        check(404, "No such container: 1f", false);
        check(204, "", false);
        let runs = "cannot remove container \"1f\": container is running: stop the container before removing or force remove";
        check(409, runs, false);
    }
}
