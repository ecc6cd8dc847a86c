//! Networks and their endpoints.
//!
//! **Invariant**: only running containers keep a network in use. Stopped ones merely refer to it.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use flotilla_protocol::Subnet;
use serde_json::Value;

use crate::{ApiError, Engine, State, pairs, render, text};

/// The network of containers that specify none.
const DEFAULT: &str = "bridge";
/// The number of the last default address pool.
const LAST_POOL: u64 = 47;

/// A network.
#[derive(Debug, Clone)]
pub struct Network {
    /// Its ID: 64 hexadecimal digits.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its labels.
    pub labels: Vec<(String, String)>,
    pub(super) driver: String,
    /// Its subnet. The `none` and `host` networks have none.
    pub(super) subnet: Option<String>,
    /// The allocation range, if the client set one. Otherwise addresses are derived from container numbers.
    pub(super) range: Option<Range>,
    pub(super) created_nanos: i64,
}

/// An allocation range and its reserved addresses.
#[derive(Debug, Clone)]
pub(super) struct Range {
    block: Subnet,
    kept: BTreeSet<Ipv4Addr>,
}

/// A container's attachment to a network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Attachment {
    /// The network's name.
    pub name: String,
    /// The network's ID. Before its first start, a container may have only the name.
    pub id: String,
    /// The static address that the client requested.
    pub static_address: Option<Ipv4Addr>,
    /// The running container's address, if the network has a range.
    pub address: Option<Ipv4Addr>,
}

/// Returns the network mode of a create request.
pub(super) fn mode(body: &Value) -> String {
    match body["HostConfig"]["NetworkMode"].as_str() {
        None | Some("" | "default") => DEFAULT.to_owned(),
        Some(mode) => mode.to_owned(),
    }
}

/// Returns the network attachments of a create request.
pub(super) fn joined(body: &Value) -> Vec<Attachment> {
    let endpoints = body["NetworkingConfig"]["EndpointsConfig"].as_object();
    let named = endpoints.into_iter().flatten().map(|(name, endpoint)| {
        let name = if name == "default" { DEFAULT } else { name };
        Attachment {
            name: name.to_owned(),
            id: text(&endpoint["NetworkID"]),
            static_address: static_address(endpoint),
            address: None,
        }
    });
    let named: Vec<_> = named.collect();
    let mode = mode(body);
    if named.is_empty() && !mode.starts_with("container:") {
        return vec![Attachment {
            name: mode,
            ..Attachment::default()
        }];
    }
    named
}

impl Engine {
    /// Returns all networks except the predefined ones.
    #[must_use]
    pub fn networks(&self) -> Vec<Network> {
        let state = self.lock();
        let all = state.networks.values();
        all.filter(|network| !is_predefined(&network.name))
            .cloned()
            .collect()
    }

    /// Returns the name of the network with this ID.
    pub fn network_name(&self, id: &str) -> Option<String> {
        let state = self.lock();
        state.networks.get(id).map(|network| network.name.clone())
    }

    pub(super) fn list_networks(&self) -> String {
        let state = self.lock();
        let all = state.networks.values();
        let items: Vec<_> = all.map(|network| render::network(network, "")).collect();
        format!("[{}]\n", items.join(","))
    }

    pub(super) fn inspect_network(&self, reference: &str) -> Result<String, ApiError> {
        let state = self.lock();
        let network = state.resolve_network(reference)?;
        let members = state.members(&network.id);
        let members = members.map(|container| render::member(container, network));
        let members: Vec<_> = members.collect();
        Ok(render::network(network, &members.join(",")))
    }

    /// Creates a network and returns its ID.
    pub fn create_network(&self, body: &Value) -> Result<String, ApiError> {
        let mut state = self.lock();
        let name = text(&body["Name"]);
        if state.networks.values().any(|network| network.name == name) {
            return Err((409, format!("network with name {name} already exists")));
        }
        let driver = match body["Driver"].as_str() {
            None | Some("") => DEFAULT.to_owned(),
            Some(driver) => driver.to_owned(),
        };
        let subnet = state.subnet(&body["IPAM"]["Config"][0]["Subnet"])?;
        let id = state.fresh_id();
        let created_nanos = state.tick();
        let network = Network {
            id: id.clone(),
            name,
            labels: pairs(&body["Labels"]),
            driver,
            range: range(&body["IPAM"]["Config"][0]),
            subnet: Some(subnet),
            created_nanos,
        };
        state.networks.insert(id.clone(), network.clone());
        state.network_event(&network, "create", None);
        Ok(id)
    }

    pub(super) fn remove_network(&self, reference: &str) -> Result<(), ApiError> {
        let mut state = self.lock();
        let network = state.resolve_network(reference)?.clone();
        let name = &network.name;
        if is_predefined(name) {
            let reason = format!("{name} is a pre-defined network and cannot be removed");
            return Err((403, reason));
        }
        let members = state.members(&network.id);
        let members = members.map(|container| {
            let endpoint = &render::endpoint(container, &network)[..12];
            format!("name:\"{}\" id:\"{endpoint}\"", container.name)
        });
        let members: Vec<_> = members.collect();
        if !members.is_empty() {
            let members = members.join(", ");
            let reason = format!("network {name} has active endpoints ({members})");
            return Err((403, format!("error while removing network: {reason}")));
        }
        state.networks.remove(&network.id);
        state.network_event(&network, "destroy", None);
        Ok(())
    }

    pub(super) fn connect(&self, reference: &str, body: &Value) -> Result<(), ApiError> {
        let mut state = self.lock();
        let container = state.resolve_container(&text(&body["Container"]))?;
        let id = container.id.clone();
        let name = container.name.clone();
        let is_up = container.phase.is_up();
        let joined = match state.resolve_network(reference) {
            Ok(network) => Attachment {
                name: network.name.clone(),
                id: match is_up {
                    true => network.id.clone(),
                    false => text(&body["EndpointConfig"]["NetworkID"]),
                },
                static_address: static_address(&body["EndpointConfig"]),
                address: match is_up {
                    true => state.free_address(network, static_address(&body["EndpointConfig"]))?,
                    false => None,
                },
            },
            Err(missing) if is_up => return Err(missing),
            // The engine resolves the network when the container starts.
            Err(_) => Attachment {
                name: reference.to_owned(),
                static_address: static_address(&body["EndpointConfig"]),
                ..Attachment::default()
            },
        };
        let joins = |container: &crate::Container| {
            let mut all = container.networks.iter();
            all.position(|known| known.name == joined.name)
        };
        let Some(container) = state.containers.get_mut(&id) else {
            return Ok(());
        };
        match joins(container) {
            Some(_) if is_up => {
                let network = &joined.name;
                let reason =
                    format!("endpoint with name {name} already exists in network {network}");
                return Err((403, reason));
            }
            Some(at) => container.networks[at] = joined,
            None => container.networks.push(joined.clone()),
        }
        if is_up && let Ok(network) = state.resolve_network(reference).cloned() {
            state.network_event(&network, "connect", Some(&id));
        }
        Ok(())
    }

    pub(super) fn disconnect(&self, reference: &str, body: &Value) -> Result<(), ApiError> {
        let mut state = self.lock();
        let container = text(&body["Container"]);
        let force = body["Force"].as_bool().unwrap_or_default();
        let entry = match state.resolve_container(&container) {
            Ok(entry) => entry,
            // A removed container leaves no stale endpoint in this engine.
            Err(_) if force => {
                state.resolve_network(reference)?;
                return Err((404, format!("endpoint {container} not found")));
            }
            Err(missing) => return Err(missing),
        };
        let id = entry.id.clone();
        let is_up = entry.phase.is_up();
        let network = state.resolve_network(reference).cloned();
        let name = match &network {
            Ok(network) => network.name.clone(),
            Err(missing) if is_up && !force => return Err(missing.clone()),
            Err(_) => reference.to_owned(),
        };
        let is_in = |joined: &Attachment| joined.name == name;
        if !state.resolve_container(&id)?.networks.iter().any(is_in) {
            let the = if is_up { "" } else { "the " };
            let reason = format!("container {id} is not connected to {the}network {name}");
            return Err((500, reason));
        }
        if let Some(entry) = state.containers.get_mut(&id) {
            entry.networks.retain(|joined| !is_in(joined));
        }
        if let Ok(network) = network
            && is_up
        {
            state.network_event(&network, "disconnect", Some(&id));
        }
        Ok(())
    }
}

impl State {
    /// An engine creates its default bridge again whenever it starts. Here it keeps its ID.
    pub(super) fn recreate_default_bridge(&mut self) {
        let at = self.tick();
        if let Some(bridge) = self.networks.values_mut().find(|one| one.name == DEFAULT) {
            bridge.created_nanos = at;
        }
    }

    /// Adds the predefined networks.
    pub(super) fn add_predefined(&mut self, created_nanos: i64) {
        let [none, host, bridge] = render::network_ids(self.engine);
        for (id, name, driver) in [
            (none, "none", "null"),
            (host, "host", "host"),
            (bridge, DEFAULT, DEFAULT),
        ] {
            let network = Network {
                id: id.clone(),
                name: name.to_owned(),
                labels: Vec::new(),
                driver: driver.to_owned(),
                subnet: (name == DEFAULT).then(|| pool(17)),
                range: None,
                created_nanos,
            };
            self.networks.insert(id, network);
        }
    }

    pub(super) fn resolve_network(&self, reference: &str) -> Result<&Network, ApiError> {
        let all = || self.networks.values();
        let by_id = self.networks.get(reference);
        let by_name = || all().find(|network| network.name == reference);
        let by_prefix = || {
            let is_prefix = |network: &&Network| network.id.starts_with(reference);
            all().find(is_prefix).filter(|_| !reference.is_empty())
        };
        let found = by_id.or_else(by_name).or_else(by_prefix);
        found.ok_or_else(|| (404, format!("network {reference} not found")))
    }

    /// Attaches a starting container to its networks, and fails if one is missing. A network that it joined before is
    /// resolved by ID, so a new network with the same name does not match.
    pub(super) fn join(&mut self, container: &str) -> Result<(), ApiError> {
        let entry = self.resolve_container(container)?;
        if let Some(other) = entry.network_mode.strip_prefix("container:")
            && !self.resolve_container(other)?.phase.is_up()
        {
            let reason = format!("cannot join network of a non running container: {other}");
            return Err((409, reason));
        }
        let joins = &entry.networks;
        let look_up = |joined: &Attachment| {
            let is_known = !joined.id.is_empty() && !is_predefined(&joined.name);
            let reference = if is_known { &joined.id } else { &joined.name };
            let network = self.resolve_network(reference)?;
            Ok(Attachment {
                name: network.name.clone(),
                id: network.id.clone(),
                static_address: joined.static_address,
                address: self.free_address(network, joined.static_address)?,
            })
        };
        let joined = joins.iter().map(look_up).collect::<Result<_, ApiError>>()?;
        if let Some(entry) = self.containers.get_mut(container) {
            entry.networks = joined;
        }
        Ok(())
    }

    /// Emits a connect or disconnect event for each network of a container.
    pub(super) fn network_events(&mut self, container: &str, action: &str) {
        let entry = self.containers.get(container);
        let joined = entry
            .map(|entry| entry.networks.clone())
            .unwrap_or_default();
        for joined in joined {
            if let Some(network) = self.networks.get(&joined.id).cloned() {
                self.network_event(&network, action, Some(container));
            }
        }
    }

    fn network_event(&mut self, network: &Network, action: &str, container: Option<&str>) {
        let container = container.map(|id| ("container", id));
        let named = [("name", &*network.name), ("type", &*network.driver)];
        let attributes: Vec<_> = container.into_iter().chain(named).collect();
        self.event("network", action, &network.id, &attributes);
    }

    /// Returns the requested address, or a free one from the network's range. `None` if there is neither a request nor
    /// a range.
    fn free_address(
        &self,
        network: &Network,
        static_address: Option<Ipv4Addr>,
    ) -> Result<Option<Ipv4Addr>, ApiError> {
        let Some(range) = &network.range else {
            return Ok(static_address);
        };
        let joined = self
            .members(&network.id)
            .flat_map(|container| &container.networks);
        let used = joined.filter(|joined| joined.id == network.id);
        let used: BTreeSet<_> = used.filter_map(|joined| joined.address).collect();
        if let Some(static_address) = static_address {
            let reason = || (403, "Address already in use".to_owned());
            return match used.contains(&static_address) {
                true => Err(reason()),
                false => Ok(Some(static_address)),
            };
        }
        let all = u32::from(range.block.first()) + 1..u32::from(range.block.last());
        let mut free = all.map(Ipv4Addr::from);
        let free = free.find(|address| !used.contains(address) && !range.kept.contains(address));
        let reason = "no available IPv4 addresses on this network's address pools";
        free.map(Some).ok_or_else(|| (500, reason.to_owned()))
    }

    fn members(&self, network: &str) -> impl Iterator<Item = &crate::Container> {
        let up = self
            .containers
            .values()
            .filter(|container| container.phase.is_up());
        up.filter(move |container| container.networks.iter().any(|joined| joined.id == network))
    }

    /// Returns the requested subnet, or the next free default pool.
    fn subnet(&self, wanted: &Value) -> Result<String, ApiError> {
        let is_free = |subnet: &String| {
            let mut all = self.networks.values();
            all.all(|network| network.subnet.as_ref() != Some(subnet))
        };
        if let Some(wanted) = wanted.as_str() {
            // Only identical subnets conflict; partial overlaps are not detected.
            let wanted = Some(wanted.to_owned()).filter(is_free);
            let reason = "invalid pool request: Pool overlaps with other one on this address space";
            return wanted.ok_or_else(|| (403, reason.to_owned()));
        }
        let reason = "all predefined address pools have been fully subnetted";
        let free = (17..=LAST_POOL).map(pool).find(is_free);
        free.ok_or_else(|| (400, reason.to_owned()))
    }
}

/// Returns the static address in an endpoint configuration.
fn static_address(endpoint: &Value) -> Option<Ipv4Addr> {
    let address = endpoint["IPAMConfig"]["IPv4Address"].as_str()?;
    address.parse().ok()
}

fn range(config: &Value) -> Option<Range> {
    let reserved = pairs(&config["AuxiliaryAddresses"]).into_iter();
    let reserved = reserved.map(|(_, address)| address);
    let kept = reserved.chain([text(&config["Gateway"])]);
    Some(Range {
        block: config["IPRange"].as_str()?.parse().ok()?,
        kept: kept.filter_map(|address| address.parse().ok()).collect(),
    })
}

fn is_predefined(name: &str) -> bool {
    matches!(name, "none" | "host" | DEFAULT)
}

/// Returns the default address pool with this number.
fn pool(number: u64) -> String {
    match number {
        ..32 => format!("172.{number}.0.0/16"),
        _ => format!("192.168.{}.0/20", (number - 32) * 16),
    }
}
