//! Checks the ingress and tunnel agents on the engines.

use std::collections::BTreeSet;
use std::sync::Arc;

use fake_engine::agents::Agent;
use flotilla_protocol::agent::{Kind, Phase, PublicKey};

use crate::agents::require;
use crate::client::COMPOSE_PORT;
use crate::host::Host;
use crate::world::World;

/// Returns each host's only agent of a kind.
pub(crate) fn active_agents(hosts: &[Arc<Host>], kind: Kind) -> Result<Vec<Agent>, String> {
    let of_hosts = hosts.iter().map(|host| {
        let containers = host.engine.containers().into_iter();
        let all =
            containers.filter_map(|container| Some((container.phase.is_up(), container.agent?)));
        let all: Vec<_> = all.filter(|(_, agent)| agent.kind == kind).collect();
        match &all[..] {
            [(true, only)] if only.phase == Phase::Active => Ok(Agent::clone(only)),
            all => Err(format!(
                "{} lacks a single active {kind}: {all:?}",
                host.name
            )),
        }
    });
    of_hosts.collect()
}

/// Checks that an encrypted service has this many running tasks, and that every ingress routes to exactly those.
pub(crate) fn check_routes(world: &World, service: &str, replicas: usize) -> Result<(), String> {
    let prefix = format!("{service}.");
    let containers = world.hosts.iter().flat_map(|host| host.engine.containers());
    let tasks = containers
        .filter(|container| container.phase.is_up() && container.name.starts_with(&prefix));
    let tasks: BTreeSet<_> = tasks.map(|task| format!("{:.16}", task.id)).collect();
    require(
        tasks.len() == replicas,
        &format!("{service} lacks tasks: only {tasks:?} run"),
    )?;
    let agents = active_agents(&world.hosts, Kind::Ingress)?;
    let keys: BTreeSet<_> = agents
        .iter()
        .map(|agent| agent.keys.map(|keys| keys.current))
        .collect();
    for configuration in agents
        .iter()
        .map(|agent| agent.ingress().unwrap_or_default())
    {
        // The workload that deploys with Compose checks its own port.
        let ports = configuration
            .ports
            .iter()
            .filter(|port| port.id.number != COMPOSE_PORT);
        let services = ports.flat_map(|port| &port.services);
        let routed: BTreeSet<_> = services
            .flat_map(|service| &service.backends)
            .filter(|backend| backend.accepts && backend.is_relayed)
            .map(|backend| backend.container.to_string())
            .collect();
        let known: BTreeSet<_> = configuration.nodes.values().map(|node| node.key).collect();
        require(
            (&routed, &known) == (&tasks, &keys),
            &format!("outdated: {configuration:?}"),
        )?;
    }
    Ok(())
}

/// Checks that the tunnels of these hosts accept each other's keys. Returns the keys that they use.
pub(crate) fn check_keys(hosts: &[Arc<Host>]) -> Result<BTreeSet<PublicKey>, String> {
    let agents = active_agents(hosts, Kind::Tunnel)?;
    let in_use: BTreeSet<_> = agents
        .iter()
        .filter_map(|agent| Some(agent.keys?.current))
        .collect();
    for agent in &agents {
        let peers = agent.tunnel().unwrap_or_default().peers.into_values();
        let keys = peers.map(|peer| peer.keys).chain(agent.keys);
        let accepted = keys
            .flat_map(|keys| [Some(keys.current), keys.next])
            .flatten();
        require(
            in_use.is_subset(&accepted.collect()),
            "a tunnel uses a key that a peer lacks",
        )?;
    }
    Ok(in_use)
}
