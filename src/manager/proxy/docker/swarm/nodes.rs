//! `/nodes…`: presents engines and managers as swarm nodes.
//!
//! An engine is a worker. A manager and an engine on one host form one node; a standalone manager is a node without
//! tasks. Each manager's host is in the replicated state, so all managers return the same list.
//!
//! **Invariant**: each manager is listed under the node ID that it reports in `docker info`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use api_compat::json::view as json_view;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::{self, Filters};
use api_compat::protocol::route::Operation;
use api_compat::swarm::filter;
use api_compat::swarm::requests::NodeUpdate;
use api_compat::swarm::responses::{self, Availability, GenericResource, Meta, NodeState, Role};
use flotilla_engine::Host;
use flotilla_model::NodeId;
use flotilla_model::admin_api::ManagerRole;
use flotilla_model::inventory::Liveness;
use flotilla_peers::Known;
use flotilla_planner::requests::nodes::update::NodeChange;
use http::StatusCode;
use jiff::Timestamp;

use super::lookup::{Named, find};
use super::version_in;
use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome, from_manager};

/// Shown for a node whose IP address is not known, as swarm mode does.
const UNKNOWN_ADDRESS: &str = "0.0.0.0";

/// The version that nodes without an engine show.
const PRODUCT_VERSION: &str = concat!("Flotilla ", env!("CARGO_PKG_VERSION"));

/// An engine, a manager, or both on one host.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    id: String,
    name: String,
    /// The time of the last status change.
    since: Timestamp,
    engine: Option<(Arc<flotilla_model::Node>, Arc<Host>)>,
    manager: Option<Known>,
}

impl Named for &Entry {
    fn id(&self) -> String {
        self.id.clone()
    }

    fn name(&self) -> &str {
        &self.name
    }
}

/// Handles requests for nodes.
pub(super) async fn handle(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let all = entries(proxy);
    if exchange.route.operation == Operation::NodeList {
        return list(&all, &exchange);
    }
    let entry = find("node", exchange.name(), all.iter())?.clone();
    match exchange.route.operation {
        Operation::NodeUpdate => update(proxy, exchange, entry).await,
        Operation::NodeRemove => remove(proxy, exchange, entry).await,
        _ => Ok(reply::json(StatusCode::OK, entry.json())),
    }
}

/// Returns all nodes: engines by name, then standalone managers.
pub(super) fn entries(proxy: &Proxy) -> Vec<Entry> {
    let cluster = proxy.manager.cluster();
    let mut managers: BTreeMap<Option<NodeId>, Vec<Known>> = BTreeMap::new();
    for manager in all_managers(proxy) {
        let colocated = cluster.node_of_manager(manager.id);
        managers
            .entry(colocated.map(|node| node.id))
            .or_default()
            .push(manager);
    }
    let engines = proxy.fleet.by_name().into_iter();
    let engines = engines.filter_map(|host| Some((cluster.node(host.info.id)?.clone(), host)));
    let mut entries: Vec<_> = engines
        .map(|(node, host)| Entry {
            id: node.id.to_string(),
            name: node.name.to_string(),
            since: node.since,
            manager: managers.get_mut(&Some(node.id)).and_then(Vec::pop),
            engine: Some((node, host)),
        })
        .collect();
    let alone = managers.into_values().flatten();
    let swarm = cluster.swarm().map(|swarm| swarm.created_at);
    entries.extend(alone.map(|manager| Entry {
        id: manager.id.to_string(),
        since: swarm.unwrap_or(Timestamp::UNIX_EPOCH),
        name: host_of(&manager).unwrap_or_else(|| proxy.settings.cluster_name.clone()),
        engine: None,
        manager: Some(manager),
    }));
    entries
}

/// Returns the entry of this manager.
pub(super) fn own<'a>(proxy: &Proxy, all: &'a [Entry]) -> Option<&'a Entry> {
    let me = proxy.manager.id();
    let is_own = |entry: &&Entry| entry.manager.as_ref().is_some_and(|it| it.id == me);
    all.iter().find(is_own)
}

fn all_managers(proxy: &Proxy) -> Vec<Known> {
    let listed = proxy.settings.managers.as_ref().map(|all| all.list());
    let alone = || Known {
        id: proxy.manager.id(),
        address: None,
        role: ManagerRole::Leader,
        reachable: true,
        behind: None,
        is_older: false,
        build: None,
    };
    listed
        .filter(|all| !all.is_empty())
        .unwrap_or_else(|| vec![alone()])
}

/// Returns the address of a manager without its port.
fn host_of(manager: &Known) -> Option<String> {
    let (host, _) = manager.address.as_deref()?.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']']).to_owned())
}

/// Returns the IP address at which an engine's host is reached.
fn address_of(host: &Host) -> String {
    let fallback = match host.info.endpoint.published_address() {
        Some(address) if address.parse::<IpAddr>().is_ok() => address,
        Some(_) => UNKNOWN_ADDRESS,
        None => "127.0.0.1",
    };
    host.info.address.as_deref().unwrap_or(fallback).to_owned()
}

fn list(all: &[Entry], exchange: &Exchange) -> Outcome {
    let filters = Filters::parse(exchange.query()?.text("filters"))?;
    filters.validate(filters::NODES)?;
    let wanted = filter::Nodes::parse(&filters)?;
    let json: Vec<_> = all
        .iter()
        .filter(|entry| entry.is_wanted(&wanted))
        .map(Entry::json)
        .collect();
    Ok(reply::json(StatusCode::OK, format!("[{}]", json.join(","))))
}

async fn update(proxy: &Proxy, mut exchange: Exchange, entry: Entry) -> Outcome {
    let version = version_in(&exchange, "node")?;
    let body = exchange.read_json().await?;
    let wanted = NodeUpdate::parse(&String::from_utf8_lossy(&body), &entry.name)?;
    if wanted.role != entry.role() {
        return Err(ApiError::not_implemented(
            "a node's role cannot be changed: `flotilla serve --join` makes a machine a manager, and `flotilla node \
             add` adds an engine",
        ));
    }
    let Some((node, _)) = &entry.engine else {
        return Err(ApiError::not_implemented(format!(
            "node {} is a manager without an engine: it has no labels and runs no tasks",
            entry.name
        )));
    };
    let availability = match wanted.availability {
        Availability::Active => flotilla_model::Availability::Active,
        Availability::Pause => flotilla_model::Availability::Pause,
        Availability::Drain => flotilla_model::Availability::Drain,
    };
    if version != entry.version() {
        let matches_request = node.availability == availability && node.labels == wanted.labels;
        // An earlier leader has applied the update.
        if exchange.attempt.is_repeated && matches_request {
            return Ok(reply::status(StatusCode::OK));
        }
        return Err(reply::out_of_sequence());
    }
    let gone = |key: &&String| !wanted.labels.contains_key(*key);
    let mut change = NodeChange {
        availability: Some(availability),
        remove_labels: node.labels.keys().filter(gone).cloned().collect(),
        add_labels: wanted.labels,
        ..NodeChange::default()
    };
    change
        .add_labels
        .retain(|key, value| node.labels.get(key) != Some(value));
    flotilla_planner::access::operator::check_node_change(&exchange.peer.caller, &change)?;
    let updated = proxy.manager.nodes.update_node(node.id, change).await;
    updated.map_err(from_manager)?;
    Ok(reply::status(StatusCode::OK))
}

async fn remove(proxy: &Proxy, exchange: Exchange, entry: Entry) -> Outcome {
    let force = exchange.query()?.bool("force");
    let Some((node, host)) = entry.engine.filter(|_| entry.manager.is_none()) else {
        return Err(ApiError::bad_parameter(format!(
            "node {} is a cluster manager and is a member of the raft cluster: `flotilla manager rm` removes it",
            entry.id
        )));
    };
    if host.is_up() && !force {
        return Err(ApiError::bad_parameter(format!(
            "node {} is not down and can't be removed",
            entry.id
        )));
    }
    let removed = proxy.manager.remove_node(node.id, force).await;
    removed.map_err(from_manager)?;
    Ok(reply::status(StatusCode::OK))
}

impl Entry {
    /// Returns the node ID.
    pub(super) fn id(&self) -> &str {
        &self.id
    }

    /// Returns the manager's address and port, or an empty string.
    pub(super) fn address(&self) -> String {
        let manager = self.manager.as_ref().and_then(|it| it.address.clone());
        manager.unwrap_or_default()
    }

    /// Returns the IP address of its host.
    pub(super) fn host(&self) -> String {
        let engine = self.engine.as_ref().map(|(_, host)| address_of(host));
        let manager =
            || host_of(self.manager.as_ref()?).filter(|host| host.parse::<IpAddr>().is_ok());
        engine
            .or_else(manager)
            .unwrap_or_else(|| UNKNOWN_ADDRESS.to_owned())
    }

    /// Returns true if it is a manager.
    pub(super) fn is_manager(&self) -> bool {
        let node = self.engine.as_ref().map(|(node, _)| node);
        node.is_none_or(|node| node.is_manager())
    }

    fn role(&self) -> Role {
        match self.is_manager() {
            true => Role::Manager,
            false => Role::Worker,
        }
    }

    /// Returns a hash of the settings that clients can update.
    fn version(&self) -> u64 {
        let Some((node, _)) = &self.engine else {
            return 1;
        };
        let settings = format!("{:?} {:?}", node.availability, node.labels);
        // FNV-1a, truncated to JavaScript's safe integer range.
        let hash = settings
            .bytes()
            .fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
                (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
            });
        hash >> 12
    }

    fn is_wanted(&self, wanted: &filter::Nodes) -> bool {
        let none = BTreeMap::new();
        let facts = self.engine.as_ref().map(|(_, host)| host.facts());
        wanted.matches(&filter::Node {
            id: &self.id,
            hostname: &self.name,
            engine_labels: facts.as_ref().map_or(&none, |facts| &facts.labels),
            labels: self.engine.as_ref().map_or(&none, |(node, _)| &node.labels),
            role: match self.role() {
                Role::Manager => "manager",
                Role::Worker => "worker",
            },
        })
    }

    fn json(&self) -> String {
        match &self.engine {
            Some((node, host)) => self.engine_json(node, host),
            None => self.manager_json(),
        }
    }

    fn manager_status(&self) -> Option<responses::ManagerStatus<'_>> {
        let manager = self.manager.as_ref()?;
        Some(responses::ManagerStatus {
            leader: manager.role == ManagerRole::Leader,
            reachability: manager.reachable,
            address: manager.address.as_deref().unwrap_or_default(),
        })
    }

    fn meta(&self) -> Meta<'_> {
        Meta {
            id: &self.id,
            version: self.version(),
            created_at: self.since,
            updated_at: self.since,
        }
    }

    fn engine_json(&self, node: &flotilla_model::Node, host: &Host) -> String {
        let facts = host.facts();
        let health = host.health();
        let info = json_view::View::parse(&facts.info).ok();
        let architecture = info.map(|info| info.text_of("Architecture").into_owned());
        let generic = node.generic();
        responses::json(&responses::Node {
            meta: self.meta(),
            spec: responses::NodeSpec {
                name: "",
                labels: &node.labels,
                role: self.role(),
                availability: match node.availability {
                    flotilla_model::Availability::Active => Availability::Active,
                    flotilla_model::Availability::Pause => Availability::Pause,
                    flotilla_model::Availability::Drain => Availability::Drain,
                },
            },
            description: responses::NodeDescription {
                hostname: &self.name,
                architecture: architecture.as_deref().unwrap_or_default(),
                os: &facts.os,
                cpu_nanos: facts.capacity.cpu_nanos,
                memory_bytes: facts.capacity.memory_bytes,
                generic: generic
                    .iter()
                    .map(|(kind, value)| GenericResource::Discrete { kind, value })
                    .collect(),
                engine_version: &facts.version,
                engine_labels: &facts.labels,
                plugins: Vec::new(),
            },
            status: responses::NodeStatus {
                state: match health.liveness {
                    Liveness::Down => NodeState::Down,
                    Liveness::Ready | Liveness::Suspect => NodeState::Ready,
                },
                message: &health.reason,
                address: &address_of(host),
            },
            manager_status: self.manager_status(),
        })
    }

    fn manager_json(&self) -> String {
        let none = BTreeMap::new();
        let is_reachable = self.manager.as_ref().is_some_and(|it| it.reachable);
        responses::json(&responses::Node {
            meta: self.meta(),
            spec: responses::NodeSpec {
                name: "",
                labels: &none,
                role: Role::Manager,
                availability: Availability::Drain,
            },
            description: responses::NodeDescription {
                hostname: &self.name,
                architecture: std::env::consts::ARCH,
                os: std::env::consts::OS,
                cpu_nanos: 0,
                memory_bytes: 0,
                generic: Vec::new(),
                engine_version: PRODUCT_VERSION,
                engine_labels: &none,
                plugins: Vec::new(),
            },
            status: responses::NodeStatus {
                state: match is_reachable {
                    true => NodeState::Ready,
                    false => NodeState::Down,
                },
                message: "",
                address: &self.host(),
            },
            manager_status: self.manager_status(),
        })
    }
}
