//! Limits responses and events to what a team may see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::images::reference::ImageRef;
use api_compat::networks::list::is_builtin;
use api_compat::protocol::route::Operation;
use api_compat::system::event::Event;
use flotilla_model::{ContainerId, Grant, Team, TeamName};
use flotilla_state::Cluster;
use serde_json::{Value, json};

use super::schema::{int, text};
use super::team_images::TeamImages;
use super::{images, ownership};
use crate::view::View;

/// How much an event may seem to precede the record of its object, because their times come from different clocks.
const CLOCK_TOLERANCE_NANOS: i128 = 2_000_000_000;

/// Removes other owners' objects from a successful response. Lists of containers, secrets and configs are limited where
/// they are made.
pub fn limit(view: &View<'_>, team: &Team, operation: Operation, response: &mut Value) {
    let has_service = |id: &Value| is_own_service(view.cluster, team, text(id));
    match operation {
        Operation::ServiceList => retain(response, |it| has_service(&it["ID"])),
        Operation::TaskList => retain(response, |it| has_service(&it["ServiceID"])),
        Operation::NetworkList => retain(response, |network| limit_network(view, team, network)),
        Operation::NetworkInspect => drop(limit_network(view, team, response)),
        Operation::ImageList => {
            retain(response, |image| limit_image(view.cluster, team, image));
            count_own_containers(view, team, response);
        }
        Operation::ImageInspect => drop(limit_image(view.cluster, team, response)),
        Operation::VolumeList => {
            if let Some(volumes) = response.get_mut("Volumes") {
                let anonymous = ownership::anonymous_volumes(view, &team.name);
                retain(volumes, |volume| {
                    let name = text(&volume["Name"]);
                    anonymous.contains_key(name)
                        || ownership::owns_recorded_volume(view, &team.name, name)
                });
            }
        }
        // These name containers, services and images.
        Operation::Info => clear(
            response,
            &["DriverStatus", "SystemStatus", "Warnings"],
            &json!([]),
        ),
        _ => {}
    }
}

/// Returns true if an event is about one of the team's objects. One with a container, such as a connect or a mount,
/// belongs to that container's team.
///
/// The first of `states` that has the object decides. `last_owner` returns the team of a container that none
/// of them has. `at_nanos` is the event's time by the manager's clock.
pub fn is_own_event(
    states: &[Arc<Cluster>],
    team: &TeamName,
    event: &Event<'_>,
    last_owner: impl FnOnce(ContainerId) -> Option<TeamName>,
    at_nanos: i64,
) -> bool {
    let container = match &*event.kind {
        "container" => Some(&*event.actor),
        "network" | "volume" => event.attribute("container"),
        _ => None,
    };
    let Some(container) = container else {
        let mut owners = states
            .iter()
            .filter_map(|cluster| owner_of_actor(cluster, event, at_nanos));
        return owners.next().flatten() == Some(team);
    };
    let Ok(id) = container.parse() else {
        return false;
    };
    let placement = states.iter().find_map(|cluster| {
        cluster
            .placement_of(id)
            .or_else(|| cluster.replacement_of(id))
    });
    match placement {
        Some(placement) => placement.team.as_ref() == Some(team),
        None => last_owner(id).as_ref() == Some(team),
    }
}

/// Returns the owner of an event's service, secret, config, network or volume, or `None` if the state lacks the object.
fn owner_of_actor<'a>(
    cluster: &'a Cluster,
    event: &Event<'_>,
    at_nanos: i64,
) -> Option<Option<&'a TeamName>> {
    let id = &*event.actor;
    let owner = match &*event.kind {
        "service" => &cluster.service(id.parse().ok()?)?.team,
        "secret" | "config" => &cluster.file(id.parse().ok()?)?.team,
        "network" => &cluster.network(id.parse().ok()?)?.team,
        "volume" => {
            // Volumes have no IDs, so an older event is about an earlier volume of this name.
            let volume = cluster.volume(id)?;
            let age = i128::from(at_nanos) - volume.created.as_nanosecond();
            (age >= -CLOCK_TOLERANCE_NANOS).then_some(&volume.team)?
        }
        _ => return None,
    };
    Some(owner.as_ref())
}

fn is_own_service(cluster: &Cluster, team: &Team, id: &str) -> bool {
    let service = id.parse().ok().and_then(|id| cluster.service(id));
    service.is_some_and(|it| it.team.as_ref() == Some(&team.name))
}

/// Hides other owners' members of a network. Returns false if the team may not see the network.
fn limit_network(view: &View<'_>, team: &Team, network: &mut Value) -> bool {
    let cluster = view.cluster;
    let owner = Some(&team.name);
    if let Some(Value::Object(containers)) = network.get_mut("Containers") {
        containers.retain(|id, _| {
            id.parse()
                .is_ok_and(|id| ownership::team_of_id(view, id) == owner)
        });
    }
    if let Some(Value::Object(services)) = network.get_mut("Services") {
        services.retain(|name, _| {
            cluster
                .service_named(name)
                .is_some_and(|service| service.team.as_ref() == owner)
        });
    }
    let id = text(&network["Id"]).parse().ok();
    let record = id.and_then(|id| cluster.network(id));
    record.map_or_else(
        || is_builtin(text(&network["Name"])),
        |it| ownership::may_join(team, it),
    )
}

/// Hides the names that the team may not use, except the digests in the repositories of its tags. Returns false if it
/// may not see the image.
fn limit_image(cluster: &Cluster, team: &Team, image: &mut Value) -> bool {
    let repository = |name: &Value| {
        ImageRef::parse(text(name))
            .ok()
            .map(|name| name.repository())
    };
    let is_usable = |name: &Value| images::may_use_name(cluster, team, text(name));
    let mut repositories = BTreeSet::new();
    if let Some(Value::Array(tags)) = image.get_mut("RepoTags") {
        tags.retain(is_usable);
        repositories.extend(tags.iter().filter_map(repository));
    }
    let mut is_visible = team.has(&Grant::Builds) || !repositories.is_empty();
    if let Some(Value::Array(digests)) = image.get_mut("RepoDigests") {
        digests.retain(|digest| {
            is_usable(digest) || repository(digest).is_some_and(|name| repositories.contains(&name))
        });
        is_visible |= !digests.is_empty();
    }
    is_visible
}

/// Replaces the numbers of containers in a list of images by the team's. -1 means that they were not counted.
fn count_own_containers(view: &View<'_>, team: &Team, list: &mut Value) {
    let rows = list.as_array_mut().into_iter().flatten();
    let used: Vec<_> = rows.filter(|row| int(&row["Containers"]) > 0).collect();
    if used.is_empty() {
        return;
    }
    let ids = TeamImages::find(view, team).map_or_else(|| view.image_ids(), |own| own.alternates);
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for container in ownership::containers_of(view, &team.name) {
        if let Some((_, id)) = container.image() {
            *counts.entry(ids.shown(&id).to_owned()).or_default() += 1;
        }
    }
    for row in used {
        let count = counts.get(ids.shown(text(&row["Id"]))).copied();
        row["Containers"] = count.unwrap_or_default().into();
    }
}

fn retain(list: &mut Value, is_kept: impl FnMut(&mut Value) -> bool) {
    if let Some(items) = list.as_array_mut() {
        items.retain_mut(is_kept);
    }
}

fn clear(object: &mut Value, fields: &[&str], empty: &Value) {
    for field in fields {
        if let Some(value) = object.get_mut(field) {
            value.clone_from(empty);
        }
    }
}
