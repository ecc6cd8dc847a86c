//! Finds the objects that get another owner, and checks that a team could have created them.
//!
//! **Invariant**: a team gets no container or service that its rules would refuse, because it can enter them.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::extensions::labels;
use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::swarm::file_spec::Kind;
use flotilla_model::files::{Bind, paths};
use flotilla_model::inventory::Container;
use flotilla_model::{
    LOCAL_DRIVER, Network, NodeId, Placement, Service, Team, VolumeKind, VolumeSpec,
};
use flotilla_state::{Cluster, Object, Refusal};
use serde_json::Value;

use super::container::{self, Source};
use super::schema::int;
use super::withdrawn::{shared_references, sharing_partners};
use super::{check_name, check_references, objects, ownership, refusal, service};
use crate::requests::containers::lookup::resolve;
use crate::scheduler::is_engine_socket;
use crate::view::View;
use crate::view::volumes::volume_holders;

/// Resolves `KIND/NAME` to at least one object.
pub fn find(view: &View<'_>, text: &str) -> Result<BTreeSet<Object>, ApiError> {
    let invalid = || {
        ApiError::bad_parameter(format!(
            "invalid object `{text:.200}`: expected KIND/NAME, with the kind container, service, network, volume, secret, \
             config, project or stack"
        ))
    };
    let (kind, name) = text.trim().split_once('/').ok_or_else(invalid)?;
    let kind = kind.to_ascii_lowercase();
    let cluster = view.cluster;
    let found: BTreeSet<_> = match &*kind {
        "container" => resolve(view, name)?
            .iter()
            .map(|it| standalone(view, it))
            .collect::<Result<_, _>>()?,
        "service" => {
            let by_id = || cluster.service(name.parse().ok()?);
            cluster
                .service_named(name)
                .or_else(by_id)
                .map(|it| Object::Service(it.id))
                .into_iter()
                .collect()
        }
        "network" => view
            .network(name)
            .map(|it| Object::Network(it.id))
            .into_iter()
            .collect(),
        "volume" => {
            let exists = cluster.volume(name).is_some() || !volume_holders(view, name).is_empty();
            exists
                .then(|| Object::Volume(name.to_owned()))
                .into_iter()
                .collect()
        }
        "secret" => versions_of(view, Kind::Secret, name),
        "config" => versions_of(view, Kind::Config, name),
        "project" => of_project(view, name)?,
        "stack" => of_stack(view, name),
        _ => return Err(invalid()),
    };
    if found.is_empty() {
        return Err(ApiError::not_found(format!("No such {kind}: {name:.200}")));
    }
    Ok(found)
}

/// Returns the nodes' copies that a volume's record must get first, so that its data changes hands with its name.
pub fn unrecorded_copies(
    view: &View<'_>,
    name: &str,
) -> Result<Vec<(NodeId, VolumeSpec)>, ApiError> {
    let record = view.cluster.volume(name);
    let copies = match record {
        Some(record) => ownership::unrecorded_holders(view, record),
        None => volume_holders(view, name)
            .iter()
            .map(|node| node.info.id)
            .collect(),
    };
    let spec = |node| Some((node, view.inventory.node(node)?.volumes.spec(name)?));
    let copies: Vec<_> = copies.into_iter().filter_map(spec).collect();
    let kind = record
        .map(|it| it.spec.kind())
        .or_else(|| Some(copies.first()?.1.kind()));
    if copies.len() > 1 && kind == Some(VolumeKind::OneNode) {
        return Err(ApiError::conflict(format!(
            "the nodes {} have different volumes named {name}: remove all but one",
            view.node_names(copies.iter().map(|(node, _)| *node))
        )));
    }
    Ok(copies)
}

/// Fails unless the team could have created a container. Returns a warning if it lacks the team's default limits. `view`
/// has the new owners.
pub fn check_container(
    view: &View<'_>,
    team: &Team,
    placement: &Placement,
    spec: &[u8],
) -> Result<Option<String>, ApiError> {
    let binds = Json::parse(spec).map(Bind::all).unwrap_or_default();
    check_no_socket(
        &format!("container {}", placement.name),
        binds.iter().map(|bind| &*bind.source),
    )?;
    let source = if placement.belongs_to_task() {
        Source::Task
    } else {
        Source::Client
    };
    let mut body: Value =
        serde_json::from_slice(spec).map_err(|error| ApiError::internal(error.to_string()))?;
    if let Some(all) = body.get_mut("Labels").and_then(Value::as_object_mut) {
        all.retain(|name, _| !labels::is_hidden(name));
    }
    let checked = check_name(view.cluster, team, &placement.name).and_then(|()| {
        // The quota would count it instead of the limit, which the team could then raise freely.
        if source == Source::Client && int(&body["HostConfig"]["MemoryReservation"]) > 0 {
            let remedy = "recreate the container without --memory-reservation";
            return Err(refusal(team, "HostConfig.MemoryReservation", remedy));
        }
        let mut allowed = container::validate(team, body.to_string().as_bytes(), source)?;
        if let Some(ingress) = &placement.ingress {
            super::ingress::check(
                view,
                team,
                &ingress.labels,
                &ingress.port_configs(),
                "HostConfig.PortBindings",
            )?;
        }
        check_references(view, team, &mut allowed, source).map(|()| allowed)
    });
    let allowed =
        checked.map_err(|error| about(&format!("container {}", placement.name), error))?;
    let mut limits = ["Memory", "NanoCpus", "PidsLimit", "CapDrop"].into_iter();
    let is_added = |field: &str| {
        let value = &allowed["HostConfig"][field];
        !value.is_null() && *value != 0 && *value != body["HostConfig"][field]
    };
    Ok(limits.any(is_added).then(|| {
        format!(
            "container {} gets the limits of team {} only when it is recreated",
            placement.name, team.name
        )
    }))
}

/// Fails unless the team could have created a service. `view` has the new owners.
pub fn check_service(view: &View<'_>, team: &Team, service: &Service) -> Result<(), ApiError> {
    let mounts = service.spec.read()?.task.container.mounts;
    check_no_socket(
        &format!("service {}", service.name),
        mounts.iter().map(|mount| &*mount.source),
    )?;
    let checked = service::validate(view, team, &service.spec.text);
    checked
        .map(drop)
        .map_err(|error| about(&format!("service {}", service.name), error))
}

/// Fails if a container shares namespaces or mounts with one that gets another owner. `view` has the new owners.
pub fn check_shared(
    view: &View<'_>,
    changed: &BTreeSet<Object>,
    placement: &Placement,
    spec: &[u8],
) -> Result<(), ApiError> {
    let has_changed = |one: &Placement| changed.contains(&Object::Container(one.request));
    let observed = placement.container.and_then(|id| view.inventory.get(&id));
    if observed.is_none_or(|it| it.details.is_none()) && !shared_references(spec).is_empty() {
        return Err(ApiError::unavailable(format!(
            "it is not known yet with which containers {} shares namespaces: try again when its node is up",
            placement.name
        )));
    }
    for other in sharing_partners(view, placement, spec) {
        if let Some(other) = view.cluster.placement_of(other)
            && other.team != placement.team
            && (has_changed(placement) || has_changed(other))
        {
            let refusal = Refusal::Inseparable {
                user: format!("container {}", placement.name),
                used: format!("container {}", other.name),
            };
            return Err(ApiError::conflict(refusal.to_string()));
        }
    }
    Ok(())
}

/// A volume with options may be a path or a device of a host. Fails for such a volume unless the request names it itself,
/// and returns a warning if it does.
pub fn check_volume(
    cluster: &Cluster,
    name: &str,
    requested: &[String],
) -> Result<Option<String>, ApiError> {
    let is_plain = |spec: &VolumeSpec| {
        spec.driver == LOCAL_DRIVER && spec.options.as_ref().is_none_or(BTreeMap::is_empty)
    };
    if cluster
        .volume(name)
        .is_none_or(|volume| is_plain(&volume.spec))
    {
        return Ok(None);
    }
    expect_named("volume", name, "a path or a device of a host", requested).map(Some)
}

/// Like [`check_volume`], for a network that a team could not have created.
pub fn check_network(network: &Network, requested: &[String]) -> Result<Option<String>, ApiError> {
    if objects::is_plain_network(network.spec.as_bytes()) {
        return Ok(None);
    }
    expect_named(
        "network",
        &network.name,
        "an interface of a host",
        requested,
    )
    .map(Some)
}

/// Returns the warning about an object that leads to `reach`, or fails if the request does not name the object.
fn expect_named(
    kind: &str,
    name: &str,
    reach: &str,
    requested: &[String],
) -> Result<String, ApiError> {
    let risk = format!("{kind} {name} has a driver or options that may give the team {reach}");
    let is_named = |text: &String| {
        let parts = text.trim().split_once('/');
        parts.is_some_and(|(given, named)| given.eq_ignore_ascii_case(kind) && named == name)
    };
    if requested.iter().any(is_named) {
        return Ok(risk);
    }
    Err(ApiError::conflict(format!(
        "{risk}: add {kind}/{name} if you mean to hand it over"
    )))
}

/// The team's rules allow the Docker socket, because its own containers get a scoped one. An admin's has the real one.
fn check_no_socket<'a>(
    object: &str,
    mut sources: impl Iterator<Item = &'a str>,
) -> Result<(), ApiError> {
    if sources.any(|source| is_engine_socket(&paths::clean(source))) {
        let why =
            "its Docker socket has its owner's rights. Remove it, and let the new owner create it";
        return Err(about(object, ApiError::conflict(why)));
    }
    Ok(())
}

fn about(object: &str, error: ApiError) -> ApiError {
    ApiError::conflict(format!(
        "{object} cannot get another owner: {}",
        error.message
    ))
}

fn standalone(view: &View<'_>, container: &Container) -> Result<Object, ApiError> {
    let why = match view.cluster.placement_of(container.id) {
        Some(placement) if !placement.belongs_to_task() => {
            return Ok(Object::Container(placement.request));
        }
        Some(_) => "it belongs to a service, so name that",
        None => "it was not created through the cluster, or is being replaced",
    };
    Err(about(
        &format!("container {}", container.name()),
        ApiError::conflict(why),
    ))
}

/// Includes the versions that a rotation has retired.
fn versions_of(view: &View<'_>, kind: Kind, name: &str) -> BTreeSet<Object> {
    let by_id = || {
        view.cluster
            .file(name.parse().ok()?)
            .filter(|it| it.kind == kind)
    };
    let Some(current) = view.cluster.file_named(kind, name).or_else(by_id) else {
        return BTreeSet::new();
    };
    let all = view.cluster.files();
    let versions =
        all.filter(|it| it.kind == kind && it.name == current.name && it.team == current.team);
    versions.map(|it| Object::File(it.id)).collect()
}

fn of_project(view: &View<'_>, project: &str) -> Result<BTreeSet<Object>, ApiError> {
    let containers = view
        .inventory
        .labelled(labels::COMPOSE_PROJECT, Some(project));
    // A task may have the label from its image.
    let containers = containers
        .iter()
        .filter(|it| it.superseded.is_none() && !it.is_task());
    let mut all = containers
        .map(|it| standalone(view, it))
        .collect::<Result<BTreeSet<_>, _>>()?;
    all.extend(
        view.cluster
            .networks_of_group(project)
            .map(|it| Object::Network(it.id)),
    );
    all.extend(volumes_labelled(view, labels::COMPOSE_PROJECT, project));
    Ok(all)
}

fn of_stack(view: &View<'_>, stack: &str) -> BTreeSet<Object> {
    let cluster = view.cluster;
    let has_label = |spec: &str| stack_in(spec.as_bytes()).is_some_and(|it| it == stack);
    let services = cluster.services().filter(|it| has_label(&it.spec.text));
    let networks = cluster.networks().filter(|it| has_label(&it.spec));
    let files = cluster
        .files()
        .filter(|it| it.labels.get(labels::STACK).is_some_and(|it| it == stack));
    let mut all: BTreeSet<_> = volumes_labelled(view, labels::STACK, stack).collect();
    all.extend(services.map(|it| Object::Service(it.id)));
    all.extend(networks.map(|it| Object::Network(it.id)));
    all.extend(files.map(|it| Object::File(it.id)));
    all
}

/// Returns the stack in the labels of a spec.
pub(super) fn stack_in(spec: &[u8]) -> Option<String> {
    let all = Json::parse(spec).ok()?.get_folded("Labels")?;
    all.get(labels::STACK)?.str().map(Into::into)
}

fn volumes_labelled<'a>(
    view: &View<'a>,
    label: &'a str,
    value: &'a str,
) -> impl Iterator<Item = Object> + use<'a> {
    let has_label =
        move |all: &BTreeMap<String, String>| all.get(label).is_some_and(|it| it == value);
    let volumes = view
        .cluster
        .volumes()
        .filter(move |it| it.spec.labels.as_ref().is_some_and(has_label));
    volumes.map(|it| Object::Volume(it.spec.name.clone()))
}
