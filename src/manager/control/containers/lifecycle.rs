//! Changes to existing containers: the commands committed before and after each engine request.

use std::sync::Arc;

use flotilla_engine::Host;
use flotilla_model::generic::Amount;
use flotilla_model::inventory::{Classification, Container, RunState};
use flotilla_model::{Caller, ContainerId, NetworkId, Placement, RequestId, Resources};
use flotilla_planner::reconcile::{
    after_start, after_stop, end_of_rename, is_late_create, matches_reservation,
};
use flotilla_planner::requests::containers::capacity;
use flotilla_planner::scheduler::{self, Scheduler};
use flotilla_planner::view::{View, networks, overlay};
use flotilla_state::{Change, Cluster, Command, Refusal, volume_holds, volume_moves};
use futures_util::future::BoxFuture;
use raft_store::ProposeError;

use super::Containers;
use crate::Error;
use crate::job_error::log_if_failed;
use crate::leader::in_progress::Mark;
use crate::leader::log::{COMMIT_TIMEOUT, Proposal};
use crate::leader::term::Busy;

/// Returns true if the container's create was abandoned, and it must not be kept. Once started, it would stay as an
/// unmanaged container.
fn is_harmful_late_create(view: &View<'_>, container: &Container, request: RequestId) -> bool {
    let cluster = view.cluster;
    let Some(tombstone) = cluster.tombstone(request) else {
        return false;
    };
    // It would run in the network without a reservation, so the network could be removed or bound to another node while
    // its node is unreachable.
    let joins_local_network = || {
        let mut networks = container
            .networks
            .iter()
            .filter_map(|id| cluster.network(*id));
        networks.any(|network| !network.is_overlay())
    };
    // The engine would refuse the name to the container that the cluster creates in its place.
    let is_name_reserved = || {
        let holder = cluster.placement_named(&tombstone.name);
        holder.is_some_and(|holder| holder.node == tombstone.node)
    };
    cluster.placement(request).is_none()
        && is_late_create(container, tombstone)
        && (joins_local_network() || is_name_reserved())
}

/// A start that is in progress. Until this is dropped, the container's networks are not removed.
#[derive(Debug)]
pub struct Starting {
    _mark: Option<Mark<RequestId>>,
}

/// A change of a container that is in progress.
#[derive(Debug)]
pub struct Changing {
    busy: Option<Busy>,
    container: Arc<Container>,
}

impl Changing {
    /// Fails if a new term has begun since, which may have undone what was reserved for the change.
    pub fn expect_same_term(&self) -> Result<(), Error> {
        self.busy.as_ref().map_or(Ok(()), Busy::ensure_current)
    }
}

impl Containers {
    /// Stops reconciliation and rescheduling of a container until [`Self::finish_change`]. Fails if its move has been proposed
    /// already, because the change would be lost with the original. Fails between two terms too: the next one would ignore it.
    pub fn changing(&self, container: &Arc<Container>) -> Result<Changing, Error> {
        let term = self.core.term();
        term.ensure_current()?;
        // Mark first: later move decisions see the mark, and the state read below includes all earlier ones.
        let busy = container.request.map(|request| term.busy_with(request));
        self.expect_not_moved(&term.log.expected(), container)?;
        if container.superseded.is_some() {
            term.containers.in_use.lock().insert(container.id);
        }
        Ok(Changing {
            busy,
            container: Arc::clone(container),
        })
    }

    /// Like [`Self::changing`], for a stop or kill. Waits while the cluster starts the container for the first time: the
    /// engine would report that it is stopped already, and then start it.
    pub async fn stopping(&self, container: &Arc<Container>) -> Result<Changing, Error> {
        let changing = self.changing(container)?;
        if let Some(request) = &container.request {
            self.core
                .term()
                .containers
                .first_starts
                .until_unmarked(request)
                .await;
        }
        Ok(changing)
    }

    /// Fails if the container has been rescheduled in this state.
    fn expect_not_moved(&self, cluster: &Arc<Cluster>, container: &Container) -> Result<(), Error> {
        self.core
            .view_of(cluster, |view| match view.replacement(container) {
                Some(new) => Err(has_moved(&new.name)),
                None => Ok(()),
            })
    }

    /// Fails unless the term has lasted until now, as confirmed by a quorum. Call it after the engine's response: a term that began
    /// earlier may have released what was reserved for the change, while a later one finds the change on the engine.
    pub async fn confirm_term(&self, changing: &Changing) -> Result<(), Error> {
        if changing.busy.is_some() {
            self.core.confirm_leadership().await?;
        }
        changing.expect_same_term()
    }

    /// Ends a change, once the engine has responded and the inventory shows the result. Returns when the resulting
    /// commands are committed.
    pub async fn finish_change(&self, changing: Changing) {
        let Changing { busy, container } = changing;
        if container.superseded.is_some() {
            self.cleanup.note_use(container.id);
        }
        drop(busy);
        self.core.wait_until_reconciled(container.id).await;
    }

    /// Reserves resources again before an exited container starts. Fails if one of its networks was removed or bound to
    /// another node. With `counts_run`, it commits a new run even if the container has its resources.
    pub fn reserve_for_start<'a>(
        &'a self,
        container: &'a Container,
        caller: &'a Caller,
        counts_run: bool,
    ) -> BoxFuture<'a, Result<Starting, Error>> {
        Box::pin(async move {
            let Some(request) = container.request else {
                self.cleanup.take_over_replaced(container).await?;
                return Ok(Starting { _mark: None });
            };
            self.check_volumes_not_moving(container)?;
            volume_holds::check_all(&self.core.cluster(), container.volumes.iter())
                .map_err(Error::Refused)?;
            if let Some(why) = self
                .core
                .view(|view| overlay::why_not_started(view, container))
                && !container.state.is_up()
            {
                return Err(Error::Conflict(why));
            }
            let term = self.core.term();
            // Mark first: later removal decisions see the mark, and the state read below includes all earlier ones.
            let starting = Starting {
                _mark: Some(term.containers.starting.mark(request)),
            };
            self.check_former_gone(request)?;
            self.nodes.clear_confirmed_loss(container.host.id).await?;
            self.settle_removals(container, request, caller).await?;
            self.networks.refresh_missing_networks(container).await?;
            let gone = |view: &View<'_>| {
                let runs_on =
                    container.state.is_up() && !networks::runs_in_stale_network(view, container);
                networks::stale_network(view, container).filter(|_| !runs_on)
            };
            if let Some(network) = self.core.view_of(&term.log.expected(), gone) {
                return Err(Error::NetworkGone {
                    network: network.name,
                });
            }
            if self
                .core
                .view(|view| is_harmful_late_create(view, container, request))
            {
                return Err(Error::Conflict(format!(
                    "container {} is being removed because its create failed: create it again",
                    container.name()
                )));
            }
            // With its resources reserved, the container would be started on another node.
            if let Some(host) = self.core.fleet.host(&container.host.id) {
                host.ready()?;
            }
            let _gpus = self.check_gpus_free(container).await?;
            self.reacquire_if_exited(container, request, caller, counts_run)
                .await?;
            Ok(starting)
        })
    }

    /// Records a start that the engine has confirmed. Call it before the response: once the node is lost, the state alone decides
    /// whether a replacement is started. Fails if a new term has rescheduled the container meanwhile.
    pub async fn record_start(&self, changing: &Changing) -> Result<(), Error> {
        self.record_change(changing, after_start).await
    }

    /// Records a stop that the engine has confirmed, like [`Self::record_start`]. A start in progress keeps its resources.
    pub async fn record_stop(&self, changing: &Changing) -> Result<(), Error> {
        let term = self.core.term();
        self.record_change(changing, |view, seen, placement| {
            let is_starting = term.containers.starting.contains(&placement.request);
            after_stop(view, seen, placement).filter(|_| !is_starting)
        })
        .await
    }

    async fn record_change(
        &self,
        changing: &Changing,
        decide: impl FnOnce(&View<'_>, &Container, &Placement) -> Option<Command>,
    ) -> Result<(), Error> {
        let container = &changing.container;
        let command = self.create_request_of(container).and_then(|request| {
            self.core.view(|view| {
                let seen = view.inventory.get(&container.id)?;
                decide(view, seen, view.cluster.placement(request)?)
            })
        });
        if let Some(command) = command {
            let recording = async {
                // A binding that is proposed already precedes the command in the log, unless it fails.
                let expected = self.core.term().log.expected();
                if expected.placement_of(container.id).is_none() {
                    self.ensure_bound(container).await?;
                }
                match self.core.commit(command).await {
                    Ok(_) | Err(Error::Refused(_)) => self.ensure_bound(container).await,
                    Err(error) => Err(error),
                }
            };
            match recording.await {
                // The placement has ended, or a later start has taken effect.
                Ok(()) | Err(Error::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.expect_not_moved(&self.core.cluster(), container)
    }

    /// Fails if a container mounts volumes that are being moved.
    pub fn check_volumes_not_moving(&self, container: &Container) -> Result<(), Error> {
        let cluster = self.core.cluster();
        let request = container.request;
        let placement = request.and_then(|request| cluster.placement(request));
        let Some(moving) =
            placement.and_then(|placement| volume_moves::open_volume_move_of(&cluster, placement))
        else {
            return Ok(());
        };
        Err(Error::Refused(Refusal::VolumeMoves {
            volume: moving.volumes.first().cloned().unwrap_or_default(),
            node: self.core.view(|view| view.node_name(moving.to)),
        }))
    }

    /// Resolves pending removals of the container's networks by committing the reservation: every earlier log entry has
    /// an outcome after that.
    async fn settle_removals(
        &self,
        container: &Container,
        request: RequestId,
        caller: &Caller,
    ) -> Result<(), Error> {
        let term = self.core.term();
        let is_open = |id: &&NetworkId| term.networks.pending_removals.lock().contains(*id);
        let open: Vec<_> = container.networks.iter().filter(is_open).copied().collect();
        if open.is_empty() {
            return Ok(());
        }
        match self.reacquire_resources(request, caller).await {
            Ok(()) | Err(Error::Refused(Refusal::NoSuchPlacement { .. })) => {}
            Err(error) => return Err(error),
        }
        let mut pending_network_removals = term.networks.pending_removals.lock();
        pending_network_removals.retain(|id| !open.contains(id));
        Ok(())
    }

    async fn reacquire_if_exited(
        &self,
        container: &Container,
        request: RequestId,
        caller: &Caller,
        counts_run: bool,
    ) -> Result<(), Error> {
        let ended = matches!(container.state, RunState::Exited | RunState::Dead);
        let claims = |placement: &Placement| {
            placement.holds_resources && !ended && !placement.restarts.is_stopped
        };
        // The exit may be observed and not committed yet. Taking the resources again makes that later command stale.
        if self
            .core
            .cluster()
            .placement(request)
            .is_none_or(|one| claims(one) && !counts_run)
        {
            return Ok(());
        }
        self.refresh_generic_resources(container, request).await?;
        match self.reacquire_resources(request, caller).await {
            // Another container's exit may be observed but not yet committed, which could free capacity.
            Err(Error::Refused(_) | Error::Conflict(_))
                if self.core.flush_observations().await? =>
            {
                self.reacquire_resources(request, caller).await
            }
            claimed => claimed,
        }
    }

    /// Recomputes generic resources for containers that want all of a kind, since the node's number may have changed.
    async fn refresh_generic_resources(
        &self,
        container: &Container,
        request: RequestId,
    ) -> Result<(), Error> {
        let cluster = self.core.cluster();
        let requested = container.details.as_ref().map(|details| &details.generic);
        let (Some(requested), Some(placement)) = (requested, cluster.placement(request)) else {
            return Ok(());
        };
        if placement.holds_resources || !requested.iter().any(|(_, amount)| amount == Amount::All) {
            return Ok(());
        }
        let generic = self
            .core
            .view(|view| scheduler::generic_claim(view, requested, placement.node));
        if generic == placement.generic {
            return Ok(());
        }
        self.core
            .commit(Command::SetGeneric { request, generic })
            .await
            .map(drop)
    }

    async fn reacquire_resources(&self, request: RequestId, caller: &Caller) -> Result<(), Error> {
        let reclaim = Command::AcquireResources {
            request,
            running: false,
        };
        let reclaim = Proposal::new(request, caller.clone(), reclaim);
        let term = self.core.term();
        let decide = |scheduler: &mut Scheduler, view: &View<'_>| {
            let placement = view.cluster.placement(request);
            let warning = match placement.filter(|placement| !placement.holds_resources) {
                Some(placement) => capacity::check_start(scheduler, view, placement)?,
                None => None,
            };
            Ok::<_, Error>((reclaim.clone(), warning))
        };
        let decided = term
            .log
            .decide(|cluster| self.core.schedule_on(&term, cluster, decide));
        let (_, warning) = decided.await?;
        warn(request, warning);
        Ok(())
    }

    /// Reserves the new amounts for a container. Call it before an update. Fails if the node lacks capacity.
    pub fn reserve_for_update<'a>(
        &'a self,
        container: &'a Container,
        claim: Resources,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let Some(request) = container.request else {
                return Ok(());
            };
            let set = Command::SetClaim {
                request,
                claim,
                observed: false,
            };
            let set = Proposal::new(request, caller.clone(), set);
            let term = self.core.term();
            let decide = |scheduler: &mut Scheduler, view: &View<'_>| {
                let before = view.cluster.placement(request);
                let warning = match before.filter(|placement| placement.holds_resources) {
                    Some(before) => capacity::check_update(scheduler, view, before, claim)?,
                    None => None,
                };
                Ok::<_, Error>((set.clone(), warning))
            };
            let decided = term
                .log
                .decide(|cluster| self.core.schedule_on(&term, cluster, decide));
            match decided.await {
                Ok((_, warning)) => warn(request, warning),
                Err(Error::Refused(Refusal::NoSuchPlacement { .. })) => {}
                Err(error) => return Err(error),
            }
            Ok(())
        })
    }

    /// Sets the resource request to what the engine grants after an update, without checking the capacity.
    pub async fn settle_reservation(
        &self,
        container: &Container,
        claim: Resources,
        caller: &Caller,
    ) {
        let Some(request) = container.request else {
            return;
        };
        let before = Command::SetClaim {
            request,
            claim,
            observed: true,
        };
        match self.core.commit_for(request, caller.clone(), before).await {
            Ok(_) | Err(Error::Refused(Refusal::NoSuchPlacement { .. })) => {}
            Err(error) => {
                tracing::warn!(%error, container = %container.id, "failed to set a resource request");
            }
        }
    }

    /// Reserves the new name. Call it before a rename.
    pub fn begin_rename<'a>(
        &'a self,
        container: &'a Container,
        new_name: &'a str,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.expect_free_name(new_name, Some(container)).await?;
            if let Some(why) = self
                .core
                .view(|view| view.reclaim_conflict(container, new_name))
            {
                return Err(Error::Conflict(why));
            }
            if let Some(host) = self.core.fleet.host(&container.host.id) {
                self.until_name_released(&host, new_name, Some(container.id))
                    .await?;
            }
            self.cleanup.take_over_replaced(container).await?;
            let Some(request) = container
                .request
                .filter(|request| self.core.cluster().placement(*request).is_some())
            else {
                return Ok(());
            };
            let new_name = new_name.to_owned();
            match self
                .core
                .commit_for(
                    request,
                    caller.clone(),
                    Command::BeginRename {
                        request,
                        new_name: new_name.clone(),
                    },
                )
                .await
            {
                Err(Error::Refused(Refusal::NameTaken { container, .. })) => {
                    Err(Error::NameInUse {
                        name: new_name,
                        holder: container,
                    })
                }
                other => other.map(drop),
            }
        })
    }

    /// Releases one of a container's two names after a rename. Reconciliation would do so only when no other change of the
    /// container is in progress, and a stop may take minutes. Fails if both names stay taken for now.
    pub async fn end_rename(&self, container: &Container, caller: &Caller) -> Result<(), Error> {
        let cluster = self.core.term().log.expected();
        let placement = cluster.placement_of(container.id);
        let seen = self.core.fleet.inventory.get(&container.id);
        let end = seen
            .zip(placement)
            .and_then(|(seen, placement)| end_of_rename(&seen, placement));
        let (Some(end), Some(placement)) = (end, placement) else {
            return Ok(());
        };
        match self
            .core
            .commit_for(placement.request, caller.clone(), end)
            .await
        {
            // The container is gone, or its rename has been ended already.
            Ok(_) | Err(Error::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Frees the container's name and resources. Call it after a removal. Fails if a new term has rescheduled the container
    /// meanwhile: its replacement stays.
    pub async fn removed(&self, container: &Container, caller: &Caller) -> Result<(), Error> {
        let Some(request) = self.create_request_of(container) else {
            return Ok(());
        };
        let past = self
            .core
            .cluster()
            .placement(request)
            .map(|it| it.past.clone());
        let remove = Command::Remove { request };
        match self.core.commit_for(request, caller.clone(), remove).await {
            Ok(_)
            | Err(Error::Refused(Refusal::NoSuchPlacement { .. } | Refusal::Tombstoned { .. })) => {
            }
            Err(error) => return Err(error),
        }
        self.expect_not_moved(&self.core.cluster(), container)?;
        for former in past.into_iter().flatten() {
            self.remove_former(former).await;
        }
        Ok(())
    }

    /// Waits until the placement of a removed container has ended, so that its name and resources are free. Call it if the
    /// manager that removed the container may have failed to commit that. Reconciliation commits it then.
    pub async fn wait_until_released(&self, request: RequestId) -> Result<(), Error> {
        let released = self
            .core
            .until_state(|cluster| cluster.placement(request).is_none());
        let released = tokio::time::timeout(COMMIT_TIMEOUT, released).await;
        released.map_err(|_| Error::Commit(ProposeError::Unknown))
    }

    /// Removes a removed container's predecessor from a drained node. On failure it is hidden, and its deferred job
    /// retries.
    fn remove_former(&self, id: ContainerId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let former = self.core.fleet.inventory.get(&id);
            let is_due = |it: &Arc<Container>| {
                self.core.view(|view| view.classification(it)) == Classification::Removed
            };
            let Some(former) = former.filter(is_due) else {
                return;
            };
            if let Some(host) = self.core.fleet.host(&former.host.id) {
                let result = self.cleanup.remove_container(&host, id, true).await;
                log_if_failed(&host, &id, &result);
            }
            self.core.fleet.hide_lost(&id);
        })
    }

    /// Removes a container of a node that is down. Its name is free at once, and the engine removes the container
    /// once the node is back.
    pub fn remove_later<'a>(
        &'a self,
        host: &'a Host,
        container: &'a Container,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let cluster = self.core.cluster();
            if let Some(placement) = cluster.placement_of(container.id) {
                self.check_gone(placement)?;
            }
            self.nodes.ensure_marked_down(host).await?;
            self.ensure_bound(container).await?;
            let removed = match self.create_request_of(container) {
                Some(request) => Some(self.remove_from_lost(host, request, caller).await?),
                None => None,
            };
            match removed {
                Some(Change::Removed { deferred: true, .. }) => Ok(()),
                // The container has no placement, so nothing would remember the removal.
                _ => Err(host
                    .ready()
                    .map_or_else(Error::from, |()| node_returned_error(host))),
            }
        })
    }

    /// Commits a missing binding. Without it, a deferred removal would skip a started container, a removed container's
    /// volumes would be treated as strays, and a connect or rename would not be recorded.
    pub async fn ensure_bound(&self, container: &Container) -> Result<(), Error> {
        let cluster = self.core.cluster();
        let placement = container.request.and_then(|id| cluster.placement(id));
        let is_unbound =
            |it: &&Arc<Placement>| it.container.is_none() && matches_reservation(container, it);
        let Some(request) = placement.filter(is_unbound).map(|it| it.request) else {
            return Ok(());
        };
        let container = container.id;
        self.core
            .commit(Command::Bind { request, container })
            .await
            .map(drop)
    }

    /// Removes a container that is only [last known](crate::Core::last_known). Its name is freed immediately, and the
    /// engine removes it when the node returns.
    pub fn remove_last_known<'a>(
        &'a self,
        host: &'a Host,
        placement: &'a Placement,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.check_gone(placement)?;
            if placement.original.is_some() && !self.cleanup.confirm_move(placement.request).await?
            {
                return Err(has_moved(&placement.name));
            }
            self.nodes.ensure_marked_down(host).await?;
            let removed = self.remove_from_lost(host, placement.request, caller);
            removed.await.map(drop)
        })
    }

    /// Ends the placement of a container whose node is down, and defers the removal. Fails if the node is back: its
    /// container would keep running, and nothing would remember the removal. Fails too if the container has just been
    /// rescheduled: its replacement would stay.
    async fn remove_from_lost(
        &self,
        host: &Host,
        request: RequestId,
        caller: &Caller,
    ) -> Result<Change, Error> {
        let remove = Proposal::new(request, caller.clone(), Command::Remove { request });
        let decide = |cluster: &Arc<Cluster>| match cluster.node(host.info.id) {
            Some(node) if !node.is_down() => Err(node_returned_error(host)),
            _ if let Some(new) = cluster.successor_of(request) => Err(has_moved(&new.name)),
            _ => Ok((remove.clone(), ())),
        };
        let (change, ()) = self.core.term().log.decide(decide).await?;
        Ok(change)
    }

    /// Returns the request that created a container, or `None` if its labels were only copied from another container.
    pub fn create_request_of(&self, container: &Container) -> Option<RequestId> {
        let request = container.request?;
        let bound = self
            .core
            .cluster()
            .placement(request)
            .and_then(|p| p.container);
        bound
            .is_none_or(|bound| bound == container.id)
            .then_some(request)
    }

    /// Records that an engine removed a container during a prune. Returns once its placement has ended, because the
    /// client prunes networks and volumes next.
    pub async fn observed_removal(&self, id: &str) {
        let Ok(id) = id.parse() else { return };
        self.core.fleet.inventory.remove(&id);
        self.core.wait_until_reconciled(id).await;
    }
}

fn has_moved(name: &str) -> Error {
    Error::Rescheduled {
        name: name.to_owned(),
    }
}

fn node_returned_error(host: &Host) -> Error {
    let node = &host.info.name;
    Error::Conflict(format!("node {node} has just come back: try again"))
}

/// Logs a warning, because start and update responses cannot carry it.
fn warn(request: RequestId, warning: Option<String>) {
    if let Some(warning) = warning {
        tracing::warn!(%request, "{warning}");
    }
}
