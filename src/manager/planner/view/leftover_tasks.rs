//! Finds the containers of former tasks on a node that joins.
//!
//! A node that is removed by force keeps its containers, and the cluster replaces their tasks. If its engine is added
//! again, those containers still run, and write to the volumes that their replacements are about to mount.
//!
//! **Invariant**: only a node that has never been ready has leftover tasks. Tasks that are older than the log keep
//! running, since no service is left that could replace them.

use std::sync::Arc;

use api_compat::extensions::labels;
use flotilla_model::inventory::{Container, RunState};
use flotilla_model::{NodeId, Service, ServiceId};

use super::View;

impl View<'_> {
    /// Returns the containers of former tasks that a joining node has to stop or remove before it accepts work.
    pub fn leftover_tasks(&self, node: NodeId) -> Vec<&Arc<Container>> {
        if !has_never_been_ready(self, node) {
            return Vec::new();
        }
        let all = self.inventory.on_node(&node);
        all.filter(|one| self.is_leftover_task(one)).collect()
    }

    /// Returns true for a task that is newer than the backup from which the managers were restored. Its service has no
    /// record of it, and would run another task beside it. While that service is paused, it is adopted as a standalone container.
    pub fn is_forgotten_task(&self, container: &Container) -> bool {
        let is_unrecorded = |request| match self.cluster.placement(request) {
            Some(placement) => {
                !placement.belongs_to_task() && placement.container == Some(container.id)
            }
            None => self.cluster.tombstone(request).is_none(),
        };
        let is_known =
            |id| self.cluster.service(id).is_some() || self.cluster.has_removed_service(id);
        container.is_task()
            && self.is_older_than_log(container)
            && container.request.is_some_and(is_unrecorded)
            && service_id(container).is_some_and(is_known)
            && container.label(labels::TASK_NAME) == Some(container.name())
    }

    /// Returns the [forgotten tasks](Self::is_forgotten_task) of a service.
    pub fn forgotten_tasks(&self, service: ServiceId) -> Vec<Arc<Container>> {
        let id = service.to_string();
        let mut all = self.inventory.labelled(labels::SERVICE_ID, Some(&id));
        all.retain(|one| self.is_forgotten_task(one));
        all
    }

    /// Returns the service that a container's label names.
    pub fn labelled_service(&self, container: &Container) -> Option<&Arc<Service>> {
        self.cluster.service(service_id(container)?)
    }

    /// Returns the nodes that may run forgotten tasks that this manager has not seen.
    pub fn unchecked_nodes(&self) -> Vec<NodeId> {
        let nodes = self.cluster.nodes();
        let unchecked = nodes.filter(|node| !node.confirmed_lost && !self.is_observable(node.id));
        unchecked.map(|node| node.id).collect()
    }

    /// Returns true for one of the [leftover tasks](Self::leftover_tasks). If it is superseded or its service is
    /// unknown, it counts only until it has stopped, and so is kept.
    pub fn is_leftover_task(&self, container: &Container) -> bool {
        if !has_never_been_ready(self, container.host.id) {
            return false;
        }
        if let Some(superseded) = &container.superseded {
            return superseded.is_task && container.state == RunState::Running;
        }
        let has_no_placement = |request| self.cluster.placement(request).is_none();
        // A container from an image that was committed from a task has the same labels, and another name.
        if !container.is_task()
            || !container.request.is_some_and(has_no_placement)
            || container.label(labels::TASK_NAME) != Some(container.name())
        {
            return false;
        }
        let service = container.label(labels::SERVICE_ID);
        let service = service.and_then(|id| self.cluster.service(id.parse().ok()?));
        service.is_some() || (container.state.is_up() && !self.is_older_than_log(container))
    }

    fn is_older_than_log(&self, container: &Container) -> bool {
        let node = self.inventory.node(container.host.id);
        let created = container.created_nanos;
        let created = node.map_or(created, |it| it.to_own_clock(created));
        i128::from(created) < self.cluster.log_started_at().as_nanosecond()
    }
}

fn service_id(container: &Container) -> Option<ServiceId> {
    container.label(labels::SERVICE_ID)?.parse().ok()
}

fn has_never_been_ready(view: &View<'_>, node: NodeId) -> bool {
    view.cluster.node(node).is_some_and(|node| !node.was_ready)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;
    use crate::view::testing::{CLUSTER, World, node};
    use flotilla_model::inventory::NodeInfo;
    use flotilla_model::{ContainerId, RequestId, Resources};
    use flotilla_state::Command;

    #[test]
    fn only_former_tasks_on_a_new_node_are_left_over() {
        let known = ServiceId::from_number(1);
        let unknown = ServiceId::from_number(2);
        let mut world = World::swarm(&[Resources::ZERO]);
        world.adds_autoscaled(known, Resources::ZERO);
        let endpoint = "tcp://10.0.0.2:2375";
        world.apply(Command::AddNode {
            node: node(2),
            name: "new".parse().expect("a name"),
            endpoint: endpoint.to_owned(),
            address: None,
            labels: BTreeMap::new(),
        });
        // The log began at second 0. Node 1 is ready.
        for (on, name, service, state, created, expected) in [
            (2, "db.1.t", known, "running", 5, true),
            (2, "db.1.t", known, "exited", 5, true),
            (1, "db.1.t", known, "running", 5, false),
            (2, "copy", known, "running", 5, false),
            (2, "db.1.t", unknown, "running", 5, true),
            (2, "db.1.t", unknown, "exited", 5, false),
            (2, "db.1.t", unknown, "running", -5, false),
        ] {
            let item = json!({
                "Id": ContainerId::from_bytes([1; 32]),
                "Names": [format!("/{name}")],
                "Created": created,
                "State": state,
                "Labels": {
                    labels::ID: RequestId::from_bytes([1; 16]),
                    labels::CLUSTER: CLUSTER,
                    labels::SERVICE_ID: service.to_string(),
                    labels::TASK_NAME: "db.1.t",
                    labels::INGRESS: "",
                },
            });
            let host = "host".parse().expect("a name");
            let at = endpoint.parse().expect("an endpoint");
            let info = Arc::new(NodeInfo::new(node(on), host, None, at, CLUSTER, false));
            let container = Container::read(item.to_string().as_bytes(), &info).expect("parses");
            let found = world.view(|view| view.is_leftover_task(&container));
            assert_eq!(found, expected, "{item} on node {on}");
        }
    }
}
