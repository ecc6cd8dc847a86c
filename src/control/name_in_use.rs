//! Checks that a container name is free: no placement has it, and no container exists with it.
//!
//! Placements are in the state. Containers are observed, and one may have been removed a moment ago. So the manager
//! asks its engine before it refuses a name.

use std::time::Duration;

use api_compat::json_view::View as Json;
use http::StatusCode;

use super::create::CREATE_TIMEOUT;
use super::{Error, Manager};
use crate::engine::EngineCall;
use crate::inventory::Container;
use crate::model::{ContainerId, NodeId, Realm, RequestId};
use crate::state::Command;

/// Time limit for an engine's answer. After that, the container counts as existing.
const ASK_PATIENCE: Duration = Duration::from_secs(5);

/// An engine's answer about a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    /// The engine has the container.
    There,
    /// The engine does not have the container.
    Gone,
    /// The engine did not answer.
    Unknown,
}

impl Manager {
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
        self.refresh_named(name).await?;
        for holder in self.fleet.inventory.named(name) {
            let other = except.is_none_or(|except| except.id != holder.id);
            let keeps_it = || !self.view(|view| view.has_released_its_name(&holder));
            if other && keeps_it() && self.confirm_exists(holder.host.id, holder.id).await {
                return Err(in_use(Some(holder.id)));
            }
        }
        loop {
            let cluster = self.cluster();
            let Some(placement) = cluster.placement_named(Realm::DEFAULT, name) else {
                return Ok(());
            };
            let request = placement.request;
            if except.and_then(|except| except.request) == Some(request) {
                return Ok(());
            }
            match placement.container {
                // An interrupted create left the reservation. Its result is known once the node is back.
                None if !self.term().busy.contains(&request)
                    && !self.view(|view| view.is_up(placement.node)) =>
                {
                    return Err(in_use(None));
                }
                None if self.is_bound_or_released_in_time(request).await => {}
                None => return Err(in_use(None)),
                Some(holder) if self.confirm_exists(placement.node, holder).await => {
                    return Err(in_use(Some(holder)));
                }
                Some(_) => {
                    self.commit(Command::Remove { request }).await?;
                }
            }
        }
    }

    /// Reads the containers again about which the inventory contradicts the state for a name or ID. This manager may have missed
    /// the event of a create, rename or removal that another one has made. Fails if an engine does not answer in time.
    pub async fn refresh_named(&self, reference: &str) -> Result<(), Error> {
        if self.is_alone() {
            return Ok(());
        }
        for (node, container) in self.view(|view| view.mismatches(reference)) {
            let Some(host) = self.fleet.host(&node) else {
                continue;
            };
            let read = async { host.change(container).await.finish(None).await };
            let read = tokio::time::timeout(ASK_PATIENCE, read).await;
            read.map_err(|_| host.no_answer(ASK_PATIENCE))?;
        }
        Ok(())
    }

    /// Asks the engine for a container whose create is in progress, if the inventory lacks it. Another manager may have observed
    /// it and shown it to a client already. Fails if the engine does not answer in time.
    pub async fn refresh_unbound(&self, reference: &str) -> Result<(), Error> {
        let Some(placement) = self.view(|view| view.unobserved_create(reference)) else {
            return Ok(());
        };
        let Some(host) = self.fleet.host(&placement.node) else {
            return Ok(());
        };
        let read = async {
            let call = EngineCall::get(format!("/containers/{}/json", placement.name));
            let reply = host.call(call).await?;
            let body = Json::parse(&reply.body).ok();
            let id = body.and_then(|body| body.text_of("Id").parse::<ContainerId>().ok());
            if let Some(id) = id {
                host.change(id).await.finish(None).await;
            }
            Ok::<_, Error>(())
        };
        host.within(ASK_PATIENCE, read).await
    }

    /// Returns true if a container exists, or if its engine does not answer.
    pub(super) async fn confirm_exists(&self, node: NodeId, container: ContainerId) -> bool {
        self.confirm(node, container).await != Presence::Gone
    }

    /// Asks the engine whether a container exists. If it does not, ends its placement.
    pub(super) async fn confirm(&self, node: NodeId, container: ContainerId) -> Presence {
        let Some(host) = self.fleet.host(&node) else {
            let known = self.cluster().node(node).is_some();
            return if known {
                Presence::Unknown
            } else {
                Presence::Gone
            };
        };
        let call = EngineCall::get(format!("/containers/{container}/json"));
        match tokio::time::timeout(ASK_PATIENCE, host.call(call)).await {
            Ok(Ok(reply)) if reply.status == StatusCode::NOT_FOUND => {
                self.fleet.inventory.remove(&container);
                let request = self.cluster().placement_of(container).map(|p| p.request);
                if let Some(request) = request.filter(|request| !self.term().busy.contains(request))
                {
                    self.log_failure(self.commit(Command::Remove { request }).await);
                }
                Presence::Gone
            }
            Ok(Ok(reply)) if reply.status.is_success() => Presence::There,
            _ => Presence::Unknown,
        }
    }

    /// Waits until a reservation has a container or was given up. So a second create with the same name learns which
    /// container has it. Returns false after the time limit for a create.
    async fn is_bound_or_released_in_time(&self, request: RequestId) -> bool {
        let mut applied = self.store.watch();
        let is_reserved = || {
            let cluster = self.cluster();
            let placement = cluster.placement(request);
            placement.is_some_and(|placement| placement.container.is_none())
        };
        let settled = async {
            while is_reserved() {
                if applied.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::time::timeout(CREATE_TIMEOUT, settled).await.is_ok()
    }
}
