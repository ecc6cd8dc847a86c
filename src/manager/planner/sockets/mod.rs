//! Decides which containers get a scoped socket in place of their engine's, and how they mount it.
//!
//! An agent creates a new socket file when it restarts, and a container that binds a file keeps the old one. So a container
//! binds its scope's directory, and its own path becomes a link into it. Where no link is possible, it binds the file.
//!
//! **Invariant**: no body that [`for_engine`] returns for a team, or with the label, binds the engine's socket.

#[cfg(test)]
mod tests;

use api_compat::containers::create::{Body, Create};
use api_compat::extensions::labels;
use api_compat::extensions::scoped_socket::{DIRECTORY, HOST_PREFIX, ReplacedBind};
use api_compat::json::edit::Change;
use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::swarm::task_files::is_within;
use flotilla_model::files::paths::{below, clean};
use flotilla_model::files::{Bind, edit_list};
use flotilla_model::{NodeId, RequestId, SocketRole, SocketScope};
use flotilla_protocol::sockets::SOCKET;
use flotilla_state::Cluster;
use serde_json::json;

use crate::scheduler::is_engine_socket;

/// The size of the name field in a tar header, which limits the path of a link.
const MAX_LINK_BYTES: usize = 100;
/// The number of times that a container may bind the socket. Each is compared with all its other mounts.
const MAX_BINDS: usize = 8;

/// Returns the role of a container's socket. `None` if it binds none, or gets that of its engine.
pub fn role_of(wanted: &Create<'_>, has_team: bool) -> Option<SocketRole> {
    if !binds_socket(wanted) {
        return None;
    }
    match wanted.label(labels::SOCKET).is_some() {
        true => Some(SocketRole::Discovery),
        false => has_team.then_some(SocketRole::Deployer),
    }
}

/// Returns true if a container binds the engine's socket, however it spells the path.
pub fn binds_socket(wanted: &Create<'_>) -> bool {
    wanted.host_paths.iter().any(|path| is_socket(path))
}

/// Returns true if a host path is that of the engine's socket once it is cleaned.
pub fn is_socket(path: &str) -> bool {
    path.contains("docker.sock") && is_engine_socket(&clean(path))
}

/// Returns the warnings about the socket of a new container on `node`.
pub fn warnings(
    wanted: &Create<'_>,
    has_team: bool,
    node: &str,
    has_other_nodes: bool,
) -> Vec<String> {
    let is_scoped = role_of(wanted, has_team).is_some();
    let mut all = Vec::from_iter(label_warning(
        wanted.label(labels::SOCKET).is_some(),
        is_scoped,
    ));
    if wanted.mounts_engine_socket() && !is_scoped && has_other_nodes {
        all.push(format!(
            "this container is given the engine socket of node {node} and sees that node only: to work with the whole \
             cluster, set DOCKER_HOST to the cluster's address in it instead"
        ));
    }
    all
}

/// Returns the warning for a label that limits nothing.
pub fn label_warning(has_label: bool, binds_socket: bool) -> Option<String> {
    (has_label && !binds_socket).then(|| {
        format!("the label {} has no effect: it applies only to a bind mount of /var/run/docker.sock or /run/docker.sock", labels::SOCKET)
    })
}

/// Returns the directory of a host that has a subdirectory for each scope.
pub fn host_directory(cluster: &str) -> String {
    format!("{HOST_PREFIX}{cluster:.8}")
}

/// Returns the scope with this name, if a container on the node has it. A node gets no other, whatever its agent claims.
pub fn admitted_scope(cluster: &Cluster, node: NodeId, name: &str) -> Option<SocketScope> {
    cluster
        .scoped_sockets_on(node)
        .find(|scope| scope.name() == name)
        .cloned()
}

/// Returns the body with which an engine creates the container of a reservation. `None` if it is `body` itself.
/// `image` is the inspect response of its image.
pub fn for_engine(
    cluster: &Cluster,
    cluster_id: &str,
    request: RequestId,
    wanted: &Create<'_>,
    (body, image): (&[u8], &[u8]),
) -> Result<Option<Vec<u8>>, ApiError> {
    if !binds_socket(wanted) {
        return Ok(None);
    }
    // Only the placement knows the owner.
    let ended = || ApiError::unavailable("the container's reservation has ended: try again");
    let placement = cluster.placement(request).ok_or_else(ended)?;
    let team = placement.team.as_ref();
    // A container that is older than scoped sockets has no recorded role, and gets a socket that may not be served.
    let role = placement
        .if_lost
        .socket
        .or_else(|| role_of(wanted, team.is_some()));
    let Some(role) = role else {
        return Ok(None);
    };
    if role == SocketRole::Discovery && inherits_mounts(Json::parse(body).ok()) {
        return Err(ApiError::bad_parameter(format!(
            "conflicting options: the label {} and --volumes-from, which could bring a socket with more rights",
            labels::SOCKET
        )));
    }
    let scope = SocketScope::new(role, team).ok_or_else(ended)?;
    let directory = format!("{}/{}", host_directory(cluster_id), scope.name());
    let volumes = Json::parse(image)
        .ok()
        .and_then(|it| it.at(&["Config", "Volumes"]));
    let volumes: Vec<_> = volumes
        .iter()
        .flat_map(Json::members)
        .map(|it| it.key.into_owned())
        .collect();
    with_socket_in(body, &directory, &volumes).map(Some)
}

/// Returns the paths in an inspected container that must link to its socket.
pub fn linked_paths(inspected: &[u8]) -> Vec<String> {
    let inspected = Json::parse(inspected).ok();
    let labels = inspected.and_then(|it| it.at(&["Config", "Labels"]));
    let replaced = labels.into_iter().flat_map(ReplacedBind::all);
    let linked = replaced.filter(|bind| bind.is_linked);
    linked.map(|bind| bind.target).collect()
}

/// Returns the path of the socket in such a container.
pub fn link_target() -> String {
    format!("{DIRECTORY}/{SOCKET}")
}

/// Replaces each bind of the engine's socket by the socket in a host's directory. `volumes` are the image's.
pub fn with_socket_in(
    body: &[u8],
    directory: &str,
    volumes: &[String],
) -> Result<Vec<u8>, ApiError> {
    let mut body = Body::parse(body)?;
    let root = body.edit().root();
    let host = root.get_folded("HostConfig");
    let field = |name| host?.get_folded(name);
    let socket_bind =
        |entry: Json<'_>| Bind::read(entry).filter(|bind| is_engine_socket(&bind.source));
    let mut sockets = Vec::new();
    let mut covered = Vec::new();
    for list in ["Binds", "Mounts"].into_iter().filter_map(field) {
        for (index, entry) in list.elements().enumerate() {
            match socket_bind(entry) {
                Some(bind) => sockets.push((index, entry, bind.target)),
                None => covered.push(target_of(entry)),
            }
        }
    }
    if sockets.len() > MAX_BINDS {
        return Err(ApiError::bad_parameter(format!(
            "a container may bind the Docker socket at most {MAX_BINDS} times"
        )));
    }
    covered.extend(
        field("Tmpfs")
            .iter()
            .flat_map(Json::members)
            .map(|it| it.key.into_owned()),
    );
    // An engine mounts these itself.
    covered.extend(["/dev", "/proc", "/sys", DIRECTORY].map(str::to_owned));
    let is_read_only = field("ReadonlyRootfs").and_then(|it| it.bool()) == Some(true);
    let has_unknown_mounts = inherits_mounts(Some(root));
    // A link cannot be written to a read-only root, and another mount would hide it.
    let can_link = |target: &str| {
        !is_read_only
            && !has_unknown_mounts
            && (2..=MAX_LINK_BYTES).contains(&target.len())
            && !covered
                .iter()
                .any(|it| is_within(target, it) || below(target, it).is_some())
            && !volumes.iter().any(|it| is_same(it, target))
    };
    let replace = |(index, entry, target): (_, _, String)| {
        let is_linked = can_link(&target);
        ReplacedBind::new(index, entry, target, is_linked)
    };
    let replaced: Vec<_> = sockets.into_iter().map(replace).collect();
    // After a reboot, an engine creates the source of an entry in `Binds`, and refuses to start without one of `Mounts`.
    let linked = replaced.iter().any(|bind| bind.is_linked);
    let binds = Vec::from_iter(linked.then(|| json!(format!("{directory}:{DIRECTORY}:ro"))));
    let files = replaced.iter().filter(|bind| !bind.is_linked).map(|bind| {
        json!({"Type": "bind", "Source": format!("{directory}/{SOCKET}"), "Target": bind.target, "ReadOnly": true})
    });
    let stays = |entry: &Json<'_>| socket_bind(*entry).is_none();
    edit_list(&mut body, "Binds", stays, &binds);
    edit_list(&mut body, "Mounts", stays, &files.collect::<Vec<_>>());
    // Some clients also list a bind's target here. Without the bind, it would become a volume.
    if let Some(anonymous) = root.get_folded("Volumes").filter(|it| it.is_object()) {
        let is_link = |path: &str| {
            replaced
                .iter()
                .any(|it| it.is_linked && is_same(path, &it.target))
        };
        body.edit()
            .members(anonymous, |path, _| match is_link(path) {
                true => Change::Drop,
                false => Change::Keep,
            });
    }
    body.add_labels(&[(labels::SOCKET_BINDS, &json!(replaced).to_string())]);
    let body = body.finish();
    match binds_socket(&Body::parse(&body)?.read()?) {
        true => Err(ApiError::bad_parameter(
            "invalid bind mount of the Docker socket: use absolute paths, and no option besides ro and rw",
        )),
        false => Ok(body),
    }
}

fn inherits_mounts(body: Option<Json<'_>>) -> bool {
    let donors = body.and_then(|it| it.get_folded("HostConfig")?.get_folded("VolumesFrom"));
    donors.is_some_and(|it| it.elements().next().is_some())
}

fn is_same(path: &str, other: &str) -> bool {
    is_within(path, other) && is_within(other, path)
}

/// Returns the container's path in an entry of `Binds` or `Mounts`.
fn target_of(entry: Json<'_>) -> String {
    match entry.str() {
        Some(bind) => bind.split(':').nth(1).unwrap_or(&bind).to_owned(),
        None => entry
            .get_folded("Target")
            .and_then(|it| it.str())
            .unwrap_or_default()
            .into_owned(),
    }
}
