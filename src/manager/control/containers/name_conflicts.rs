//! Checks that a container name is free: no placement has it, and no container exists with it.
//!
//! Placements are in the state. Containers are observed, and one may have been removed a moment ago. So the manager
//! asks its engine before it refuses a name.
//!
//! **Invariant**: where the state and the inventory disagree about a name, no response depends on the inventory alone.
//! The engine is queried, and while its node is down the state decides.

use std::time::Duration;

use api_compat::json::view::View as Json;
use flotilla_engine::Host;
use flotilla_model::inventory::Container;
use flotilla_model::{ContainerId, Key, NodeId, Placement, RequestId};
use flotilla_planner::view::View;
use flotilla_state::Command;
use tokio::time::error::Elapsed;

use super::Containers;
use crate::Error;
use crate::containers::create::CREATE_TIMEOUT;

/// Timeout for an engine's response. After that, the container counts as existing.
pub(crate) const INSPECT_TIMEOUT: Duration = Duration::from_secs(5);

impl Containers {
    /// Fails if a container other than `except` has the name.
    pub(super) async fn expect_free_name(
        &self,
        name: &str,
        except: Option<&Container>,
    ) -> Result<(), Error> {
        let in_use = |holder| Error::NameInUse {
            name: name.to_owned(),
            holder,
        };
        let mut outdated = Vec::new();
        for former in self.core.view(|view| view.former_holders(name)) {
            if self.reread(former.host.id, former.id).await.is_err() {
                outdated.push(former.id);
            }
        }
        for holder in self.core.fleet.inventory.named(name) {
            let other = except.is_none_or(|except| except.id != holder.id);
            let keeps_it = || {
                !outdated.contains(&holder.id)
                    && !self.core.view(|view| view.has_released_its_name(&holder))
            };
            if other && keeps_it() && self.cleanup.confirm_exists(holder.host.id, holder.id).await {
                return Err(in_use(Some(holder.id)));
            }
        }
        loop {
            let cluster = self.core.cluster();
            let Some(placement) = cluster.placement_named(name) else {
                return Ok(());
            };
            let request = placement.request;
            if except.and_then(|except| except.request) == Some(request) {
                return Ok(());
            }
            match placement.container {
                // An interrupted create left the reservation. Its result is known once the node is back.
                None if !self.core.term().containers.busy.contains(&request)
                    && !self.core.view(|view| view.is_up(placement.node)) =>
                {
                    return Err(in_use(None));
                }
                None if self.until_bound(request, CREATE_TIMEOUT).await.is_ok() => {}
                None => return Err(in_use(None)),
                Some(holder) if self.cleanup.confirm_exists(placement.node, holder).await => {
                    return Err(in_use(Some(holder)));
                }
                Some(_) => {
                    self.core.commit(Command::Remove { request }).await?;
                }
            }
        }
    }

    /// Waits until a node's engine no longer uses a name for a container that the cluster has removed or replaced. Fails if that
    /// takes too long. The engine would refuse the name, although it is free in the cluster.
    pub(super) async fn until_name_released(
        &self,
        host: &Host,
        name: &str,
        except: Option<ContainerId>,
    ) -> Result<(), Error> {
        let node = host.info.id;
        let is_released = |view: &View<'_>| !view.is_name_retained(node, name, except);
        let released = self.core.until_view(|_| vec![Key::Node(node)], is_released);
        let released = tokio::time::timeout(INSPECT_TIMEOUT, released);
        let lost = async {
            host.ready()?;
            Err(host.lost().await.into())
        };
        tokio::select! {
            biased;
            released = released => released.map_err(|_| Error::NameNotReleased {
                name: name.to_owned(),
                node: host.info.name.clone(),
            }),
            lost = lost => lost,
        }
    }

    /// Reads the containers again about which the state and the inventory disagree for a name or ID. This manager may not have
    /// observed a create, rename or removal that another one has. Fails if it remains unknown what the reference resolves to.
    pub async fn refresh_named(&self, reference: &str) -> Result<(), Error> {
        if self.core.is_alone() {
            return Ok(());
        }
        for former in self
            .core
            .view(|view| view.former_holders(reference.trim_start_matches('/')))
        {
            let node = former.host.id;
            match self.reread(node, former.id).await {
                Err(error) if self.core.view(|view| view.is_up(node)) => return Err(error),
                // Names do not resolve to a former holder on a node that is down.
                _ => {}
            }
        }
        let Some(placement) = self.core.view(|view| view.unobserved_holder(reference)) else {
            return Ok(());
        };
        let container = match placement.container {
            Some(container) => Some(container),
            None => self.find_on_engine(&placement).await?,
        };
        match container {
            Some(container) => self.reread(placement.node, container).await,
            None => Ok(()),
        }
    }

    /// Updates the inventory's entry of a container from its engine. Fails if the engine does not respond.
    async fn reread(&self, node: NodeId, container: ContainerId) -> Result<(), Error> {
        let Some(host) = self.core.fleet.host(&node) else {
            return Ok(());
        };
        let read = async {
            host.ready()?;
            host.change(container).await.finish(None).await;
            // The wait also ends when the node goes down.
            host.ready()
        };
        Ok(host.within(INSPECT_TIMEOUT, read).await?)
    }

    /// Asks the engine of a reservation which container has the reserved name.
    async fn find_on_engine(&self, reserved: &Placement) -> Result<Option<ContainerId>, Error> {
        let Some(host) = self.core.fleet.host(&reserved.node) else {
            return Ok(None);
        };
        let inspect = host.inspect_container(&reserved.name);
        match host.within(INSPECT_TIMEOUT, inspect).await {
            Ok(body) => {
                let body = Json::parse(&body).ok();
                Ok(body.and_then(|body| body.text_of("Id").parse().ok()))
            }
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until a reservation has a container or was abandoned. So a second create with the same name learns which
    /// container has it. Fails after `timeout`.
    pub async fn until_bound(&self, request: RequestId, timeout: Duration) -> Result<(), Elapsed> {
        let settled = self.core.until_state(|cluster| {
            let placement = cluster.placement(request);
            placement.is_none_or(|placement| placement.container.is_some())
        });
        tokio::time::timeout(timeout, settled).await
    }
}
