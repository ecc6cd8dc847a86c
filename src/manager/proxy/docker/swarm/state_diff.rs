//! Derives events for services, nodes, secrets, configs and overlay networks from two states.
//!
//! **Invariant**: events depend only on the two states, so all managers report the same ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::swarm::file_spec::Kind;
use api_compat::swarm::service_spec::Mode;
use flotilla_model::{Network, Node, NodeId, Service, ServiceFile};
use flotilla_state::{Cluster, changes};
use jiff::Timestamp;

/// An event of a service, node, secret, config or network.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Event {
    kind: &'static str,
    action: &'static str,
    id: String,
    attributes: BTreeMap<&'static str, String>,
    pub(super) at: Timestamp,
}

/// Returns the swarm events between two states.
pub(super) fn events(before: &Cluster, now: &Cluster) -> Vec<Event> {
    if now.swarm().is_none() && before.swarm().is_none() {
        return Vec::new();
    }
    let at = now.now();
    let services = changes::updated_services(now, before).into_iter();
    let services = services.filter_map(|id| service_event(before.service(id), now.service(id), at));
    let files = changes::files(now, before).into_iter();
    let files = files.filter_map(|id| file_event(before.file(id), now.file(id), at));
    let nodes = changes::updated_nodes(now, before).into_iter();
    let nodes = nodes.filter_map(|id| node_event(before.node(id), now.node(id), at));
    services.chain(files).chain(nodes).collect()
}

/// An object in one of the two states, if it is there.
type Known<'a, T> = Option<&'a Arc<T>>;

fn service_event(old: Known<'_, Service>, new: Known<'_, Service>, at: Timestamp) -> Option<Event> {
    match (old, new) {
        (None, Some(new)) => Some(of_service(new, "create", new.created_at)),
        (Some(old), Some(new)) => (old.version != new.version).then(|| updated(old, new)),
        (old, None) => Some(of_service(old?, "remove", at)),
    }
}

fn file_event(
    old: Known<'_, ServiceFile>,
    new: Known<'_, ServiceFile>,
    at: Timestamp,
) -> Option<Event> {
    // For clients an object is gone once it is retired.
    match [old, new].map(|file| file.filter(|file| !file.is_retired)) {
        [None, Some(new)] => Some(of_file(new, "create", new.created_at)),
        [Some(old), Some(new)] => {
            (old.version != new.version).then(|| of_file(new, "update", new.updated_at))
        }
        [old, None] => Some(of_file(old?, "remove", at)),
    }
}

fn node_event(old: Known<'_, Node>, new: Known<'_, Node>, at: Timestamp) -> Option<Event> {
    match (old, new) {
        (None, Some(new)) => Some(of_node(new, "create", at)),
        (Some(old), Some(new)) => changed_node(old, new, at),
        (old, None) => Some(of_node(old?, "remove", at)),
    }
}

pub(super) fn overlays(cluster: &Cluster) -> impl Iterator<Item = &Arc<Network>> {
    cluster.networks().filter(|network| network.is_overlay())
}

/// Returns the overlay network events between two states.
pub(super) fn network_events(before: &Cluster, now: &Cluster) -> Vec<Event> {
    let changed = move || changes::networks(now, before).filter(|one| one.is_overlay());
    let gone = changed().filter(|one| now.network(one.id).is_none());
    let gone = gone.map(|network| of_network(network, "destroy", now.now()));
    let new = changed().filter(|one| before.network(one.id).is_none());
    let new = new.map(|network| of_network(network, "create", network.created));
    gone.chain(new).collect()
}

fn of_network(network: &Network, action: &'static str, at: Timestamp) -> Event {
    Event {
        kind: "network",
        action,
        id: network.id.to_string(),
        attributes: BTreeMap::from([
            ("name", network.name.clone()),
            ("type", "overlay".to_owned()),
        ]),
        at,
    }
}

fn of_service(service: &Service, action: &'static str, at: Timestamp) -> Event {
    Event {
        kind: "service",
        action,
        id: service.id.to_string(),
        attributes: BTreeMap::from([("name", service.name.clone())]),
        at,
    }
}

fn of_file(file: &ServiceFile, action: &'static str, at: Timestamp) -> Event {
    Event {
        kind: match file.kind {
            Kind::Secret => "secret",
            Kind::Config => "config",
        },
        action,
        id: file.id.to_string(),
        attributes: BTreeMap::from([("name", file.name.clone())]),
        at,
    }
}

/// Returns a service's update event, with old and new values.
fn updated(old: &Service, new: &Service) -> Event {
    let mut event = of_service(new, "update", new.updated_at);
    let state = |service: &Service| {
        let update = service.update.as_ref();
        update.map(|update| update.state.name().to_owned())
    };
    let was = old.spec.read().ok();
    let is = new.spec.read().ok();
    let replicas = |mode: Mode| match mode {
        Mode::Replicated { replicas } => Some(replicas.to_string()),
        Mode::Global | Mode::GlobalJob | Mode::ReplicatedJob { .. } => None,
    };
    let mut note = |keys: [&'static str; 2], old: Option<String>, new: Option<String>| {
        if old != new {
            let values = keys.into_iter().zip([old, new]);
            let given = values.filter_map(|(key, value)| Some((key, value?)));
            event.attributes.extend(given);
        }
    };
    note(
        ["updatestate.old", "updatestate.new"],
        state(old),
        state(new),
    );
    if let (Some(was), Some(is)) = (was, is) {
        let images = [&was, &is].map(|spec| Some(spec.task.container.image.clone()));
        let [old_image, new_image] = images;
        note(["image.old", "image.new"], old_image, new_image);
        let counts = (replicas(was.mode), replicas(is.mode));
        note(["replicas.old", "replicas.new"], counts.0, counts.1);
    }
    event
}

fn of_node(node: &Node, action: &'static str, at: Timestamp) -> Event {
    let id: NodeId = node.id;
    Event {
        kind: "node",
        action,
        id: id.to_string(),
        attributes: BTreeMap::from([("name", node.name.to_string())]),
        at,
    }
}

fn changed_node(old: &Node, new: &Node, at: Timestamp) -> Option<Event> {
    let mut event = of_node(new, "update", at);
    let state = |node: &Node| match node.is_down() {
        true => "down".to_owned(),
        false => "ready".to_owned(),
    };
    if old.availability != new.availability {
        event.attributes.extend([
            ("availability.old", old.availability.to_string()),
            ("availability.new", new.availability.to_string()),
        ]);
    }
    if old.is_down() != new.is_down() {
        let states = [("state.old", state(old)), ("state.new", state(new))];
        event.attributes.extend(states);
    }
    (event.attributes.len() > 1 || old.labels != new.labels).then_some(event)
}

impl Event {
    /// Returns the line for clients.
    pub(super) fn line(&self, nanos: i64) -> Vec<u8> {
        let event = serde_json::json!({
            "Type": self.kind,
            "Action": self.action,
            "Actor": {"ID": self.id, "Attributes": self.attributes},
            "scope": "swarm",
            "time": nanos / 1_000_000_000,
            "timeNano": nanos,
        });
        format!("{event}\n").into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::Availability;
    use flotilla_planner::view::testing::{World, node};
    use flotilla_state::Command;

    #[test]
    fn events_are_emitted_only_in_a_swarm() {
        let mut world = World::new(1);
        let mut check = |command, expected: &str| {
            let before = world.cluster.clone();
            world.apply(command);
            let actual = events(&before, &world.cluster).into_iter().map(|event| {
                let values: Vec<_> = event.attributes.into_values().collect();
                format!("{} {} {}", event.kind, event.action, values.join(" "))
            });
            assert_eq!(actual.collect::<String>(), expected);
        };
        let node = node(1);
        let set = |availability| Command::UpdateNode {
            node,
            name: None,
            address: None,
            availability: Some(availability),
            labels: None,
            with_volumes: false,
        };
        check(set(Availability::Pause), "");
        let spec = "{}".to_owned();
        let version = None;
        check(Command::SetSwarm { spec, version }, "");
        check(set(Availability::Pause), "");
        check(set(Availability::Active), "node update active pause host1");
        check(
            Command::RemoveNode { node, force: true },
            "node remove host1",
        );
    }
}
