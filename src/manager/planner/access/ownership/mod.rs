//! Finds the owners of objects, and the objects of a team.
//!
//! **Invariant**: the owner comes from the replicated state. An object without a record belongs to no team.

mod containers;
mod networks;
mod volumes;

use std::fmt::Display;
use std::sync::Arc;

use api_compat::json::view::View as Json;
use api_compat::networks::list::is_builtin;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use api_compat::swarm::file_spec::Kind;
use flotilla_model::inventory::Container;
use flotilla_model::{PublishedPort, Service, ServiceFile, Team, TeamName};
use flotilla_state::{Cluster, Object, Refusal};

pub use self::containers::{
    container, container_nodes, containers_of, listed_container, no_such_container, team_of,
    team_of_id,
};
pub use self::networks::{joinable_networks, may_join, network, network_lists};
pub(crate) use self::volumes::unrecorded_holders;
pub use self::volumes::{
    ContestedVolume, check_uncontested, check_volume, owns_volume, volume_lists,
};
pub(super) use self::volumes::{anonymous_volumes, owns_recorded_volume};
use super::images;
use crate::requests::containers::lookup::resolve;
use crate::view::{View, called};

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
    let cluster = view.cluster;
    let text = |field| response.get(field)?.str();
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
    let volumes =
        volumes.filter_map(|name| Some(("volume", name, cluster.volume(name)?.team.clone()?)));
    let networks =
        networks.filter_map(|name| Some(("network", name, called(cluster, name)?.team.clone()?)));
    let used = volumes.chain(networks);
    used.map(|(kind, name, team)| warning(kind, name, &team))
        .collect()
}

/// Like [`warnings`], for the secrets and configs of an admin's service.
pub fn file_warnings(cluster: &Cluster, service: &Service) -> Vec<String> {
    let files = cluster.files_used_by(service);
    files
        .filter_map(|file| Some(warning(file.kind, &file.name, file.team.as_ref()?)))
        .collect()
}

fn warning(kind: impl Display, name: &str, team: &TeamName) -> String {
    format!("{kind} {name} belongs to team {team}, which has full access to it")
}

pub(super) fn sole<T>(mut found: impl Iterator<Item = T>) -> Option<T> {
    found.next().filter(|_| found.next().is_none())
}
