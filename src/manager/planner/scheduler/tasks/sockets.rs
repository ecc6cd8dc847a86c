//! Places tasks that bind the Docker socket, which answers swarm calls only on a manager's host, and warns if they
//! cannot all run there.
//!
//! **Invariant**: this only breaks ties. Replicas are spread as they would be without the socket.

use std::collections::BTreeSet;
use std::path::Path;

use api_compat::extensions::constraint::Key;
use api_compat::swarm::service_spec::{Mode, ServiceSpec};
use api_compat::swarm::task_spec::Placement;
use flotilla_model::NodeId;

use crate::scheduler::{self, constraints};
use crate::view::View;

/// The usual paths of an engine's socket.
pub const ENGINE_SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

/// Returns true if a host path is the engine's socket.
pub fn is_engine_socket(path: &str) -> bool {
    ENGINE_SOCKETS.map(Path::new).contains(&Path::new(path))
}

/// Returns true if the tasks of a service bind the engine's socket.
pub fn binds_engine_socket(spec: &ServiceSpec) -> bool {
    let mut mounts = spec.task.container.mounts.iter();
    mounts.any(|mount| is_engine_socket(&mount.source))
}

/// Returns true if a constraint admits only nodes of this role, `manager` or `worker`.
pub fn requires_role(placement: &Placement, role: &str) -> bool {
    constraints(placement).iter().any(|constraint| {
        let is_as_required = |other| constraint.allows(&[other]) == (other == role);
        *constraint.key() == Key::Role && is_as_required("manager") && is_as_required("worker")
    })
}

impl View<'_> {
    /// Returns the warning for a service whose tasks bind the socket and may not find a manager there.
    pub fn socket_warning(&self, spec: &ServiceSpec) -> Option<String> {
        let placement = &spec.task.placement;
        if !binds_engine_socket(spec) || requires_role(placement, "worker") {
            return None;
        }
        let mut nodes = self.cluster.nodes();
        if nodes.all(|node| node.socket_directory().is_none()) {
            return Some(
                "its tasks will see only the containers of their own node, because no manager listens on a unix socket of a node: start \
                 one there with `--listen unix:///run/flotilla.sock`"
                    .to_owned(),
            );
        }
        let unfit = scheduler::unfit_for(self, placement);
        let fit = self.cluster.nodes();
        let fit = fit.filter(|node| node.is_schedulable() && !unfit.contains(&node.id));
        let (managers, workers): (Vec<_>, Vec<_>) =
            fit.partition(|node| node.socket_directory().is_some());
        let which = tasks_on_workers(spec.mode, managers.len(), workers.len())?;
        Some(format!(
            "{which} will run on a worker, where the Docker socket answers \"This node is not a swarm manager\": if the service uses \
             the swarm API, place it on a manager with the constraint node.role==manager"
        ))
    }
}

/// Precedes each attempt to place a task that binds the socket with one on managers' hosts only. An attempt is the
/// set of nodes to exclude.
pub(crate) fn managers_first(
    view: &View<'_>,
    spec: &ServiceSpec,
    attempts: Vec<BTreeSet<NodeId>>,
) -> Vec<BTreeSet<NodeId>> {
    if spec.mode.is_global() || !binds_engine_socket(spec) {
        return attempts;
    }
    let workers = view.cluster.nodes();
    let workers = workers.filter(|node| node.socket_directory().is_none());
    let workers: BTreeSet<_> = workers.map(|node| node.id).collect();
    let both = attempts
        .into_iter()
        .map(|excluded_nodes| [&excluded_nodes | &workers, excluded_nodes]);
    both.flatten().collect()
}

/// Returns the tasks to warn about, given the numbers of eligible nodes. A global service that includes workers is a
/// per-node agent.
fn tasks_on_workers(mode: Mode, managers: usize, workers: usize) -> Option<&'static str> {
    match mode {
        _ if workers == 0 => None,
        _ if managers == 0 => Some("each of its tasks"),
        Mode::Replicated { replicas } if replicas > managers as u64 => Some("some of its tasks"),
        Mode::Replicated { .. } | Mode::Global | Mode::ReplicatedJob { .. } | Mode::GlobalJob => {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tasks_that_may_expect_a_manager_get_a_warning() {
        let replicas = |replicas| Mode::Replicated { replicas };
        assert_eq!(tasks_on_workers(replicas(1), 1, 2), None);
        assert_eq!(tasks_on_workers(replicas(3), 1, 0), None);
        assert_eq!(tasks_on_workers(Mode::Global, 1, 2), None);
        let some = Some("some of its tasks");
        let each = Some("each of its tasks");
        assert_eq!(tasks_on_workers(replicas(2), 1, 2), some);
        assert_eq!(tasks_on_workers(replicas(1), 0, 1), each);
        assert_eq!(tasks_on_workers(Mode::Global, 0, 1), each);
    }
}
