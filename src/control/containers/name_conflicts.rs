//! Checks that a container name is free: no placement has it, and no container exists with it.
//!
//! Placements are in the state. Containers are observed, and one may have been removed a moment ago. So the manager
//! asks its engine before it refuses a name.
//!
//! **Invariant**: where the state and the inventory disagree about a name, no response rests on the inventory alone. The engine
//! is asked, and while its node is down the state decides.

use std::time::Duration;

use api_compat::json_view::View as Json;
use flotilla_engine::{EngineCall, Host};
use flotilla_model::inventory::Container;
use flotilla_model::{ContainerId, NodeId, Placement, Realm, RequestId};
use flotilla_runtime::clock;
use flotilla_state::Command;
use http::StatusCode;

use crate::containers::create::CREATE_TIMEOUT;
use crate::{Error, Manager};

/// Time limit for an engine's answer. After that, the container counts as existing.
const ASK_PATIENCE: Duration = Duration::from_secs(5);
/// The interval at which a request checks whether an engine has released a name.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An engine's answer about a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The engine has the container.
    There,
    /// The engine does not have the container.
    Gone,
    /// The engine did not answer.
    Unknown,
}

impl Manager {
    /// Fails if a container other than `except` has the name.
    pub(crate) async fn expect_free_name(
        &self,
        name: &str,
        except: Option<&Container>,
    ) -> Result<(), Error> {
        let in_use = |holder| Error::NameInUse {
            name: name.to_owned(),
            holder,
        };
        let mut outdated = Vec::new();
        for former in self.view(|view| view.former_holders(name)) {
            if self.reread(former.host.id, former.id).await.is_err() {
                outdated.push(former.id);
            }
        }
        for holder in self.fleet.inventory.named(name) {
            let other = except.is_none_or(|except| except.id != holder.id);
            let keeps_it = || {
                !outdated.contains(&holder.id)
                    && !self.view(|view| view.has_released_its_name(&holder))
            };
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
                None if self.until_bound(request, CREATE_TIMEOUT).await => {}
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

    /// Waits until a node's engine no longer uses a name for a container that the cluster has removed or replaced. Fails if that
    /// takes too long. The engine would refuse the name, although it is free in the cluster.
    pub(crate) async fn until_name_released(
        &self,
        host: &Host,
        name: &str,
        except: Option<ContainerId>,
    ) -> Result<(), Error> {
        let deadline = clock::deadline(ASK_PATIENCE);
        while self.view(|view| view.is_name_retained(host.info.id, name, except)) {
            host.ready()?;
            if clock::instant() >= deadline {
                return Err(Error::NameNotReleased {
                    name: name.to_owned(),
                    node: host.info.name.clone(),
                });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Reads the containers again about which the state and the inventory disagree for a name or ID. This manager may not have
    /// observed a create, rename or removal that another one has. Fails if it remains unknown what the reference resolves to.
    pub async fn refresh_named(&self, reference: &str) -> Result<(), Error> {
        if self.is_alone() {
            return Ok(());
        }
        for former in self.view(|view| view.former_holders(reference.trim_start_matches('/'))) {
            let node = former.host.id;
            match self.reread(node, former.id).await {
                Err(error) if self.view(|view| view.is_up(node)) => return Err(error),
                // Names do not resolve to a former holder on a node that is down.
                _ => {}
            }
        }
        let Some(placement) = self.view(|view| view.unobserved_holder(reference)) else {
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
        let Some(host) = self.fleet.host(&node) else {
            return Ok(());
        };
        let read = async {
            host.ready()?;
            host.change(container).await.finish(None).await;
            // The wait also ends when the node goes down.
            host.ready()
        };
        Ok(host.within(ASK_PATIENCE, read).await?)
    }

    /// Asks the engine of a reservation which container has the reserved name.
    async fn find_on_engine(&self, reserved: &Placement) -> Result<Option<ContainerId>, Error> {
        let Some(host) = self.fleet.host(&reserved.node) else {
            return Ok(None);
        };
        let call = EngineCall::get(format!("/containers/{}/json", reserved.name));
        match host.within(ASK_PATIENCE, host.ask(call)).await {
            Ok(reply) => {
                let body = Json::parse(&reply.body).ok();
                Ok(body.and_then(|body| body.text_of("Id").parse().ok()))
            }
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns true if a container exists, or if its engine does not answer.
    pub(crate) async fn confirm_exists(&self, node: NodeId, container: ContainerId) -> bool {
        self.confirm(node, container).await != Presence::Gone
    }

    /// Asks the engine whether a container exists. If it does not, ends its placement.
    pub(crate) async fn confirm(&self, node: NodeId, container: ContainerId) -> Presence {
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
    /// container has it. Returns false after `timeout`.
    pub async fn until_bound(&self, request: RequestId, timeout: Duration) -> bool {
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
        tokio::time::timeout(timeout, settled).await.is_ok()
    }
}
