//! Node agents: which nodes need an ingress, a tunnel, a keeper or a socket agent, their configurations, and the steps
//! that get them there. See `docs/development/architecture/agents.md`.
//!
//! **Invariant**: containers that the leader has not observed yet keep their traffic, and delay no other change.

mod container;
pub mod encryption;
pub mod ingress;
pub mod keeper;
pub mod lifecycle;
pub mod problems;
mod report;
mod site_keys;
pub mod sockets;
#[cfg(test)]
mod tests;
mod traffic;
pub mod tunnel;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use flotilla_model::NodeId;
use flotilla_protocol as protocol;
use flotilla_protocol::agent::{Desired, Keys, Kind, Partial as _, Request, Secret};
use flotilla_state::{Cluster, Command};
use serde::Serialize;

pub use self::container::{create_body, link_command, name, tunnel_bind};
pub use self::report::{REPORT_REQUEST, Report, Status, reports};
pub use self::traffic::NodeTraffic;

/// The nodes that need an agent of one kind, each with its configuration.
pub type AgentPlan = BTreeMap<NodeId, Configuration>;

/// The configuration of one agent.
#[derive(Debug, Clone)]
pub enum Configuration {
    /// That of an ingress.
    Ingress(ingress::NodeConfiguration),
    /// That of a tunnel.
    Tunnel(protocol::tunnel::Configuration),
    /// That of a keeper.
    Keeper(protocol::keeper::Configuration),
    /// That of a socket agent.
    Sockets(protocol::sockets::Configuration),
}

impl Configuration {
    /// Returns a value that changes with the content.
    pub fn hash(&self) -> u64 {
        match self {
            Self::Ingress(ingress) => ingress.hash(),
            Self::Tunnel(tunnel) => hash(tunnel),
            Self::Keeper(keeper) => hash(keeper),
            Self::Sockets(sockets) => hash(sockets),
        }
    }

    /// Returns the request that applies it. The leading newline ends any partial line from an earlier connection.
    pub fn request(&self, revision: u64, token: Secret) -> String {
        let line = match self {
            Self::Ingress(ingress) => json(&Request::Configure(Desired {
                revision,
                token,
                configuration: ingress.expand(),
            })),
            Self::Keeper(configuration) => json(&Request::Configure(Desired {
                revision,
                token,
                configuration,
            })),
            Self::Sockets(configuration) => json(&Request::Configure(Desired {
                revision,
                token,
                configuration,
            })),
            Self::Tunnel(configuration) => json(&Request::Configure(Desired {
                revision,
                token,
                configuration,
            })),
        };
        format!("\n{line}\n")
    }

    /// Returns false if the agent must take a part of it from its previous configuration.
    pub fn is_complete(&self) -> bool {
        match self {
            Self::Ingress(ingress) => ingress.is_complete(),
            Self::Tunnel(tunnel) => tunnel.is_complete(),
            Self::Keeper(keeper) => keeper.is_complete(),
            Self::Sockets(sockets) => sockets.is_complete(),
        }
    }

    /// Returns true if other nodes need the agent's public key.
    pub fn needs_key(&self) -> bool {
        match self {
            Self::Ingress(ingress) => ingress.has_relay(),
            Self::Tunnel(_) | Self::Keeper(_) => true,
            Self::Sockets(_) => false,
        }
    }
}

/// Returns the command that records or withdraws an agent's keys, if they have changed. A node cannot claim the key of
/// another one.
pub fn key_change(
    cluster: &Cluster,
    node: NodeId,
    kind: Kind,
    keys: Option<Keys>,
) -> Option<Command> {
    let all = |keys: Keys| keys.next.into_iter().chain([keys.current]);
    let is_taken = |key| {
        let others = cluster.nodes().filter(|other| other.id != node);
        others
            .filter_map(|other| other.keys.get(&kind))
            .flat_map(|it| all(it.keys))
            .any(|it| it == key)
    };
    let known = cluster.node(node)?.keys.get(&kind).map(|it| it.keys);
    (known != keys && !keys.into_iter().flat_map(all).any(is_taken))
        .then_some(Command::SetNodeKeys { node, kind, keys })
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("a configuration is plain data")
}

fn hash(value: &impl Serialize) -> u64 {
    let mut hasher = DefaultHasher::new();
    json(value).hash(&mut hasher);
    hasher.finish()
}
