//! Finds the owners of objects, and the objects of a team.
//!
//! **Invariant**: the owner comes from the replicated state. An object without a record belongs to no team.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::json::view::View as Json;
use api_compat::networks::list::is_builtin;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use api_compat::swarm::file_spec::Kind;
use flotilla_model::inventory::{Ambiguous, Container};
use flotilla_model::{
    ContainerId, Grant, Network, NetworkId, NodeId, Placement, PublishedPort, Realm, Service,
    ServiceFile, Team, TeamName, Volume,
};
use flotilla_state::stray_volumes::volume_watch;
use flotilla_state::{Cluster, Object, Refusal};

use super::{check_name, images, refusal};
use crate::requests::containers::lookup::resolve;
use crate::requests::node_lists::NodeLists;
use crate::view::{View, called, networks, volumes};

/// Returns the team of a container.
pub fn team_of<'a>(cluster: &'a Cluster, container: &Container) -> Option<&'a TeamName> {
    // A single manager responds to a create before the container's ID is committed.
    let unbound = || {
        let placement = cluster.placement(container.request?)?;
        (placement.container.is_none() && placement.node == container.host.id).then_some(placement)
    };
    let placement = cluster.placement_of(container.id);
    let placement = placement
        .or_else(|| cluster.replacement_of(container.id))
        .or_else(unbound);
    placement?.team.as_ref()
}

/// Like [`team_of`], for a container that need not be listed.
pub fn team_of_id<'a>(view: &View<'a>, id: ContainerId) -> Option<&'a TeamName> {
    let cluster = view.cluster;
    match cluster
        .placement_of(id)
        .or_else(|| cluster.replacement_of(id))
    {
        Some(placement) => placement.team.as_ref(),
        None => team_of(cluster, view.inventory.get(&id)?),
    }
}

/// Returns the team's listed containers, newest first. That includes those that were replaced and still exist.
pub fn containers_of(view: &View<'_>, team: &TeamName) -> Vec<Arc<Container>> {
    let mut all = Vec::new();
    for placement in view.cluster.placements_of(team) {
        let listed = ids_of(view, placement).filter_map(|id| view.inventory.get(&id));
        let own = listed.filter(|container| team_of(view.cluster, container) == Some(team));
        all.extend(own.cloned());
    }
    all.sort_by_key(|container| (Reverse(container.created_nanos), container.id));
    all.dedup_by_key(|container| container.id);
    all
}

/// Resolves a name, an ID or an ID prefix among the team's containers, listed or not. Returns a reference that names
/// the same container in the whole cluster: its full ID, or its name while it has none.
pub fn container(view: &View<'_>, team: &TeamName, reference: &str) -> Result<String, ApiError> {
    let bare = reference.strip_prefix('/').unwrap_or(reference);
    let (node, name) = match bare.split_once('/') {
        Some((node, name)) => (Some(node), name),
        None => (None, bare),
    };
    if name.is_empty() {
        return Err(no_such_container(reference));
    }
    if let Ok(Some(found)) = resolve(view, reference)
        && team_of(view.cluster, &found) == Some(team)
        && !view.is_former_holder(&found, name)
    {
        return Ok(found.alias().unwrap_or(found.id).to_string());
    }
    let is_on_node = |placement: &Placement| {
        let host = view.inventory.node(placement.node);
        node.is_none_or(|node| host.is_some_and(|host| host.info.is(node)))
    };
    if let Some(placement) = view.cluster.placement_named(Realm::DEFAULT, name)
        && placement.team.as_ref() == Some(team)
        && is_on_node(placement)
    {
        let id = ids_of(view, placement).next();
        return Ok(id.map_or_else(|| name.to_owned(), |id| id.to_string()));
    }
    if !name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(no_such_container(reference));
    }
    let has_prefix = |id: &ContainerId| id.to_string().starts_with(name);
    let mut found = Vec::new();
    for placement in view.cluster.placements_of(team) {
        if is_on_node(placement) {
            // The former IDs of a rescheduled container all resolve to its replacement.
            found.extend(ids_of(view, placement).find(has_prefix));
            let former = placement.past.iter();
            let aliases = former.filter_map(|id| view.inventory.get(id)?.alias());
            found.extend(aliases.filter(has_prefix));
        }
    }
    match found.as_slice() {
        [] => Err(no_such_container(reference)),
        [id] => Ok(id.to_string()),
        _ => {
            let prefix = reference.to_owned();
            Err(ApiError::bad_parameter(
                Ambiguous::Prefix { prefix }.to_string(),
            ))
        }
    }
}

/// Like [`container`], for a container that a node lists.
pub fn listed_container(
    view: &View<'_>,
    team: &TeamName,
    reference: &str,
) -> Result<Arc<Container>, ApiError> {
    let exact = container(view, team, reference)?;
    let found = resolve(view, &exact).ok().flatten();
    let own = found.filter(|found| team_of(view.cluster, found) == Some(team));
    own.ok_or_else(|| no_such_container(reference))
}

/// Returns the error for a container that does not exist, or has another owner.
pub fn no_such_container(reference: &str) -> ApiError {
    ApiError::not_found(format!("No such container: {reference}"))
}

/// Returns the IDs of a placement's containers, the newest first. That one's may not be committed yet.
fn ids_of<'p>(
    view: &View<'_>,
    placement: &'p Placement,
) -> impl Iterator<Item = ContainerId> + use<'p> {
    let unbound = || {
        let mut named = view.inventory.named(&placement.name).into_iter();
        let own = named.find(|container| {
            container.request == Some(placement.request) && container.host.id == placement.node
        });
        own.map(|container| container.id)
    };
    let current = placement.container.or_else(unbound);
    current
        .into_iter()
        .chain(placement.past.iter().rev().copied())
}

/// Returns true if the team may join a network.
pub fn may_join(team: &Team, network: &Network) -> bool {
    network.team.as_ref() == Some(&team.name) || team.has(&Grant::Network(network.name.clone()))
}

/// Returns the networks that the team may join, by ID.
pub fn joinable_networks<'a>(cluster: &'a Cluster, team: &Team) -> Vec<&'a Arc<Network>> {
    let mut all: Vec<_> = cluster.networks_of(&team.name).collect();
    for grant in &team.grants {
        if let Grant::Network(name) = grant {
            all.extend(cluster.network_named(Realm::DEFAULT, name));
        }
    }
    all.sort_by_key(|network| network.id);
    all.dedup_by_key(|network| network.id);
    all
}

/// Returns the builtin networks and the single-host ones that the team may join, as the nodes last listed them.
pub fn network_lists(view: &View<'_>, team: &Team) -> NodeLists {
    let mut ids: BTreeMap<NodeId, Vec<NetworkId>> = BTreeMap::new();
    for network in joinable_networks(view.cluster, team) {
        if let Some(node) = networks::node_of_network(view, network) {
            ids.entry(node).or_default().push(network.id);
        }
    }
    NodeLists::selected(view, |node| {
        let own = ids.get(&node.info.id).map(Vec::as_slice);
        node.networks.builtin_and(own.unwrap_or_default())
    })
}

/// Resolves an ID, a name or an ID prefix to a network that the team may join.
pub fn network<'a>(
    cluster: &'a Cluster,
    team: &Team,
    reference: &str,
) -> Result<&'a Arc<Network>, ApiError> {
    let exact = called(cluster, reference).filter(|network| may_join(team, network));
    let by_prefix = || {
        let joinable = joinable_networks(cluster, team).into_iter();
        sole(joinable.filter(|network| is_prefix(reference, network.id)))
    };
    let found = exact.or_else(by_prefix);
    found.ok_or_else(|| ApiError::not_found(format!("network {reference} not found")))
}

/// Resolves an ID, a name or an ID prefix to one of the team's services.
pub fn service<'a>(
    cluster: &'a Cluster,
    team: &Team,
    reference: &str,
) -> Result<&'a Arc<Service>, ApiError> {
    let by_id = reference.parse().ok().and_then(|id| cluster.service(id));
    let mut exact = by_id.into_iter().chain(cluster.service_named(reference));
    let exact = exact.find(|service| service.team.as_ref() == Some(&team.name));
    let by_prefix = || {
        let own = cluster.services_of(&team.name);
        sole(own.filter(|service| is_prefix(reference, service.id)))
    };
    let found = exact.or_else(by_prefix);
    found.ok_or_else(|| ApiError::not_found(format!("service {reference} not found")))
}

/// Returns the team's secrets or configs, without those that a rotation has retired.
pub fn files<'a>(
    cluster: &'a Cluster,
    team: &TeamName,
    kind: Kind,
) -> impl Iterator<Item = &'a Arc<ServiceFile>> + use<'a> {
    let own = cluster.files_of(team);
    own.filter(move |file| file.kind == kind && !file.is_retired)
}

/// Resolves an ID, a name or an ID prefix to one of the team's secrets or configs.
pub fn file<'a>(
    cluster: &'a Cluster,
    team: &Team,
    kind: Kind,
    reference: &str,
) -> Result<&'a Arc<ServiceFile>, ApiError> {
    let by_id = reference.parse().ok().and_then(|id| cluster.file(id));
    let mut exact = by_id.into_iter().chain(cluster.file_named(kind, reference));
    let exact = exact.find(|file| file.kind == kind && file.team.as_ref() == Some(&team.name));
    let by_prefix = || {
        let own = files(cluster, &team.name, kind);
        sole(own.filter(|file| is_prefix(reference, file.id)))
    };
    let found = exact.or_else(by_prefix);
    found.ok_or_else(|| ApiError::not_found(format!("{kind} {reference} not found")))
}

fn is_prefix(reference: &str, id: impl ToString) -> bool {
    !reference.is_empty() && id.to_string().starts_with(reference)
}

/// Returns true if a volume, or its copy `NODE/NAME`, is the team's.
pub fn owns_volume(view: &View<'_>, team: &TeamName, reference: &str) -> bool {
    owns_recorded_volume(view, team, reference)
        || (volumes::is_anonymous(reference)
            && anonymous_volumes(view, team).contains_key(reference))
}

/// Like [`owns_volume`], but only by the volume's record.
pub(super) fn owns_recorded_volume(view: &View<'_>, team: &TeamName, reference: &str) -> bool {
    let own = |name: &str| {
        let record = view.cluster.volume(Realm::DEFAULT, name);
        record.filter(|record| record.team.as_ref() == Some(team))
    };
    let Some((node, name)) = reference.split_once('/') else {
        return own(reference).is_some_and(|record| unrecorded_holders(view, record).is_empty());
    };
    let (Some(record), Some(node)) = (own(name), view.inventory.node_by_reference(node)) else {
        return false;
    };
    // A plugin's volume may have a slash in its name, which would take precedence.
    record.location.nodes().any(|holder| holder == node.info.id) && !volume_exists(view, reference)
}

/// Returns the team's anonymous volumes, with their nodes. Such a volume is the team's for as long as one of its
/// containers mounts it.
pub(super) fn anonymous_volumes(view: &View<'_>, team: &TeamName) -> BTreeMap<String, NodeId> {
    let mut all = BTreeMap::new();
    for container in containers_of(view, team) {
        let Some(node) = view.inventory.node(container.host.id) else {
            continue;
        };
        for name in &container.volumes {
            let record = view.cluster.volume(Realm::DEFAULT, name);
            if volumes::is_anonymous(name)
                && node.volumes.has(name)
                && record.is_none_or(|record| record.team.is_none())
            {
                all.insert(name.to_string(), node.info.id);
            }
        }
    }
    all
}

/// Returns the team's volumes as the nodes last listed them.
pub fn volume_lists(view: &View<'_>, team: &TeamName) -> NodeLists {
    let mut names: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    for (name, node) in anonymous_volumes(view, team) {
        names.entry(node).or_default().push(name);
    }
    for volume in view.cluster.volumes_of(team) {
        for node in volume.location.nodes() {
            names
                .entry(node)
                .or_default()
                .push(volume.spec.name.clone());
        }
    }
    NodeLists::selected(view, |node| {
        let own = names.get(&node.info.id).into_iter().flatten();
        own.filter_map(|name| node.volumes.item(name))
            .map(ToOwned::to_owned)
            .collect()
    })
}

fn volume_exists(view: &View<'_>, name: &str) -> bool {
    view.cluster.volume(Realm::DEFAULT, name).is_some()
        || view.inventory.nodes().any(|node| node.volumes.has(name))
}

/// Returns the nodes with a volume of this name that the cluster did not create for it, and would take for it. Such a volume
/// has appeared after the name was taken, for example on a new node.
pub(super) fn unrecorded_holders(view: &View<'_>, record: &Volume) -> Vec<NodeId> {
    if record.location.bound().is_some() || record.protection.hold.is_some() {
        return Vec::new();
    }
    let name = &record.spec.name;
    // An abandoned create may have left a volume on a node that is being watched.
    let is_known = |node: &NodeId| {
        record.location.nodes().any(|at| at == *node)
            || volume_watch(view.cluster, *node, name).is_some()
    };
    let holders = volumes::volume_holders(view, name).into_iter();
    holders
        .map(|node| node.info.id)
        .filter(|node| !is_known(node))
        .collect()
}

/// Fails if a team has the name of a volume, and a node has other data under that name. Using the volume would give
/// that data to the team.
pub fn check_uncontested(view: &View<'_>, name: &str) -> Result<(), String> {
    let record = view.cluster.volume(Realm::DEFAULT, name);
    match record.filter(|it| it.team.is_some() && !unrecorded_holders(view, it).is_empty()) {
        Some(_) => Err(format!(
            "a team has created volume {name}, and a node has another volume of that name: an admin must decide whose \
             data that is, with `flotilla owner set TEAM volume/{name}` or `flotilla owner unset volume/{name}`"
        )),
        None => Ok(()),
    }
}

/// Fails unless a volume is the team's, or it may create one with this name.
pub fn check_volume(view: &View<'_>, team: &Team, name: &str) -> Result<(), ApiError> {
    if !name.contains('/') && !name.starts_with("flotilla") && owns_volume(view, &team.name, name) {
        return Ok(());
    }
    check_name(team, name)?;
    if view.cluster.owner_of(&Object::Volume(name.to_owned())) == Some(&team.name) {
        check_uncontested(view, name).map_err(ApiError::conflict)?;
    }
    if volume_exists(view, name) {
        let remedy = "it has another owner, so use another name";
        return Err(refusal(team, format!("volume {name}"), remedy));
    }
    Ok(())
}

/// Fails if another owner's container publishes the port on a node. The commit does not know the ports of containers that
/// were created directly on an engine.
pub fn check_observed_port(
    view: &View<'_>,
    team: &Team,
    protocol: &str,
    number: u16,
) -> Result<(), ApiError> {
    let Some(port) = PublishedPort::on_all(protocol, number) else {
        return Ok(());
    };
    let nodes = view.inventory.nodes();
    let mut publishers = nodes.filter_map(|node| view.inventory.publisher(&node.info.id, &port));
    if view.cluster.publishes(&team.name, port.protocol, number)
        || !publishers.any(|container| is_foreign(view.cluster, Some(&team.name), container))
    {
        return Ok(());
    }
    let refusal = Refusal::PortOwned {
        protocol: port.protocol,
        number,
        owner: None,
    };
    Err(ApiError::forbidden(refusal.to_string()))
}

/// Returns true if a container has another owner. One that is being removed has none any longer.
pub(super) fn is_foreign(
    cluster: &Cluster,
    owner: Option<&TeamName>,
    container: &Container,
) -> bool {
    let is_removed = |request| cluster.tombstone(request).is_some();
    team_of(cluster, container) != owner && !container.request.is_some_and(is_removed)
}

/// Returns the team of the object that the response to an inspect describes.
pub fn team_of_inspected<'a>(
    view: &View<'a>,
    operation: Operation,
    response: Json<'_>,
) -> Option<&'a TeamName> {
    let (cluster, text) = (view.cluster, |field| response.get(field)?.str());
    let object = match operation {
        Operation::ContainerInspect => {
            return team_of(cluster, &*resolve(view, &text("Id")?).ok()??);
        }
        Operation::NetworkInspect => Object::Network(text("Id")?.parse().ok()?),
        Operation::VolumeInspect => Object::Volume(text("Name")?.into_owned()),
        Operation::ServiceInspect => Object::Service(text("ID")?.parse().ok()?),
        Operation::TaskInspect => Object::Service(text("ServiceID")?.parse().ok()?),
        Operation::SecretInspect | Operation::ConfigInspect => {
            Object::File(text("ID")?.parse().ok()?)
        }
        _ => return None,
    };
    cluster.owner_of(&object)
}

/// Resolves the reference in the path of a change among the team's objects. The result names the same object in the whole
/// cluster.
pub fn changed_object(
    view: &View<'_>,
    team: &Team,
    operation: Operation,
    reference: &str,
) -> Option<String> {
    let cluster = view.cluster;
    let file_id = |kind| Some(file(cluster, team, kind, reference).ok()?.id.to_string());
    match operation.name().split_once('.')?.0 {
        "container" => container(view, &team.name, reference).ok(),
        "network" if is_builtin(reference) => Some(reference.to_owned()),
        "network" => Some(network(cluster, team, reference).ok()?.id.to_string()),
        "volume" => owns_volume(view, &team.name, reference).then(|| reference.to_owned()),
        "service" => Some(service(cluster, team, reference).ok()?.id.to_string()),
        "secret" => file_id(Kind::Secret),
        "config" => file_id(Kind::Config),
        "image" => images::resolve(view, team, reference).map(|_| reference.to_owned()),
        _ => None,
    }
}

/// Returns a warning for each of these volumes and networks that a team owns. A team may have taken the name first.
pub fn warnings<'a>(
    cluster: &Cluster,
    volumes: impl Iterator<Item = &'a str>,
    networks: impl Iterator<Item = &'a str>,
) -> Vec<String> {
    let volumes = volumes.filter_map(|name| {
        Some((
            "volume",
            name,
            cluster.volume(Realm::DEFAULT, name)?.team.clone()?,
        ))
    });
    let networks =
        networks.filter_map(|name| Some(("network", name, called(cluster, name)?.team.clone()?)));
    let warning = |(kind, name, team)| {
        format!("{kind} {name} belongs to team {team}, which has full access to it")
    };
    volumes.chain(networks).map(warning).collect()
}

pub(super) fn sole<T>(mut found: impl Iterator<Item = T>) -> Option<T> {
    found.next().filter(|_| found.next().is_none())
}
