//! Creates networks on engines before containers join them, and removes them when the node no longer needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use api_compat::containers::create::EngineNetwork;
use api_compat::extensions::labels;
use api_compat::json::view as json_view;
use api_compat::networks::create::{for_engine, subnets};
use api_compat::protocol::error_text::ErrorText;
use flotilla_engine::{EngineReply, Host, ListKind};
use flotilla_model::inventory::{ClusterNetwork, Container};
use flotilla_model::{ContainerId, Network, NetworkBinding, NetworkId, NodeId, NodeName};
use flotilla_planner::view::{Joins, View, networks};
use flotilla_state::{Command, DeferredJob, deferred};
use futures_util::future::join_all;
use http::StatusCode;

use super::{NetworkGuard, Networks, TIMEOUT};
use crate::Error;
use crate::job_error::{JobError, log_if_failed};

/// Timeout for reading the containers of a network from an engine.
pub(super) const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);

impl Networks {
    /// Ensures that the engine has the networks that a container joins. Returns the engine's names and IDs for them.
    /// The kind of error says whether another node may succeed.
    pub(crate) async fn joined_on(
        &self,
        host: &Arc<Host>,
        joins: &Joins,
    ) -> Result<BTreeMap<String, EngineNetwork>, Error> {
        // A node that was already down has not been lost because of this request.
        host.ready()?;
        let mut joined = BTreeMap::new();
        for (reference, id) in &joins.0 {
            let own = self.network_on(host, *id).await;
            let own = own.map_err(|error| match (error, self.core.cluster().network(*id)) {
                (Error::Engine(error), Some(network)) => lost(network, error),
                (error, _) => error,
            })?;
            let name = own.name;
            let id = own.engine_id.to_string();
            joined.insert(reference.clone(), EngineNetwork { name, id });
        }
        Ok(joined)
    }

    /// Returns the engine's copy of a network that is bound to its node. Creates it if it is missing.
    pub(super) async fn network_on(
        &self,
        host: &Arc<Host>,
        id: NetworkId,
    ) -> Result<ClusterNetwork, Error> {
        let network = self.expect_network(id)?;
        if network.is_overlay() {
            return self.ensure_segment(host, &network).await;
        }
        if let Some(own) = host.info.networks.of(id)
            && is_recorded(&network, host.info.id, &own)
        {
            return Ok(own);
        }
        let lock = self.locks.lock(id).await;
        // Another caller may have created or removed the network while this one waited.
        let network = self.expect_network(id)?;
        let own = self.ensure_network(host, &network, &lock).await?;
        if !is_recorded(&network, host.info.id, &own) {
            let realise = Command::RealiseNetwork {
                network: id,
                node: host.info.id,
                engine_id: own.engine_id,
            };
            self.core.commit(realise).await?;
        }
        Ok(own)
    }

    pub(super) async fn ensure_network(
        &self,
        host: &Arc<Host>,
        network: &Network,
        _guard: &NetworkGuard,
    ) -> Result<ClusterNetwork, Error> {
        // A delayed removal would leave a new container without its network. It cannot hit a new copy.
        if let Some(own) = host.info.networks.of(network.id)
            && self
                .core
                .view(|view| may_have_been_orphaned(view, network, host.info.id, &own))
        {
            match remove_copy(host, &own).await {
                Ok(()) => {}
                Err(error @ flotilla_engine::Error::Refused { .. }) => {
                    log_if_failed(host, &own.name, &Err(error.into()));
                }
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(own) = host.info.networks.of(network.id) {
            return Ok(own);
        }
        if self.create_copy(host, network).await? != StatusCode::CONFLICT {
            return created_copy(host, network).await;
        }
        // The engine has a network of that name. It may be this one, created before a crash, or an earlier one of the
        // cluster, or an unmanaged one.
        host.reread(ListKind::Networks).await;
        let mut all = host.info.networks.on_engine().into_iter();
        match all.find(|own| own.name == network.name) {
            Some(own) if own.id == network.id => return Ok(own),
            Some(earlier) => self.free_network_name(host, &earlier).await,
            None if host.networks().has_unmanaged(&network.name) => {
                return Err(unmanaged_name_conflict(network, host));
            }
            // The other network has disappeared in the meantime.
            None => {}
        }
        if self.create_copy(host, network).await? == StatusCode::CONFLICT {
            return Err(Error::NetworkNotGone {
                network: network.name.clone(),
                node: host.info.name.clone(),
            });
        }
        created_copy(host, network).await
    }

    /// Removes an earlier network whose name is needed. First runs the deferred jobs that take containers out of it,
    /// because the node may have just come back, or those jobs may have failed.
    async fn free_network_name(&self, host: &Arc<Host>, earlier: &ClusterNetwork) {
        let cleanup = async {
            let cluster = self.core.cluster();
            // Only jobs for the earlier network may run. The caller holds the lock of another network, and a job that
            // waits for that one would never end.
            for job in deferred::deferred_on(&cluster, host.info.id) {
                match job {
                    DeferredJob::RemoveContainer { request } => {
                        let removed = self.cleanup.complete_deferred_removal(host, *request).await;
                        log_if_failed(host, request, &removed);
                    }
                    DeferredJob::Disconnect { request, network } if *network == earlier.id => {
                        let result = self.complete_disconnect(host, *request, *network).await;
                        log_if_failed(host, request, &result.map_err(JobError::from));
                    }
                    DeferredJob::Disconnect { .. }
                    | DeferredJob::RemoveVolume { .. }
                    | DeferredJob::RemoveImage { .. }
                    | DeferredJob::RemoveHelpers => {}
                }
            }
            let removed = self.remove_orphaned_network(host, earlier.id, true).await;
            log_if_failed(host, &earlier.name, &removed);
        };
        if tokio::time::timeout(TIMEOUT, cleanup).await.is_err() {
            tracing::warn!(network = earlier.name, node = %host.info.name, "an earlier network is not gone yet");
        }
    }

    /// Creates the network on the engine. Returns the status, which is `CONFLICT` if the engine has a network of that
    /// name.
    async fn create_copy(&self, host: &Host, network: &Network) -> Result<StatusCode, Error> {
        let id = network.id.to_string();
        let cluster = self.core.settings.cluster.to_string();
        let own = [
            (labels::NETWORK, &*id),
            (labels::CLUSTER, &*cluster),
            (labels::NETWORK_SPEC, &*network.spec),
        ];
        let body = match &network.overlay {
            Some(overlay) => self.bridge_body(host, network, overlay, &own)?,
            None => for_engine(network.spec.as_bytes(), &network.name, &own)
                .map_err(|error| Error::Conflict(format!("network {}: {error}", network.name)))?,
        };
        host.info.networks.expect(&network.name, network.id);
        let answer = host.within(TIMEOUT, host.create_network(body.into())).await;
        match answer {
            Ok(reply) if reply.status.is_success() => {
                tracing::info!(network = network.name, node = %host.info.name, "network created");
                Ok(reply.status)
            }
            Ok(reply) if reply.status == StatusCode::CONFLICT => {
                host.info.networks.cancel_expected(&network.name);
                Ok(reply.status)
            }
            Ok(reply) => {
                host.info.networks.cancel_expected(&network.name);
                Err(refused(&network.name, &host.info.name, &reply))
            }
            Err(error) => {
                host.info.networks.cancel_expected(&network.name);
                tracing::warn!(network = network.name, %error, "no response to a network create");
                Err(error.into())
            }
        }
    }

    /// Brings the inventory up to date with the containers that run in a network, since their events may be late or
    /// lost. Returns the nodes that did not respond.
    pub(super) async fn refresh_members(&self, id: NetworkId) -> BTreeSet<NodeId> {
        let hosts = self.core.fleet.hosts();
        let mut refreshes = Vec::new();
        for host in hosts.values() {
            if let Some(own) = host.info.networks.of(id) {
                let refresh = host.within(
                    REFRESH_TIMEOUT,
                    self.refresh_members_on(host, id, own.engine_id),
                );
                refreshes.push(async move { (host.info.id, refresh.await) });
            }
        }
        let mut silent = BTreeSet::new();
        for (node, refreshed) in join_all(refreshes).await {
            if let Err(error) = refreshed
                && !error.is_not_found()
            {
                tracing::debug!(%error, "could not list the containers of a network");
                silent.insert(node);
            }
        }
        silent
    }

    /// Lists the networks of a container's node again if one that the container refers to seems to be missing. A delayed create may
    /// have brought back a removed network of that name, in which the container must not start.
    pub(crate) async fn refresh_missing_networks(
        &self,
        container: &Container,
    ) -> Result<(), Error> {
        let Some(host) = self.core.fleet.host(&container.host.id) else {
            return Ok(());
        };
        if !host.is_up()
            || !self
                .core
                .view(|view| networks::refers_to_missing_network(view, container))
        {
            return Ok(());
        }
        let reread = async {
            host.reread(ListKind::Networks).await;
            Ok(())
        };
        host.within(REFRESH_TIMEOUT, reread).await
    }

    pub(super) async fn refresh_members_on(
        &self,
        host: &Host,
        id: NetworkId,
        engine_id: NetworkId,
    ) -> Result<(), flotilla_engine::Error> {
        let inspected = host.inspect_network(&engine_id).await?;
        for member in members_in(&inspected) {
            let seen = self.core.fleet.inventory.get(&member);
            if !seen.is_some_and(|seen| seen.state.is_up() && seen.networks.contains(&id)) {
                host.change(member).await.finish(None).await;
            }
        }
        Ok(())
    }

    /// Removes a network from an engine.
    pub(super) async fn delete_network(
        &self,
        host: &Arc<Host>,
        own: &ClusterNetwork,
    ) -> Result<(), JobError> {
        if own.overlay.is_some() {
            self.remove_switch_of(host, own.id).await?;
        }
        remove_copy(host, own).await?;
        let cleared = self.set_unmanaged_use(own.id, host.info.id, own.engine_id, false);
        self.core.log_failure(cleared.await);
        Ok(())
    }
}

/// Removes an engine's copy of a network, and lists its networks again.
async fn remove_copy(host: &Host, own: &ClusterNetwork) -> Result<(), flotilla_engine::Error> {
    let removal = host.remove_network(&own.engine_id);
    match host.within(TIMEOUT, removal).await {
        Err(error) => {
            if !matches!(error, flotilla_engine::Error::Refused { .. }) {
                // The removal may have succeeded anyway, which the network's next user must see.
                let _ = tokio::time::timeout(TIMEOUT, host.reread(ListKind::Networks)).await;
            }
            Err(error)
        }
        Ok(()) => {
            tracing::info!(network = own.name, node = %host.info.name, "network removed");
            host.reread(ListKind::Networks).await;
            Ok(())
        }
    }
}

/// Returns the containers in an engine's response to the inspect of a network.
fn members_in(inspect: &[u8]) -> Vec<ContainerId> {
    let inspect = json_view::View::parse(inspect).ok();
    let containers = inspect.and_then(|inspect| inspect.get("Containers"));
    let members = containers.into_iter().flat_map(|all| all.members());
    members
        .filter_map(|member| member.key.parse().ok())
        .collect()
}

/// Returns the network as the engine lists it after its creation.
async fn created_copy(host: &Host, network: &Network) -> Result<ClusterNetwork, Error> {
    host.reread(ListKind::Networks).await;
    host.info.networks.of(network.id).ok_or_else(|| {
        Error::Conflict(format!(
            "network {} was created on node {} but has disappeared: try again",
            network.name, host.info.name
        ))
    })
}

/// Returns the error for an unmanaged network with the same name.
fn unmanaged_name_conflict(network: &Network, host: &Host) -> Error {
    Error::Conflict(format!(
        "network {} cannot be created on node {}: its engine has another one of that name, which was not created by the cluster; \
         remove or rename one of them",
        network.name, host.info.name
    ))
}

/// Returns the error for an engine that refused to create a network.
pub(super) fn refused(network: &str, node: &NodeName, reply: &EngineReply) -> Error {
    let message = reply.message();
    Error::NetworkCreateFailed {
        network: network.to_owned(),
        // For a client that creates a container, 404 would mean that the image is missing.
        status: match reply.status {
            StatusCode::NOT_FOUND => StatusCode::BAD_REQUEST,
            status => status,
        },
        lacks_addresses: ErrorText::NoFreeSubnet.is_in(&message),
        why: format!("node {node}: {message}"),
    }
}

/// Returns the error for a node that was lost while it created a network. If the network's subnet may be the cause, the
/// next node would be lost too, so no other node is tried.
fn lost(network: &Network, error: flotilla_engine::Error) -> Error {
    let subnets = subnets(network.spec.as_bytes());
    if subnets.is_empty() || !is_unresponsive(&error) {
        return error.into();
    }
    Error::NodeLostCreatingNetwork {
        network: network.name.clone(),
        subnets: subnets.join(", "),
        source: error,
    }
}

/// Returns true if the node does not respond at all. A machine whose engine has stopped still refuses connections.
fn is_unresponsive(error: &flotilla_engine::Error) -> bool {
    match error {
        flotilla_engine::Error::Down { .. } => true,
        flotilla_engine::Error::Unreachable { source, .. } => matches!(
            source.kind(),
            io::ErrorKind::TimedOut
                | io::ErrorKind::HostUnreachable
                | io::ErrorKind::NetworkUnreachable
        ),
        flotilla_engine::Error::Refused { .. }
        | flotilla_engine::Error::InvalidResponse { .. }
        | flotilla_engine::Error::Incompatible { .. } => false,
    }
}

/// Returns true if this or an earlier leader may have asked the engine to remove its copy. The state forgets the ID of
/// a copy before that is removed, and an overlay network loses its switch first.
fn may_have_been_orphaned(
    view: &View<'_>,
    network: &Network,
    node: NodeId,
    own: &ClusterNetwork,
) -> bool {
    !is_recorded(network, node, own)
        && view.inventory.switches.of(node, own.id).is_none()
        && view.is_listed(node)
        && view.inventory.joined(&node, own.id).is_empty()
}

/// Returns true if the state has the ID of the engine's network.
fn is_recorded(network: &Network, node: NodeId, own: &ClusterNetwork) -> bool {
    network.binding
        == NetworkBinding::On {
            node,
            engine_id: Some(own.engine_id),
        }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use flotilla_model::Realm;

    #[test]
    fn only_a_subnet_can_have_silenced_a_node() {
        let node: NodeName = "host1".parse().expect("a name");
        let unreachable = |kind: io::ErrorKind| flotilla_engine::Error::Unreachable {
            node: node.clone(),
            source: kind.into(),
        };
        let down = || flotilla_engine::Error::Down {
            node: node.clone(),
            last_seen: "last seen 3s ago".to_owned(),
        };
        let lost = |spec: &str, error| {
            let network = Network {
                id: NetworkId::from_bytes([1; 32]),
                realm: Realm,
                name: "front".to_owned(),
                spec: spec.to_owned(),
                created: Timestamp::UNIX_EPOCH,
                group: None,
                pinned: false,
                binding: NetworkBinding::Unbound,
                overlay: None,
                deleting: false,
                unmanaged_use: BTreeMap::new(),
                team: None,
            };
            lost(&network, error)
        };
        let with_subnet = r#"{"IPAM":{"Config":[{"Subnet":"10.0.0.0/8"}]}}"#;
        let check = |error: flotilla_engine::Error, expected: bool| {
            let message = error.to_string();
            let error = lost(with_subnet, error);
            let is_the_networks = matches!(error, Error::NodeLostCreatingNetwork { .. });
            assert_eq!(is_the_networks, expected, "{message}");
        };
        check(down(), true);
        check(unreachable(io::ErrorKind::TimedOut), true);
        check(unreachable(io::ErrorKind::HostUnreachable), true);
        check(unreachable(io::ErrorKind::ConnectionRefused), false);
        check(unreachable(io::ErrorKind::ConnectionReset), false);
        check(unreachable(io::ErrorKind::NotFound), false);
        check(unreachable(io::ErrorKind::Other), false);
        let not_reachable = "node host1 is not reachable (last seen 3s ago)";
        assert_eq!(lost("{}", down()).to_string(), not_reachable);
        let why = "; it was creating network front, and no other node is tried, because subnet 10.0.0.0/8 may hold an \
                   address that nodes need: if so choose another subnet, else try again";
        assert_eq!(
            lost(with_subnet, down()).to_string(),
            format!("{not_reachable}{why}")
        );
    }
}
