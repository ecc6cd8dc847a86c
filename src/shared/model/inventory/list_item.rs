//! Extracts names, ports, networks, volumes and labels from an item of an engine's container list.

use std::net::IpAddr;

use api_compat::containers::compose;
use api_compat::containers::list_item::{ItemFields, Mount, Network, Port};
use api_compat::containers::published_ports::is_reached_at;
use api_compat::extensions::client_files::COPY_PREFIX;
use api_compat::extensions::dns_names::RequestedDns;
use api_compat::extensions::internal_objects::INGRESS_BRIDGE;
use api_compat::extensions::labels;
use api_compat::json::view::View;
use api_compat::swarm::task_files;

use super::NodeInfo;
use super::container::{Ingress, Membership, label_hash};
use crate::{NetworkId, Protocol, PublishedPort};

pub(super) fn own_names(head: &ItemFields<'_>) -> Box<[Box<str>]> {
    let own = bare_names(head).filter(|name| !name.contains('/'));
    own.map(Box::from).collect()
}

pub(super) fn link_names(head: &ItemFields<'_>) -> Box<[Box<str>]> {
    let links = bare_names(head).filter(|name| name.contains('/'));
    links.map(Box::from).collect()
}

fn bare_names<'a>(head: &'a ItemFields<'_>) -> impl Iterator<Item = &'a str> {
    let names = head.names.iter();
    names.map(|name| name.strip_prefix('/').unwrap_or(name))
}

/// Returns the published ports. `node` is the address at which they are reached. A port on all addresses of one family
/// counts as being on all addresses, if it can be reached there.
pub(super) fn published(head: &ItemFields<'_>, node: Option<&str>) -> Box<[PublishedPort]> {
    let node = node.unwrap_or_default();
    let is_same_mapping = |one: &Port<'_>, other: &Port<'_>| {
        one.private == other.private && one.public == other.public && one.protocol == other.protocol
    };
    let is_reachable = |port: &Port<'_>| {
        let mut bindings = head
            .ports
            .iter()
            .filter(|binding| is_same_mapping(binding, port));
        bindings.any(|binding| is_reached_at(node, &binding.ip))
    };
    let read = |port: &Port<'_>| {
        let address: Option<IpAddr> = port.ip.parse().ok();
        let is_on_all = |address: &IpAddr| address.is_unspecified() && is_reachable(port);
        Some(PublishedPort {
            protocol: Protocol::read(&port.protocol)?,
            address: address.filter(|address| !is_on_all(address)),
            number: port.public,
        })
    };
    let published = head.ports.iter().filter(|port| port.public != 0);
    published.filter_map(read).collect()
}

/// Returns the service ports that a task has bound on its node, whose address is `node`.
pub(super) fn ingress(
    label: &str,
    head: &ItemFields<'_>,
    raw: &[u8],
    host: &NodeInfo,
) -> Box<[Ingress]> {
    const LOOPBACK: &str = "127.0.0.1";
    let node = host.address.as_deref().unwrap_or_default();
    let open = api_compat::extensions::ingress::read(label).into_iter();
    let open = open.filter_map(|requested| {
        let mut ports = head.ports.iter();
        let port = ports.find(|port| {
            let is_same = port.private == requested.target && port.protocol == *requested.protocol;
            is_same
                && port.public != 0
                && (is_reached_at(node, &port.ip) || port.ip == node || port.ip == LOOPBACK)
        })?;
        let own = own_address(head, raw, host).map(|address| (address, port.private));
        let bound = port
            .ip
            .parse()
            .ok()
            .filter(|it: &IpAddr| !it.is_unspecified());
        Some(Ingress {
            protocol: Protocol::read(&requested.protocol)?,
            number: requested.published,
            on_node: port.public,
            is_private: port.ip == LOOPBACK,
            direct: own
                .or(bound.map(|address| (address, port.public)))
                .map(Into::into),
        })
    });
    open.collect()
}

/// Returns a container's address in a bridge of which its host is the gateway.
fn own_address(head: &ItemFields<'_>, raw: &[u8], host: &NodeInfo) -> Option<IpAddr> {
    let endpoints = View::parse(raw)
        .ok()?
        .at(&["NetworkSettings", "Networks"])?;
    let reachable = head.networks.iter().filter(|network| {
        let id = host.networks.joined(&network.name, &network.id);
        let is_bridge = matches!(&*network.name, "bridge" | INGRESS_BRIDGE)
            || id.is_some_and(|id| host.networks.is_overlay(id));
        is_bridge
            && endpoints
                .get(&network.name)
                .is_some_and(|it| !it.text_of("Gateway").is_empty())
    });
    reachable
        .min_by_key(|network| &network.name)?
        .address
        .parse()
        .ok()
}

pub(super) fn joined(head: &ItemFields<'_>, host: &NodeInfo) -> Box<[NetworkId]> {
    let networks = head.networks.iter();
    networks
        .filter_map(|network| host.networks.joined(&network.name, &network.id))
        .collect()
}

pub(super) fn overlay_memberships(head: &ItemFields<'_>, host: &NodeInfo) -> Box<[Membership]> {
    if !host.networks.has_overlay_network() {
        return Box::default();
    }
    let requested = head.label(labels::NAMES).and_then(RequestedDns::read);
    let requested = requested.unwrap_or_default();
    let id_of = |network: &Network<'_>| host.networks.joined(&network.name, &network.id);
    // The ingress bridge leads neither to the outside nor to other containers.
    let open = || head.networks.iter().filter(|it| it.name != INGRESS_BRIDGE);
    let has_unmanaged_network = open().any(|network| id_of(network).is_none());
    let has_local_names = open().any(|network| {
        network.name != "bridge" && !id_of(network).is_some_and(|id| host.networks.is_overlay(id))
    });
    let membership = |network: &Network<'_>| {
        let id = id_of(network)?;
        let aliases = requested.aliases.get(&*network.name);
        let aliases = aliases.into_iter().flatten();
        host.networks.overlay_subnet(id).map(|_| Membership {
            network: id,
            address: network.address.parse().ok(),
            mac: mac(&network.mac),
            chosen: network.chosen_address.parse().ok(),
            aliases: aliases.map(|alias| alias.as_str().into()).collect(),
            has_custom_dns: requested.servers.iter().flatten().next().is_some(),
            has_unmanaged_network,
            has_local_names,
        })
    };
    head.networks.iter().filter_map(membership).collect()
}

fn mac(text: &str) -> Option<[u8; 6]> {
    let bytes = text.split(':').map(|it| u8::from_str_radix(it, 16).ok());
    bytes.collect::<Option<Vec<_>>>()?.try_into().ok()
}

pub(super) fn is_image(mount: &Mount<'_>) -> bool {
    mount.kind == "image"
}

/// Returns the mounted volumes, except the hidden ones for secrets, configs and uploads.
pub(super) fn volumes(head: &ItemFields<'_>) -> Box<[Box<str>]> {
    let is_volume = |mount: &&Mount<'_>| {
        mount.kind == "volume"
            && task_files::task_of(&mount.name).is_none()
            && !mount.name.starts_with(COPY_PREFIX)
    };
    let mounts = head.mounts.iter().filter(is_volume);
    mounts.map(|mount| Box::from(mount.name.as_ref())).collect()
}

pub(super) fn label_hashes(head: &ItemFields<'_>, node: &str) -> Box<[u64]> {
    let both = |key: &str, value: &str| [label_hash(key, Some(value)), label_hash(key, None)];
    let shows_engine = compose::shows_engine(|name| head.label(name).is_some());
    let engine = shows_engine.then(|| both(compose::ENGINE, node));
    head.labels
        .iter()
        .filter(|(key, _)| !labels::is_hidden(key) && key != labels::NODE)
        .flat_map(|(key, value)| both(key, value))
        .chain(engine.into_iter().flatten())
        .collect()
}
