//! Resolves container names and IDs, including those of rescheduled containers.

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_engine::Host;
use flotilla_model::inventory::{Container, Found};
use flotilla_model::{Placement, Realm};
use flotilla_planner::reconcile::unchecked_replacement;
use flotilla_planner::view::View;
use flotilla_state::Cluster;
use http::StatusCode;

use crate::Proxy;
use crate::forward::reply;

impl Proxy {
    /// Resolves a reference to a container and its node.
    pub(crate) fn container(
        &self,
        reference: &str,
    ) -> Result<(Arc<Host>, Arc<Container>), ApiError> {
        let cluster = self.manager.cluster();
        let name = reference.trim_start_matches('/');
        // A delayed rename has reached the engine and has not been reverted yet.
        let is_renamed_late =
            |it: &Container| is_reserved_for_another(&cluster, it, name) && it.name() == name;
        // While a node is down, the state decides which names its containers have.
        let is_outdated = |it: &Container| {
            let is_down = self
                .fleet
                .host(&it.host.id)
                .is_some_and(|host| !host.is_up());
            is_down && self.manager.view(|view| view.is_former_holder(it, name))
        };
        let is_misnamed = |it: &Container| is_renamed_late(it) || is_outdated(it);
        let found = match self.fleet.inventory.find(reference) {
            Found::One(container) if is_misnamed(&container) => Found::None,
            // One of the duplicates is being replaced by the other, or is about to be renamed back.
            Found::SameName(duplicates) => {
                let stays = |duplicate: &Arc<Container>| {
                    let tombstone = duplicate
                        .request
                        .and_then(|request| cluster.tombstone(request));
                    tombstone.is_none()
                        && cluster.replacement_of(duplicate.id).is_none()
                        && !is_misnamed(duplicate)
                };
                let mut staying = duplicates.iter().filter(|duplicate| stays(duplicate));
                match (staying.next().cloned(), staying.next()) {
                    (Some(one), None) => Found::One(one),
                    _ => Found::SameName(duplicates),
                }
            }
            found => found,
        };
        let found = found.sole(reference);
        let found = found.map_err(|ambiguous| ApiError::bad_parameter(ambiguous.to_string()))?;
        // The engine's ID of a superseded container resolves to its replacement.
        let is_former_id = |it: &Container| it.alias().is_some() && is_id_of(it, reference);
        let is_former_name = |it: &Container| {
            cluster.replacement_of(it.id).is_some()
                && !is_id_of(it, reference)
                && self.manager.view(|view| view.has_released_its_name(it))
        };
        let found = found.filter(|it| !is_former_id(it) && !is_former_name(it));
        let by_alias = || self.fleet.inventory.read().find_by_alias(reference);
        let rescheduled = || self.manager.rescheduler.find_rescheduled(reference);
        let has_new_id = || self.fleet.inventory.get(&rescheduled()?.container?);
        let Some(container) = found.or_else(has_new_id).or_else(by_alias) else {
            if let Some((host, _)) = self.manager.core.last_known(reference) {
                host.ready().map_err(reply::from_engine)?;
                return Err(not_listed_yet(host.info.name.as_str()));
            }
            let not_connected =
                |view: &View<'_>| view.unobserved_node(reference).map(not_listed_yet);
            if let Some(not_connected) = self.manager.view(not_connected) {
                return Err(not_connected);
            }
            if let Some(placement) = rescheduled() {
                return Err(self.rescheduling_error(&placement));
            }
            // A single manager acknowledges a create before it commits the container's ID, and forgets the ID if it
            // crashes in between. The name still resolves to the reservation. An unknown ID gets 503 while a node is up
            // but not yet listed. It gets 404 while the node is down, because 503 would affect every removed container
            // for the whole outage.
            let unlisted =
                |view: &View<'_>| view.node_with_unknown_ids(reference).map(not_listed_yet);
            if self.manager.core.is_alone()
                && let Some(unlisted) = self.manager.view(unlisted)
            {
                return Err(unlisted);
            }
            return Err(ApiError::not_found(format!(
                "No such container: {reference}"
            )));
        };
        let host = self.fleet.host(&container.host.id).ok_or_else(|| {
            ApiError::unavailable(format!("node {} has left the cluster", container.host.name))
        })?;
        Ok((host, container))
    }

    /// Waits for the nodes' initial container lists if the container is unknown or only has a reservation.
    pub(crate) async fn until_container_listed(&self, reference: &str) {
        let is_reserved = || {
            let last_known = self.manager.core.last_known(reference);
            last_known.is_some_and(|(host, it)| host.is_up() && it.container.is_none())
        };
        let found = self.container(reference);
        if found.is_err_and(|error| error.status == StatusCode::NOT_FOUND || is_reserved()) {
            self.fleet.until_listed().await;
        }
    }

    /// Resolves the target of a change. A container that is being rescheduled resolves to its replacement, because the
    /// change would be lost with the original. A superseded container resolves to itself.
    pub(crate) async fn container_to_change(
        &self,
        reference: &str,
    ) -> Result<(Arc<Host>, Arc<Container>), ApiError> {
        self.until_container_listed(reference).await;
        let refreshed = self.manager.containers.refresh_named(reference).await;
        refreshed.map_err(reply::from_manager)?;
        let found = self.current_container(reference).await?;
        let confirmed = self.manager.cleanup.confirm_move_of(&found.1).await;
        if confirmed.map_err(reply::from_manager)? {
            return Ok(found);
        }
        let found = self.current_container(reference).await?;
        let confirmed = self.manager.cleanup.confirm_move_of(&found.1).await;
        confirmed.map_err(reply::from_manager)?;
        Ok(found)
    }

    /// Waits if `reference` names a replacement that may still be discarded.
    async fn until_replacement_checked(&self, reference: &str) -> Result<(), ApiError> {
        let unchecked = || {
            let (_, container) = self.container(reference).ok()?;
            unchecked_replacement(&self.manager.cluster(), &container).cloned()
        };
        if let Some(placement) = unchecked() {
            self.manager
                .rescheduler
                .until_recreated(&placement.name)
                .await;
        }
        unchecked().map_or(Ok(()), |it| Err(self.rescheduling_error(&it)))
    }

    /// Finds the container that `reference` names, or waits for its replacement.
    async fn current_container(
        &self,
        reference: &str,
    ) -> Result<(Arc<Host>, Arc<Container>), ApiError> {
        self.until_replacement_checked(reference).await?;
        let found = self.container(reference)?;
        let replacement = self.replacement(&found.1).await?;
        Ok(replacement.unwrap_or(found))
    }

    /// Waits for the replacement of a container that is being rescheduled. `None` if the container stays.
    pub(crate) async fn replacement(
        &self,
        container: &Container,
    ) -> Result<Option<(Arc<Host>, Arc<Container>)>, ApiError> {
        let manager = &self.manager;
        let replacement = || manager.view(|view| view.replacement(container).cloned());
        let Some(new) = replacement() else {
            return Ok(None);
        };
        manager.rescheduler.until_recreated(&new.name).await;
        match replacement().and_then(|new| new.container) {
            Some(id) => self.container(&id.to_string()).map(Some),
            // The move was cancelled meanwhile.
            None if manager.cluster().placement_of(container.id).is_some() => Ok(None),
            None => Err(self.rescheduling_error(&new)),
        }
    }

    fn rescheduling_error(&self, placement: &Placement) -> ApiError {
        match self.manager.containers.check_former_gone(placement.request) {
            Err(error) => reply::from_manager(error),
            Ok(()) => ApiError::unavailable(format!(
                "container {} is being rescheduled to another node: try again in a moment",
                placement.name
            )),
        }
    }
}

/// Returns true if `reference` is the container's ID or a prefix of it.
pub(crate) fn is_id_of(container: &Container, reference: &str) -> bool {
    let id = container.id.to_string();
    id.starts_with(reference.trim_start_matches('/'))
}

/// Returns true if the container has a placement and `name` belongs to a different placement.
pub(crate) fn is_reserved_for_another(
    cluster: &Cluster,
    container: &Container,
    name: &str,
) -> bool {
    let holder = cluster.placement_named(Realm::DEFAULT, name);
    let both = holder.zip(cluster.placement_of(container.id));
    both.is_some_and(|(holder, own)| holder.request != own.request)
}

fn not_listed_yet(node: &str) -> ApiError {
    ApiError::unavailable(format!(
        "node {node} has not listed its containers yet: try again in a moment"
    ))
}
