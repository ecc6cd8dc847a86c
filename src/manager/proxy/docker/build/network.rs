//! `POST /build?networkmode=…`: a classic build may join a container or a network that exists on one node only. That
//! node then builds.
//!
//! BuildKit has no such modes, so its requests pass unchanged.
//!
//! **Invariant**: a cluster network that only a build uses stays on its node until the build is over.

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use flotilla_control::NetworkLease;
use flotilla_engine::Host;
use flotilla_model::NetworkId;
use flotilla_planner::view::networks;

use crate::Proxy;
use crate::forward::reply::from_manager;

/// The network that the steps of a build join.
pub(crate) enum BuildNetwork {
    /// A network that every node has, or that the engine will reject.
    Anywhere,
    /// A network or container on this node only, with its name there.
    On(Arc<Host>, String),
    /// A cluster network that is not bound to a node yet.
    Unbound(NetworkId),
    /// A cluster network and its node.
    Bound(Arc<Host>, NetworkId),
}

impl BuildNetwork {
    /// Reads the network from a build's query. Fails if the network's node is gone.
    pub(crate) fn from_query(proxy: &Proxy, query: &Query) -> Result<Self, ApiError> {
        let mode = query.text("networkmode");
        if query.text("version") == "2" || is_builtin_mode(mode) {
            return Ok(Self::Anywhere);
        }
        if let Some(reference) = mode.strip_prefix("container:") {
            let (host, container) = proxy.container(reference)?;
            return Ok(Self::On(host, format!("container:{}", container.id)));
        }
        if let Some(network) = proxy.manager.view(|view| view.network(mode)) {
            let Some(node) = proxy
                .manager
                .view(|view| networks::node_of_network(view, &network))
            else {
                return Ok(Self::Unbound(network.id));
            };
            let gone = || {
                ApiError::unavailable(format!(
                    "the node of network {} is gone: try again",
                    network.name
                ))
            };
            let host = proxy.fleet.host(&node).ok_or_else(gone)?;
            return Ok(Self::Bound(host, network.id));
        }
        let mut hosts = proxy.fleet.by_name().into_iter();
        let host = hosts.find(|host| host.is_up() && host.networks().has_unmanaged(mode));
        Ok(host.map_or(Self::Anywhere, |host| Self::On(host, mode.to_owned())))
    }

    /// Returns the node that must run the build, if the network determines it.
    pub(crate) fn node(&self) -> Option<&Arc<Host>> {
        match self {
            Self::On(host, _) | Self::Bound(host, _) => Some(host),
            Self::Anywhere | Self::Unbound(_) => None,
        }
    }

    /// Creates the network on the building node if needed, and puts the engine's name for it in the query. The returned
    /// guard keeps it there.
    pub(crate) async fn prepare(
        self,
        proxy: &Proxy,
        host: &Arc<Host>,
        query: &mut Query,
    ) -> Result<Option<NetworkLease>, ApiError> {
        match self {
            Self::Anywhere => Ok(None),
            Self::On(_, mode) => {
                query.set("networkmode", &mode);
                Ok(None)
            }
            Self::Unbound(network) | Self::Bound(_, network) => {
                let lease = proxy.manager.networks.lease_network(network, host).await;
                let lease = lease.map_err(from_manager)?;
                query.set("networkmode", &lease.engine_id().to_string());
                Ok(Some(lease))
            }
        }
    }
}

/// Returns true for a mode that each node provides by itself.
fn is_builtin_mode(mode: &str) -> bool {
    matches!(mode, "" | "default" | "bridge" | "host" | "none")
}
