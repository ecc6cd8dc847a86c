//! Connects tasks on a manager's host to that manager where they bind the engine's socket, so that Traefik, Portainer and the like
//! see the swarm.
//!
//! | task | socket | swarm calls | other calls |
//! | --- | --- | --- | --- |
//! | with the constraint `node.role == manager` | [`SOCKET`] | the cluster | the cluster |
//! | any other on a manager's host | [`NODE_SOCKET`] | the cluster | the node's engine |
//!
//! Each start of a manager creates new socket files, and a container that binds a file keeps the old one. So the task binds the
//! directory, and its own path becomes a symbolic link into it. Where no link is possible, the task binds the file and is replaced
//! after the manager has restarted.
//!
//! Tasks with a [scoped socket](flotilla_planner::sockets) get neither.
//!
//! **Invariant**: without that constraint, container calls refer to the task's own node, as per-node agents expect.

use std::path::Path;
use std::time::Duration;

use api_compat::extensions::labels;
use api_compat::json::view as json_view;
use api_compat::swarm::service_spec::ServiceSpec;
use api_compat::swarm::task_files::is_within;
use api_compat::swarm::task_spec::{Placement as PlacementSpec, RestartCondition};
use flotilla_engine::Host;
use flotilla_model::{ContainerId, Node, NodeId, Owner, Placement, Service};
use flotilla_planner::scheduler::{binds_engine_socket, is_engine_socket, requires_role};
use flotilla_planner::sockets::label_warning;
use flotilla_state::Cluster;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::Services;
use crate::Error;
use crate::containers::bind_paths::{check_path_probe, path_probe};
use crate::containers::links::{MAX_PATH_BYTES, create_links};
use crate::engine_calls::stop;

/// The directory's path in a container.
const SOCKET_DIR: &str = "/.flotilla";
/// The name of the socket in that directory on which all calls refer to the cluster.
pub const SOCKET: &str = "docker.sock";
/// The name of the socket on which only swarm calls do.
pub const NODE_SOCKET: &str = "node.sock";
/// A file that shows that a manager has opened [`NODE_SOCKET`] in the directory. It stays while the manager is stopped.
pub const NODE_MARK: &str = "serves-node";
/// The path of the engine's own socket in a container. [`NODE_SOCKET`] links to it while the manager is stopped.
pub const ENGINE_SOCKET: &str = "/.flotilla-engine.sock";
/// Timeout for an engine's response about a path or a container.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces the engine's socket with the manager's in a task's create body, if the service is constrained to managers.
pub(crate) fn with_managers_socket(
    body: Vec<u8>,
    node: Option<&Node>,
    preferences: &PlacementSpec,
) -> Vec<u8> {
    let node = node.filter(|_| requires_manager(preferences));
    let directory = node.and_then(Node::socket_directory);
    let changed = directory.and_then(|directory| bind_socket_directory(&body, directory, SOCKET));
    changed.unwrap_or(body)
}

fn requires_manager(preferences: &PlacementSpec) -> bool {
    requires_role(preferences, "manager")
}

/// Returns the body of a create that binds a socket of the directory in place of the engine's. `None` if it does not
/// bind that.
fn bind_socket_directory(body: &[u8], directory: &str, socket: &str) -> Option<Vec<u8>> {
    let mut body: Value = serde_json::from_slice(body).ok()?;
    let is_read_only = body.pointer("/HostConfig/ReadonlyRootfs") == Some(&json!(true));
    let mounts = body.pointer_mut("/HostConfig/Mounts")?.as_array_mut()?;
    let text = |mount: &Value, key: &str| mount[key].as_str().unwrap_or_default().to_owned();
    let (sockets, others): (Vec<_>, Vec<_>) = std::mem::take(mounts)
        .into_iter()
        .partition(|mount| mount["Type"] == "bind" && is_engine_socket(&text(mount, "Source")));
    let mut engines = sockets.first()?.clone();
    // A link cannot be written to a read-only root, and another mount would hide it.
    let can_link = |target: &str| {
        let is_hidden = |other: &Value| is_within(target, &text(other, "Target"));
        !is_read_only && target.len() <= MAX_PATH_BYTES && !others.iter().any(is_hidden)
    };
    let mut links = Vec::new();
    for mut mount in sockets {
        let target = text(&mount, "Target");
        if can_link(&target) {
            links.push(target);
        } else {
            mount["Source"] = json!(format!("{directory}/{socket}"));
            mounts.push(mount);
        }
    }
    mounts.extend(others);
    if !links.is_empty() {
        mounts.push(
            json!({"Type": "bind", "Source": directory, "Target": SOCKET_DIR, "ReadOnly": true}),
        );
        if socket == NODE_SOCKET {
            engines["Target"] = json!(ENGINE_SOCKET);
            mounts.push(engines);
        }
        body["Labels"][labels::SOCKETS] = json!(Value::from(links).to_string());
    }
    serde_json::to_vec(&body).ok()
}

impl Services {
    /// Returns a warning about the sockets that a service's tasks bind, if any.
    pub fn socket_warning(&self, service: &Service) -> Option<String> {
        let spec = service.spec.read().ok()?;
        match service.team.is_some() || spec.limits_socket() {
            true => label_warning(spec.limits_socket(), binds_engine_socket(&spec)),
            false => self.core.view(|view| view.socket_warning(&spec)),
        }
    }

    /// Returns the body of a create with [`NODE_SOCKET`] in place of the engine's socket, if it is a task's and a
    /// manager serves that socket on the node.
    pub(crate) async fn with_node_socket(
        &self,
        body: Vec<u8>,
        placement: &Placement,
        host: &Host,
    ) -> Result<Vec<u8>, Error> {
        let cluster = self.core.cluster();
        let node = cluster.node(placement.node);
        let directory = node.and_then(|node| node.socket_directory());
        let has_all_rights = placement.team.is_none() && placement.if_lost.socket.is_none();
        let Some(directory) = directory.filter(|_| placement.belongs_to_task() && has_all_rights)
        else {
            return Ok(body);
        };
        let Some(changed) = bind_socket_directory(&body, directory, NODE_SOCKET) else {
            return Ok(body);
        };
        let paths = [format!("{directory}/{NODE_MARK}").into()];
        let response = host.within(TIMEOUT, path_probe(host, &paths)).await?;
        Ok(match check_path_probe(&response, &host.info.name) {
            Ok(()) => changed,
            Err(_) => body,
        })
    }

    /// Ends the tasks on a node that bind a socket file of `directory` from before `opened`, so that their services replace them.
    pub fn replace_disconnected_tasks<'a>(
        &'a self,
        node: NodeId,
        directory: &'a Path,
        opened: Timestamp,
    ) -> BoxFuture<'a, Result<(), flotilla_engine::Error>> {
        Box::pin(async move {
            let Some(host) = self.core.fleet.host(&node) else {
                return Ok(());
            };
            let cluster = self.core.cluster();
            let tasks = cluster.placements_on(node).filter_map(|placement| {
                let spec = spec_with_socket(&cluster, placement)?;
                Some((placement.container?, spec.task.restart.condition))
            });
            let tasks: Vec<_> = tasks.collect();
            for (id, restart) in tasks {
                let inspected = match host.within(TIMEOUT, host.inspect_container(&id)).await {
                    Err(flotilla_engine::Error::Refused { .. }) => continue,
                    inspected => inspected?,
                };
                if restart == RestartCondition::None
                    || !is_disconnected(&inspected, directory, opened)
                {
                    continue;
                }
                tracing::info!(container = %id, "replacing a task that binds a previous socket of this manager");
                if restart == RestartCondition::Any {
                    stop(&host, id).await;
                } else {
                    // After a clean exit it would not be replaced.
                    match host.within(TIMEOUT, host.kill_container(&id, None)).await {
                        Err(flotilla_engine::Error::Refused { .. }) => {}
                        killed => killed?,
                    }
                }
            }
            Ok(())
        })
    }

    /// Creates the symbolic links to the manager's socket in a task's container before it starts.
    pub(super) async fn link_sockets(
        &self,
        cluster: &Cluster,
        placement: &Placement,
        host: &Host,
        id: ContainerId,
    ) -> Result<(), flotilla_engine::Error> {
        let Some(spec) = spec_with_socket(cluster, placement) else {
            return Ok(());
        };
        let socket = match requires_manager(&spec.task.placement) {
            true => SOCKET,
            false => NODE_SOCKET,
        };
        let links = links_of(&host.inspect_container(&id).await?);
        create_links(host, id, &links, &format!("{SOCKET_DIR}/{socket}")).await
    }
}

/// Returns the spec of a task that binds the engine's socket. `None` for any other container.
fn spec_with_socket(cluster: &Cluster, placement: &Placement) -> Option<ServiceSpec> {
    let Owner::Task { service, task, .. } = &placement.owner else {
        return None;
    };
    let text = cluster.spec_of(cluster.task(*service, *task)?);
    let text = text.filter(|text| text.contains("docker.sock"))?;
    ServiceSpec::parse(text).ok().filter(binds_engine_socket)
}

/// Returns true if an inspected container has been running since before `opened`, and binds a file in `directory`.
fn is_disconnected(inspected: &[u8], directory: &Path, opened: Timestamp) -> bool {
    let Ok(container) = serde_json::from_slice::<Value>(inspected) else {
        return false;
    };
    let started = container["State"]["StartedAt"].as_str();
    let started = started.and_then(|at| at.parse::<Timestamp>().ok());
    let mounts = container["Mounts"].as_array().into_iter().flatten();
    let mut sources = mounts.filter_map(|mount| mount["Source"].as_str());
    container["State"]["Running"] == true
        && started.is_some_and(|started| started < opened)
        && sources.any(|source| Path::new(source).parent() == Some(directory))
}

/// Reads the paths to link to the manager's socket from an inspect response.
fn links_of(inspected: &[u8]) -> Vec<String> {
    let container = json_view::View::parse(inspected).ok();
    let label = container.and_then(|it| it.at(&["Config", "Labels", labels::SOCKETS])?.str());
    let paths = label.and_then(|label| serde_json::from_str(&label).ok());
    paths.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_binds_the_managers_socket_directory() {
        let bind = |source: &str, target: &str| json!({"Type": "bind", "Source": source, "Target": target});
        let changed = |mount: Value, is_read_only: bool| {
            let host = json!({"Mounts": [mount], "ReadonlyRootfs": is_read_only});
            let body = json!({"Image": "it", "HostConfig": host}).to_string();
            let changed = bind_socket_directory(body.as_bytes(), "/run/f-containers", SOCKET)?;
            let changed: Value = serde_json::from_slice(&changed).expect("JSON");
            let label = changed["Labels"][labels::SOCKETS].clone();
            Some((changed["HostConfig"]["Mounts"][0].clone(), label))
        };
        let socket = bind("/var/run/docker.sock", "/tmp/docker.sock");
        let mut directory = bind("/run/f-containers", SOCKET_DIR);
        directory["ReadOnly"] = json!(true);
        let label = json!(r#"["/tmp/docker.sock"]"#);
        assert_eq!(changed(socket.clone(), false), Some((directory, label)));
        let file = bind("/run/f-containers/docker.sock", "/tmp/docker.sock");
        assert_eq!(changed(socket, true), Some((file, Value::Null)));
        assert_eq!(changed(bind("/data", "/data"), false), None);
    }

    #[test]
    fn a_task_binds_the_socket_file_if_a_mount_would_hide_the_link() {
        let check = |tmpfs: &str, expected: &str| {
            let socket = "/var/run/docker.sock";
            let socket = json!({"Type": "bind", "Source": socket, "Target": socket});
            let tmpfs = json!({"Type": "tmpfs", "Source": "tmpfs", "Target": tmpfs});
            let body = json!({"HostConfig": {"Mounts": [socket, tmpfs]}}).to_string();
            let body = bind_socket_directory(body.as_bytes(), "/f", NODE_SOCKET).expect("changed");
            let body: Value = serde_json::from_slice(&body).expect("JSON");
            let mounts = body["HostConfig"]["Mounts"].as_array().expect("a list");
            let sources = mounts.iter().filter_map(|mount| mount["Source"].as_str());
            assert_eq!(sources.collect::<Vec<_>>().join(" "), expected);
        };
        check("/tmp", "tmpfs /f /var/run/docker.sock");
        check("/run", "/f/node.sock tmpfs");
    }

    #[test]
    fn the_links_are_those_of_the_label() {
        let label = r#"["/var/run/docker.sock"]"#;
        let inspected = json!({"Config": {"Labels": {labels::SOCKETS: label}}}).to_string();
        let links = links_of(inspected.as_bytes());
        assert_eq!(links, ["/var/run/docker.sock"]);
        assert!(links_of(br#"{"Config":{"Labels":null}}"#).is_empty());
    }

    #[test]
    fn only_a_service_for_managers_gets_the_managers_socket() {
        let check = |constraint: &str, expected: bool| {
            let preferences = PlacementSpec {
                constraints: vec![constraint.to_owned()],
                ..PlacementSpec::default()
            };
            assert_eq!(requires_manager(&preferences), expected, "{constraint}");
        };
        check("node.role == manager", true);
        check("node.role!=worker", true);
        check("node.role==worker", false);
        check("node.labels.role==manager", false);
    }
}
