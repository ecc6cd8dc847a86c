//! Gives existing volumes the protection labels in a client's Compose files; see [`compose`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::containers::create::Create;
use api_compat::extensions::labels;
use api_compat::protocol::error::ApiError;
use api_compat::volumes::protection::Options;
use flotilla_model::files::{DeclaredVolumes, Need, Report};
use flotilla_model::inventory::Container;
use flotilla_model::{Caller, ContainerId, Volume};
use flotilla_planner::access::ownership::team_of;
use flotilla_planner::protection::compose;
use flotilla_state::Cluster;
use http::StatusCode;
use http::header::USER_AGENT;
use serde_json::Value;

use crate::Proxy;
use crate::forward::exchange::{Exchange, read_body};
use crate::forward::reply::{self, Outcome, Reply, from_manager};

/// Returns true for a request from Compose.
pub(crate) fn is_of_compose(exchange: &Exchange) -> bool {
    let agent = exchange.headers().get(USER_AGENT);
    let agent = agent.and_then(|it| it.to_str().ok()).unwrap_or_default();
    // Some versions keep the default of the CLI's library.
    agent.starts_with("compose/") || agent.starts_with("Docker-Client/unknown-version")
}

/// Returns the report of a request from Compose, if the client's files can be read.
pub(crate) fn report_of_compose(exchange: &Exchange) -> Result<Option<Report>, ApiError> {
    match is_of_compose(exchange) {
        true => Ok(super::report(exchange.headers())?.filter(|it| it.reads_volumes)),
        false => Ok(None),
    }
}

/// Replaces the hashes in the response to a volume's inspect or list.
pub(crate) async fn with_expected_hashes(
    proxy: &Proxy,
    caller: &Caller,
    report: &Report,
    mut reply: Reply,
) -> Outcome {
    if reply.status() != StatusCode::OK {
        return Ok(reply);
    }
    let body = read_body(reply.body_mut(), proxy.settings.max_body).await?;
    let mut body: Value =
        serde_json::from_slice(&body).map_err(|error| ApiError::internal(error.to_string()))?;
    let items = match body.get("Volumes").is_some() {
        true => Vec::from_iter(body["Volumes"].as_array_mut().into_iter().flatten()),
        false => vec![&mut body],
    };
    let cluster = proxy.manager.cluster();
    let mut found = Vec::new();
    for item in items {
        let volume = item["Name"]
            .as_str()
            .and_then(|it| own_volume(&cluster, caller, it));
        let stored = item["Labels"][labels::COMPOSE_CONFIG]
            .as_str()
            .map(str::to_owned);
        if let Some((volume, stored)) = volume.zip(stored) {
            found.push((item, volume, stored, newest_user(proxy, caller, volume)));
        }
    }
    if !found.is_empty() {
        let files = found.iter().filter_map(|it| Some(it.3.as_ref()?.1.clone()));
        let declared = declared(proxy, caller, report, files.collect())?;
        for (item, volume, stored, user) in found {
            // Without a container, the files are unknown until the create that follows, which applies the labels.
            let shown = user.and_then(|(project, files)| {
                let all = declared.get(&files);
                match all.and_then(|all| compose::declaration(volume, &project, all)) {
                    Some(own) => compose::shown_hash(volume, &stored, own),
                    None => Some(stored),
                }
            });
            if let Some(all) = item["Labels"].as_object_mut() {
                all.remove(labels::COMPOSE_CONFIG);
                all.extend(shown.map(|it| (labels::COMPOSE_CONFIG.to_owned(), Value::from(it))));
            }
        }
    }
    reply::ok_json(&body)
}

/// Returns the containers that Compose must recreate, because their volumes have yet to get labels.
pub(crate) fn outdated(
    proxy: &Proxy,
    exchange: &Exchange,
    containers: &[Arc<Container>],
) -> Result<BTreeSet<ContainerId>, ApiError> {
    let mut outdated = BTreeSet::new();
    let Some(report) = report_of_compose(exchange)? else {
        return Ok(outdated);
    };
    let caller = &exchange.peer.caller;
    let cluster = proxy.manager.cluster();
    let mut mounts = Vec::new();
    for container in containers {
        for name in &container.volumes {
            if let Some(volume) = own_volume(&cluster, caller, name)
                && let Some((project, files)) = project_of(container)
            {
                mounts.push((container.id, volume, project, files));
            }
        }
    }
    if mounts.is_empty() {
        return Ok(outdated);
    }
    let files = mounts.iter().map(|it| it.3.clone()).collect();
    let declared = declared(proxy, caller, &report, files)?;
    for (id, volume, project, files) in mounts {
        let all = declared.get(&files);
        let own = all.and_then(|all| compose::declaration(volume, &project, all));
        if own.is_some_and(|own| !compose::changes(volume, own).is_empty()) {
            outdated.insert(id);
        }
    }
    Ok(outdated)
}

/// Gives the volumes of a new container their labels, and returns warnings.
pub(crate) async fn apply(
    proxy: &Proxy,
    caller: &Caller,
    report: &Report,
    wanted: &Create<'_>,
) -> Result<Vec<String>, ApiError> {
    let mut warnings = Vec::new();
    let Some(project) = wanted.label(labels::COMPOSE_PROJECT) else {
        return Ok(warnings);
    };
    let cluster = proxy.manager.cluster();
    for mounted in &wanted.volumes {
        let Some(volume) = own_volume(&cluster, caller, &mounted.name) else {
            continue;
        };
        let Some(description) = &report.description else {
            return Err(challenge(proxy, caller, Need::Description));
        };
        let Some(own) = compose::declaration(volume, project, &description.volumes) else {
            continue;
        };
        let name = &volume.spec.name;
        let changes = compose::changes(volume, own);
        // A hook runs in any container that mounts the volume, which may be an admin's.
        if caller.team.is_some() && changes.iter().any(|it| it.0 == labels::BACKUP_HOOK) {
            return Err(ApiError::forbidden(format!(
                "volume {name}: a team may not set the label {}: ask an admin to run `flotilla volume protect`",
                labels::BACKUP_HOOK
            )));
        }
        Options::parse(|label| changes.iter().find(|it| it.0 == label).map(|it| it.1))
            .map_err(|why| ApiError::bad_parameter(format!("volume {name}: {why}")))?;
        warnings.extend(compose::warnings(volume, own));
        let applied = proxy.manager.volumes.apply_labels(name, changes);
        applied.await.map_err(from_manager)?;
    }
    Ok(warnings)
}

/// Returns the record of a volume that Compose has created for this caller, and that can be protected.
fn own_volume<'a>(cluster: &'a Cluster, caller: &Caller, name: &str) -> Option<&'a Volume> {
    let volume: &Volume = cluster.volume(name)?.as_ref();
    (caller.sees(volume.team.as_ref()) && compose::key(volume).is_some()).then_some(volume)
}

/// Returns the project and the files of the newest container of Compose that mounts a volume.
fn newest_user(proxy: &Proxy, caller: &Caller, volume: &Volume) -> Option<(String, String)> {
    let node = volume.location.bound()?;
    let cluster = proxy.manager.cluster();
    let mut users = proxy.fleet.inventory.mounting(&node, &volume.spec.name);
    users.retain(|it| caller.sees(team_of(&cluster, it)));
    users.sort_by_key(|it| it.created_nanos);
    users.iter().rev().find_map(|it| project_of(it))
}

fn project_of(container: &Container) -> Option<(String, String)> {
    let project = container.label(labels::COMPOSE_PROJECT)?;
    Some((project, container.label(labels::COMPOSE_FILES)?))
}

/// Returns the volumes in the client's files. Fails with a challenge if it has yet to read them.
fn declared<'a>(
    proxy: &Proxy,
    caller: &Caller,
    report: &'a Report,
    files: BTreeSet<String>,
) -> Result<&'a BTreeMap<String, DeclaredVolumes>, ApiError> {
    let known = report.volumes.as_ref();
    known.ok_or_else(|| challenge(proxy, caller, Need::Volumes(files)))
}

fn challenge(proxy: &Proxy, caller: &Caller, need: Need) -> ApiError {
    from_manager(proxy.manager.files.challenge(caller.team.as_ref(), need))
}
