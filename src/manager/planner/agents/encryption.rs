//! Decides when an existing cluster switches to encryption, and reports what still uses clear text.
//!
//! Until the switch, relays and tunnels run beside the plain paths and carry nothing.
//!
//! **Invariant**: the cluster switches only when every path that it uses is known to work encrypted.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::extensions::labels;
use api_compat::json::view::View as Json;
use api_compat::networks::overlay::with_encryption;
use flotilla_model::inventory::Node;
use flotilla_model::{Network, NetworkId, NodeId, Placement, Service};
use flotilla_protocol::ingress::RELAY_PORT;
use flotilla_protocol::tunnel::{self, LinkState};
use flotilla_state::Command;

use super::ingress::{publishers, remote_address, running, wanted_nodes};
use super::{Report, Status};
use crate::overlay::Program;
use crate::routing;
use crate::view::{View, called, is_internal, overlay};

/// The number of reasons to wait that a warning lists.
const MAX_OBSTACLES: usize = 3;

/// What the node programs have reported. Whatever is missing counts as not working.
#[derive(Debug, Default)]
pub struct Evidence {
    /// The reports of the nodes' ingress.
    pub relays: BTreeMap<NodeId, Option<Report>>,
    /// The reports of their tunnels.
    pub tunnels: BTreeMap<NodeId, Option<Report>>,
    /// The links of each manager, by the words that name it in a message.
    pub managers: BTreeMap<String, Links>,
    /// The switches that can change to encryption.
    pub switches: BTreeSet<(NetworkId, NodeId)>,
}

/// The relays that a manager reaches.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Links {
    /// It opens no published ports.
    Unneeded,
    /// It has not responded.
    Unknown,
    /// Those of these nodes.
    To(BTreeSet<String>),
}

/// Returns the command that switches the cluster to encryption, or the reasons to wait.
pub fn decide(view: &View<'_>, evidence: &Evidence) -> Result<Command, Vec<String>> {
    let mut obstacles = BTreeSet::new();
    let relays: BTreeSet<_> = wanted_nodes(view).into_keys().collect();
    obstacles.extend(
        relays
            .iter()
            .filter_map(|it| of_relay(view, evidence, *it, &relays)),
    );
    let mut networks = BTreeMap::new();
    for network in view.cluster.plain_overlays() {
        let nodes = overlay::overlay_nodes(view, network);
        let of_node = |node: &NodeId| of_member(view, evidence, network, *node, &nodes);
        obstacles.extend(nodes.iter().filter_map(of_node));
        // The stored request was validated when the network was created.
        let spec = with_encryption(network.spec.as_bytes()).ok();
        let spec = spec.and_then(|it| String::from_utf8(it).ok());
        networks.insert(network.id, spec.unwrap_or_else(|| network.spec.clone()));
    }
    match obstacles.is_empty() {
        true => Ok(Command::Encrypt { networks }),
        false => Err(obstacles.into_iter().collect()),
    }
}

/// Returns why the node cannot have the relay that it needs. The manager's own machine needs none while it is the only node.
pub(crate) fn relay_obstacle(view: &View<'_>, node: &Node) -> Option<String> {
    overlay::program_obstacle(view, node, Program::Agents).filter(|_| !is_alone(view, node))
}

/// Returns true if the node's engine can run a relay.
pub fn can_relay(view: &View<'_>, node: NodeId) -> bool {
    let seen = view.inventory.node(node);
    seen.is_some_and(|it| overlay::program_obstacle(view, it, Program::Agents).is_none())
}

fn is_alone(view: &View<'_>, node: &Node) -> bool {
    view.is_single() && remote_address(view, node.info.id).is_none()
}

fn of_relay(
    view: &View<'_>,
    evidence: &Evidence,
    node: NodeId,
    relays: &BTreeSet<NodeId>,
) -> Option<String> {
    let name = view.node_name(node);
    let Some(seen) = view.inventory.node(node).filter(|it| it.is_up()) else {
        return Some(down(&name));
    };
    if let Some(why) = overlay::program_obstacle(view, seen, Program::Agents) {
        return (!is_alone(view, seen)).then(|| format!("node {name} has no relay, because {why}"));
    }
    let report = evidence.relays.get(&node).and_then(Option::as_ref);
    let Some(status) = report.and_then(Status::of_ingress) else {
        return Some(format!("the relay of node {name} does not run yet"));
    };
    let others = relays.iter().copied();
    let missing = others
        .filter(|it| *it != node && view.is_up(*it) && !status.linked.contains(&it.to_string()));
    let missing = view.node_names(missing);
    if !missing.is_empty() {
        return Some(format!(
            "node {name} does not reach {missing}: open TCP port {RELAY_PORT} between them"
        ));
    }
    let mut managers = evidence.managers.iter();
    managers.find_map(|(manager, links)| match links {
        Links::Unknown => Some(format!(
            "{manager} does not respond: start it, or remove it with `flotilla manager rm`"
        )),
        Links::To(nodes) if !nodes.contains(&node.to_string()) => Some(format!(
            "{manager} does not reach node {name}: open TCP port {RELAY_PORT} there"
        )),
        Links::To(_) | Links::Unneeded => None,
    })
}

fn of_member(
    view: &View<'_>,
    evidence: &Evidence,
    network: &Network,
    node: NodeId,
    members: &BTreeSet<NodeId>,
) -> Option<String> {
    let name = view.node_name(node);
    if !view.is_up(node) {
        return Some(down(&name));
    }
    if !evidence.switches.contains(&(network.id, node)) {
        return Some(format!(
            "a switch on node {name} has not been upgraded yet, or cannot create a TUN device: run `modprobe tun` there"
        ));
    }
    if view.is_single() {
        return None;
    }
    let report = evidence.tunnels.get(&node).and_then(Option::as_ref);
    let Some(Status::Tunnel(status)) = report.and_then(|it| it.status.as_ref()) else {
        return Some(format!("the tunnel of node {name} does not run yet"));
    };
    if let Some(why) = &status.problem {
        return Some(format!("the tunnel of node {name} has failed: {why}"));
    }
    let is_linked = |peer: NodeId| {
        let link = status.peers.get(&view.node_name(peer));
        link.is_some_and(|it| it.state == LinkState::Established)
    };
    let peers = members.iter().copied();
    let missing =
        view.node_names(peers.filter(|it| *it != node && view.is_up(*it) && !is_linked(*it)));
    (!missing.is_empty()).then(|| {
        let port = tunnel::PORT;
        format!("node {name} does not reach {missing}: open UDP port {port} between them")
    })
}

fn down(name: &str) -> String {
    format!("node {name} is down: start it, or remove it with `flotilla node rm {name}`")
}

/// Returns the warning about the relays that run, but that this manager does not reach.
pub fn unreached_relays(view: &View<'_>, linked: &BTreeSet<String>) -> Option<String> {
    let nodes = view.cluster.nodes().map(|it| it.id);
    let unreached = view.node_names(nodes.filter(|node| {
        view.is_up(*node)
            && routing::relay_key(view.cluster, *node).is_some()
            && !linked.contains(&node.to_string())
    }));
    (!unreached.is_empty() && !view.cluster.awaits_encryption()).then(|| {
        format!("this manager cannot forward published ports to {unreached}: open TCP port {RELAY_PORT} there, {}", tunnel::WITHOUT_ENCRYPTION)
    })
}

/// Returns the warnings about clear text. `obstacles` are the lasting reasons from [`decide`].
pub fn warnings(view: &View<'_>, obstacles: &[String]) -> Vec<String> {
    let mut warnings = BTreeSet::new();
    if view.cluster.awaits_encryption() {
        let next = match obstacles {
            [] => "the cluster switches by itself once it has checked the paths".to_owned(),
            _ => {
                let shown = obstacles[..obstacles.len().min(MAX_OBSTACLES)].join("; ");
                format!(
                    "{shown}; or, on a network that you trust, run `flotilla settings encryption=off`"
                )
            }
        };
        warnings.insert(format!(
            "traffic between hosts is not encrypted yet: {next}"
        ));
    }
    for service in publishers(view) {
        let name = &service.name;
        let mut ports = running(view, service).flat_map(|it| it.ingress.iter().flatten());
        let fault =
            if routing::is_encrypted(view.cluster, service) && ports.any(|it| !it.is_private) {
                "accept unencrypted connections"
            } else if is_on_default_bridge(view, service) {
                "join the default bridge, although their networks are internal"
            } else {
                continue;
            };
        warnings.insert(format!(
            "tasks of service {name} still {fault}: run `docker service update --force {name}`"
        ));
    }
    for (placement, _) in view.cluster.routed_containers() {
        let mut ports = placement.backend_ports();
        if routing::are_encrypted(view.cluster, placement.networks.iter().copied())
            && ports.any(|claim| claim.port.address.is_none())
        {
            warnings.insert(exposed_container(view, placement));
        }
    }
    warnings.into_iter().collect()
}

/// Returns true if an earlier version has added the default bridge to a task that has only internal networks.
fn is_on_default_bridge(view: &View<'_>, service: &Service) -> bool {
    let networks = &service.spec.networks;
    !networks.is_empty()
        && networks
            .iter()
            .all(|it| called(view.cluster, &it.target).is_some_and(|it| is_internal(it)))
        && running(view, service).any(|task| {
            let item = task.list_item();
            let item = Json::parse(&item);
            item.is_ok_and(|it| it.at(&["NetworkSettings", "Networks", "bridge"]).is_some())
        })
}

fn exposed_container(view: &View<'_>, placement: &Placement) -> String {
    let container = placement.container.and_then(|it| view.inventory.get(&it));
    let label = |name| Some(container.as_ref()?.label(name)?.to_string());
    match label(labels::COMPOSE_PROJECT).zip(label(labels::COMPOSE_SERVICE)) {
        Some((project, service)) => format!(
            "service {service} of project {project} still accepts unencrypted connections: run `docker compose -p {project} up -d --force-recreate --no-deps {service}`"
        ),
        None => format!(
            "container {0} still accepts unencrypted connections: remove it with `docker rm -f {0}`, which deletes its files outside volumes, and run it again",
            placement.name
        ),
    }
}
