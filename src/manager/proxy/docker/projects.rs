//! Rejects Compose commands for a project that exists on several nodes as separate projects.
//!
//! **Invariant**: a command that names no node changes nothing of such a project.

use std::collections::BTreeSet;

use api_compat::protocol::error::ApiError;
use flotilla_engine::Host;
use flotilla_model::{NodeId, TeamName};
use flotilla_planner::view::ProjectHome;

use crate::Proxy;
use crate::server::node_sockets;

/// Rejects a request about a project that exists on several nodes. This stops Compose in time: it looks for a project's
/// containers before it changes any, and labels everything that it creates.
///
/// Such a project is never a team's. A team does not see it, and its creates are refused earlier.
pub(crate) fn check_single_project(
    proxy: &Proxy,
    team: Option<&TeamName>,
    project: Option<&str>,
) -> Result<(), ApiError> {
    let Some(project) = project.filter(|_| team.is_none() && proxy.fleet.only().is_none()) else {
        return Ok(());
    };
    match proxy.manager.view(|view| view.project_home(project)) {
        ProjectHome::Several(nodes) => Err(ambiguous_project(proxy, project, &nodes)),
        ProjectHome::Anywhere | ProjectHome::Node(_) => Ok(()),
    }
}

fn ambiguous_project(proxy: &Proxy, project: &str, nodes: &BTreeSet<NodeId>) -> ApiError {
    let mut hosts = proxy.fleet.by_name();
    hosts.retain(|host| nodes.contains(&host.info.id));
    let names: Vec<_> = hosts.iter().map(|host| host.info.name.as_str()).collect();
    let hint = hosts.first().map(|host| compose_hint(proxy, host));
    ApiError::conflict(format!(
        "project {project} exists on {}, and is a different one on each: {}",
        names.join(" and "),
        hint.unwrap_or_default()
    ))
}

/// Returns a hint for pointing Compose at this node: through its socket, or its engine if there is none.
pub(crate) fn compose_hint(proxy: &Proxy, host: &Host) -> String {
    let socket = proxy.settings.socket.as_ref();
    let socket = socket
        .map(|cluster_socket| node_sockets::node_socket_path(cluster_socket, &host.info.name));
    let (endpoint, place) = match socket.filter(|socket| socket.exists()) {
        Some(socket) => (
            format!("unix://{}", socket.display()),
            " on the manager's machine",
        ),
        None => (host.info.endpoint.to_string(), ""),
    };
    format!(
        "for that of {} use `DOCKER_HOST={endpoint} docker compose …`{place}",
        host.info.name
    )
}
