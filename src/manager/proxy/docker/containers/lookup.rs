//! Resolves container names and IDs, including those of rescheduled containers.

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_engine::Host;
use flotilla_model::Placement;
use flotilla_model::inventory::Container;
use flotilla_planner::reconcile::unchecked_replacement;
use flotilla_planner::requests::containers::lookup::resolve;
use flotilla_planner::view::View;
use http::StatusCode;

use crate::Proxy;
use crate::forward::reply;

impl Proxy {
    /// Resolves a reference to a container and its node.
    pub(crate) fn container(
        &self,
        reference: &str,
    ) -> Result<(Arc<Host>, Arc<Container>), ApiError> {
        let Some(container) = self.manager.view(|view| resolve(view, reference))? else {
            if let Some((host, _)) = self.manager.containers.last_known(reference) {
                host.ready().map_err(reply::from_engine)?;
                return Err(not_listed_yet(host.info.name.as_str()));
            }
            let not_connected =
                |view: &View<'_>| view.unobserved_node(reference).map(not_listed_yet);
            if let Some(not_connected) = self.manager.view(not_connected) {
                return Err(not_connected);
            }
            if let Some(placement) = self.manager.rescheduler.find_rescheduled(reference) {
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
            let last_known = self.manager.containers.last_known(reference);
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

fn not_listed_yet(node: &str) -> ApiError {
    ApiError::unavailable(format!(
        "node {node} has not listed its containers yet: try again in a moment"
    ))
}
