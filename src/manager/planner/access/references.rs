//! Checks the containers, networks and volumes that a team's create body refers to.

use api_compat::extensions::labels;
use api_compat::protocol::error::ApiError;
use flotilla_model::{Grant, Team};
use serde_json::Value;

use super::container::{Source, add_constraints, add_defaults};
use super::schema::{items, members, text};
use super::{
    admin_only, expect_grant, names, needs_grant, ownership, projects, refusal, withdrawn,
};
use crate::view::{View, called};

/// The networks that every engine has and that a team may use.
pub(super) const BUILTIN_NETWORKS: [&str; 4] = ["", "bridge", "default", "none"];

/// Checks a body that [`validate`](super::container::validate) has returned. Replaces references to containers by their IDs, so
/// that they cannot come to mean another container.
pub fn check_references(
    view: &View<'_>,
    team: &Team,
    body: &mut Value,
    source: Source,
) -> Result<(), ApiError> {
    check_project_label(view, team, body)?;
    let host = &body["HostConfig"];
    for (port, bindings) in members(&host["PortBindings"]) {
        let protocol = port.split_once('/').map_or("tcp", |(_, protocol)| protocol);
        let numbers = items(bindings).filter_map(|binding| text(&binding["HostPort"]).parse().ok());
        for number in numbers {
            ownership::check_observed_port(view, team, &protocol.to_ascii_lowercase(), number)?;
        }
    }
    let binds = items(&host["Binds"]).filter_map(|bind| Some(text(bind).split_once(':')?.0));
    let mounts = items(&host["Mounts"]).filter(|mount| mount["Type"] == "volume");
    let volumes = binds.filter(|source| !source.starts_with('/'));
    for volume in volumes
        .chain(mounts.map(|mount| text(&mount["Source"])))
        .filter(|it| !it.is_empty())
    {
        ownership::check_volume(view, team, volume)?;
    }
    let mode = Some(text(&host["NetworkMode"])).filter(|mode| !mode.starts_with("container:"));
    let endpoints = members(&body["NetworkingConfig"]["EndpointsConfig"]);
    for (network, endpoint) in mode
        .map(|mode| (mode, &Value::Null))
        .into_iter()
        .chain(endpoints)
    {
        check_endpoint(view, team, network, endpoint)?;
    }
    use_network_ids(view, team, body);
    use_container_ids(view, team, &mut body["HostConfig"], source)
}

/// Prepares a body that was valid once for another create. Objects may have changed hands since, and the team's settings may be
/// stricter.
pub fn with_current_rules(view: &View<'_>, team: &Team, stored: &str) -> Result<String, ApiError> {
    let mut body: Value = serde_json::from_str(stored).unwrap_or_default();
    if !body["HostConfig"].is_object() || !body["Labels"].is_object() {
        return Err(ApiError::conflict(
            "the stored create request is incomplete",
        ));
    }
    check_project_label(view, team, &body)?;
    use_container_ids(view, team, &mut body["HostConfig"], Source::Client)?;
    add_defaults(team, &mut body["HostConfig"]);
    add_constraints(team, &mut body);
    Ok(body.to_string())
}

/// Checks that the team may join a network with these settings.
pub(super) fn check_endpoint(
    view: &View<'_>,
    team: &Team,
    network: &str,
    endpoint: &Value,
) -> Result<(), ApiError> {
    let is_own = match ownership::network(view.cluster, team, network) {
        _ if BUILTIN_NETWORKS.contains(&network) => false,
        _ if network == "host" => return Err(admin_only(team, "the network host")),
        Ok(found) => {
            if let Some(grant) = withdrawn::used_by_network(team, found) {
                let what =
                    format!("joining the network {network}, which has addresses of its own,");
                return Err(needs_grant(team, what, &grant));
            }
            found.team.as_ref() == Some(&team.name)
        }
        Err(missing) => {
            let Some(other) = called(view.cluster, network) else {
                return Err(missing);
            };
            // The grant has the network's name, which an ID must not reveal.
            let grant = Grant::Network(other.name.clone());
            if other.name != network && !team.withdrawn.contains(&grant) {
                return Err(missing);
            }
            return Err(needs_grant(team, format!("the network {network}"), &grant));
        }
    };
    let mut addresses = members(&endpoint["IPAMConfig"])
        .map(|it| it.1)
        .chain([&endpoint["MacAddress"]]);
    match !is_own && addresses.any(|address| !text(address).is_empty()) {
        true => Err(admin_only(
            team,
            "a fixed address (IPAMConfig, MacAddress) in a shared network",
        )),
        false => Ok(()),
    }
}

/// Replaces the ID prefixes of networks by full IDs. The scheduler would resolve them in the whole cluster.
fn use_network_ids(view: &View<'_>, team: &Team, body: &mut Value) {
    let full_id = |reference: &str| {
        let network = ownership::network(view.cluster, team, reference).ok()?;
        (network.name != reference).then(|| network.id.to_string())
    };
    if let Some(mode) = body.pointer_mut("/HostConfig/NetworkMode")
        && let Some(id) = full_id(text(mode))
    {
        *mode = id.into();
    }
    if let Some(Value::Object(endpoints)) = body.pointer_mut("/NetworkingConfig/EndpointsConfig") {
        for (reference, endpoint) in std::mem::take(endpoints) {
            endpoints.insert(full_id(&reference).unwrap_or(reference), endpoint);
        }
    }
}

fn use_container_ids(
    view: &View<'_>,
    team: &Team,
    host: &mut Value,
    source: Source,
) -> Result<(), ApiError> {
    let id_of = |field: &str, reference: &str| {
        if source == Source::Task {
            return Err(admin_only(
                team,
                format!("HostConfig.{field} with a container, in a service"),
            ));
        }
        ownership::listed_container(view, &team.name, reference).map(|container| container.id)
    };
    for field in ["NetworkMode", "PidMode", "IpcMode"] {
        if let Some(reference) = text(&host[field]).strip_prefix("container:") {
            host[field] = format!("container:{}", id_of(field, reference)?).into();
        }
    }
    for field in ["Links", "VolumesFrom"] {
        for entry in host
            .get_mut(field)
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            let given = text(entry);
            *entry = match given.split_once(':') {
                Some((reference, rest)) => format!("{}:{rest}", id_of(field, reference)?),
                // The name is the link's alias too.
                None if field == "Links" => format!("{}:{given}", id_of(field, given)?),
                None => id_of(field, given)?.to_string(),
            }
            .into();
        }
    }
    Ok(())
}

/// Fails if a container with these labels would inherit one that the team could not set itself. `image` is a list item.
pub fn check_inherited_labels(
    view: &View<'_>,
    team: &Team,
    own: &[&str],
    image: &str,
) -> Result<(), ApiError> {
    let image: Value = serde_json::from_str(image).unwrap_or_default();
    for (name, value) in members(&image["Labels"]).filter(|(name, _)| !own.contains(name)) {
        let what = || format!("the image's label {name:.80}");
        if names::is_traefik_label(name) {
            expect_grant(team, what(), &Grant::Traefik)?;
        }
        if name == labels::COMPOSE_PROJECT
            && projects::check_project(view, team, text(value)).is_err()
        {
            return Err(refusal(
                team,
                what(),
                "that project has another owner, so give the label another value",
            ));
        }
    }
    Ok(())
}

pub(super) fn check_project_label(
    view: &View<'_>,
    team: &Team,
    object: &Value,
) -> Result<(), ApiError> {
    let project = object["Labels"][labels::COMPOSE_PROJECT].as_str();
    project.map_or(Ok(()), |project| {
        projects::check_project(view, team, project)
    })
}
