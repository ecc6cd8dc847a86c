//! Finds the name and the ID of the object that a request concerns, for the audit log.

use api_compat::protocol::route::Operation;
use api_compat::swarm::file_spec::Kind;
use flotilla_model::inventory::tag_name;
use flotilla_model::{Caller, ServiceFile, Team};

use super::ownership;
use crate::requests::containers::lookup::resolve;
use crate::view::View;

/// The object of a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// Its name.
    pub name: String,
    /// Its full ID.
    pub id: String,
}

impl Subject {
    fn new(name: &str, id: impl ToString) -> Self {
        Self {
            name: name.to_owned(),
            id: id.to_string(),
        }
    }
}

/// Returns true if the response to an operation has the ID of a new object.
pub const fn is_create(operation: Operation) -> bool {
    use Operation as O;
    matches!(
        operation,
        O::ContainerCreate
            | O::NetworkCreate
            | O::ServiceCreate
            | O::SecretCreate
            | O::ConfigCreate
    )
}

/// Resolves the reference in a request's path as the caller would. Volumes have no ID, and so no subject.
pub fn find(
    view: &View<'_>,
    caller: &Caller,
    operation: Operation,
    reference: &str,
) -> Option<Subject> {
    if reference.is_empty() {
        return None;
    }
    let team = caller.team.as_ref().map(|team| view.cluster.team(team));
    let team = team.transpose().ok()?.map(AsRef::as_ref);
    let (kind, _) = operation.name().split_once('.')?;
    match kind {
        _ if operation == Operation::ExecCreate => container(view, caller, reference),
        "container" => container(view, caller, reference),
        "network" => {
            let network = match team {
                Some(team) => ownership::network(view.cluster, team, reference)
                    .ok()?
                    .clone(),
                None => view.network(reference)?,
            };
            Some(Subject::new(&network.name, network.id))
        }
        "service" => service(view, team, reference),
        "secret" => file(view, team, Kind::Secret, reference),
        "config" => file(view, team, Kind::Config, reference),
        "node" => {
            let node = &view.inventory.node_by_reference(reference)?.info;
            Some(Subject::new(node.name.as_str(), node.id))
        }
        "image" => {
            // Some nodes may have an older image under a tag.
            let recorded = tag_name(reference).and_then(|tag| view.cluster.tag(&tag));
            if let Some(tag) = recorded.filter(|tag| !tag.is_restored) {
                return Some(Subject::new(reference, &tag.image));
            }
            let image = view
                .inventory
                .nodes()
                .find_map(|node| node.images.find(reference))?;
            let is_name = !api_compat::images::reference::is_id_prefix(reference);
            let name = image.tags.first().filter(|_| !is_name);
            Some(Subject::new(name.map_or(reference, |tag| tag), &image.id))
        }
        _ => None,
    }
}

fn container(view: &View<'_>, caller: &Caller, reference: &str) -> Option<Subject> {
    let found = match &caller.team {
        Some(team) => ownership::listed_container(view, team, reference).ok()?,
        None => resolve(view, reference).ok()??,
    };
    Some(Subject::new(&found.name(), found.id))
}

fn service(view: &View<'_>, team: Option<&Team>, reference: &str) -> Option<Subject> {
    let cluster = view.cluster;
    let service = match team {
        Some(team) => ownership::service(cluster, team, reference).ok()?,
        None => {
            let by_id = reference.parse().ok().and_then(|id| cluster.service(id));
            by_id
                .or_else(|| cluster.service_named(reference))
                .or_else(|| {
                    let all = cluster.services();
                    ownership::sole(all.filter(|it| it.id.to_string().starts_with(reference)))
                })?
        }
    };
    Some(Subject::new(&service.name, service.id))
}

fn file(view: &View<'_>, team: Option<&Team>, kind: Kind, reference: &str) -> Option<Subject> {
    let cluster = view.cluster;
    let file: &ServiceFile = match team {
        Some(team) => ownership::file(cluster, team, kind, reference).ok()?,
        None => {
            let by_id = reference.parse().ok().and_then(|id| cluster.file(id));
            by_id
                .or_else(|| cluster.file_named(kind, reference))
                .or_else(|| {
                    let all = cluster.files_of_kind(kind);
                    ownership::sole(all.filter(|it| it.id.to_string().starts_with(reference)))
                })?
        }
    };
    Some(Subject::new(&file.name, file.id))
}
