//! The listed state and status of containers, including those on down nodes and those being rescheduled.
//!
//! **Invariant**: filters match the displayed state.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::containers::list_filter::{Facts, ListQuery, Resolved};
use api_compat::containers::list_item::ItemFields;
use api_compat::protocol::version::ApiVersion;
use flotilla_control::{MovingContainer, Waiting};
use flotilla_model::inventory::Container;
use flotilla_model::{ContainerId, NodeId};
use jiff::Timestamp;

/// The data that all items of one response share.
pub(super) struct ListContext {
    /// Nanoseconds since the Unix epoch.
    now: i64,
    /// The nodes that are down, with the status of their containers.
    down: BTreeMap<NodeId, String>,
    /// Why containers wait for the nodes that are down.
    waiting: BTreeMap<NodeId, Waiting>,
    /// The containers being rescheduled.
    moving: BTreeMap<ContainerId, MovingContainer>,
}

impl ListContext {
    /// `down` maps each down node to the time it was last seen.
    pub(super) fn new(
        now: Timestamp,
        down: BTreeMap<NodeId, Timestamp>,
        moving: Vec<MovingContainer>,
    ) -> Self {
        let status = |last_seen| {
            let age = now.duration_since(last_seen).as_secs().max(0);
            format!("Host Down (last seen {age}s)")
        };
        let moving = moving.into_iter();
        Self {
            now: i64::try_from(now.as_nanosecond()).unwrap_or(i64::MAX),
            down: down
                .into_iter()
                .map(|(node, last_seen)| (node, status(last_seen)))
                .collect(),
            waiting: BTreeMap::new(),
            moving: moving.map(|one| (one.container.id, one)).collect(),
        }
    }

    /// Adds the reasons why containers wait for their nodes. No filter depends on them.
    pub(super) fn explain(&mut self, waiting: BTreeMap<NodeId, Waiting>) {
        self.waiting = waiting;
    }

    /// Returns the originals of the containers being rescheduled.
    pub(super) fn moving(&self) -> impl Iterator<Item = &Arc<Container>> {
        self.moving.values().map(|one| &one.container)
    }

    /// Returns true if the container does not run because a node is down.
    pub(super) fn is_lost(&self, container: &Container) -> bool {
        let moving = self.moving.get(&container.id);
        let node = moving.map_or(container.host.id, |moving| moving.to);
        self.down.contains_key(&node)
    }

    /// Returns the state and status to show. Running containers of a lost node are shown as dead.
    pub(super) fn state_and_status(&self, container: &Container) -> (&'static str, String) {
        if let Some(moving) = self.moving.get(&container.id) {
            return match self.down.get(&moving.to) {
                Some(status) => ("dead", status.clone()),
                None => ("restarting", "Restarting on another node".to_owned()),
            };
        }
        match self.down.get(&container.host.id) {
            Some(status) if container.state.is_up() => {
                let waiting = self.waiting.get(&container.host.id);
                let why = waiting.and_then(|waiting| waiting.get(&container.name()));
                let status = match why {
                    Some(why) => format!("{status}, waits for its host: {why}"),
                    None => status.clone(),
                };
                ("dead", status)
            }
            Some(status) => (container.state.as_str(), status.clone()),
            None => (container.state.as_str(), container.status_at(self.now)),
        }
    }

    pub(super) fn render(&self, container: &Container, out: &mut Vec<u8>, version: ApiVersion) {
        let (state, status) = self.state_and_status(container);
        container.render(out, version, state, &status);
    }

    /// Returns true if the container, as displayed, matches the query. `scratch` is a reusable buffer.
    pub(super) fn matches(
        &self,
        container: &Container,
        query: &ListQuery,
        resolved: &Resolved,
        scratch: &mut Vec<u8>,
    ) -> bool {
        scratch.clear();
        self.render(container, scratch, ApiVersion::MAX);
        let Ok(head) = ItemFields::parse(scratch) else {
            return false;
        };
        let node_id = container.host.id.to_string();
        let facts = Facts {
            node_name: container.host.name.as_str(),
            node_id: &node_id,
            created_nanos: container.created_nanos,
            is_task: false,
            health: None,
        };
        query.matches(&head, &facts, resolved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_planner::view::testing::{World, node};

    fn container(name: &str, on: u8, state: &str) -> Arc<Container> {
        let item = serde_json::json!({
            "Id": ContainerId::from_bytes([name.as_bytes()[0]; 32]),
            "Names": [format!("/{name}")],
            "Created": 0,
            "State": state,
            "Status": "Exited (0) 2 seconds ago",
        });
        World::new(2).lists_container(on, &item)
    }

    #[test]
    fn status_on_a_lost_node_includes_the_wait_reason() {
        let second = |number| Timestamp::from_second(number).expect("a time");
        let why = BTreeMap::from([("web".to_owned(), "it has data there".to_owned())]);
        let moved = |name, to| MovingContainer {
            container: container(name, 1, "running"),
            to: node(to),
        };
        let mut context = ListContext::new(
            second(100),
            BTreeMap::from([(node(1), second(60))]),
            vec![moved("away", 2), moved("back", 1)],
        );
        context.explain(BTreeMap::from([(node(1), Arc::new(why))]));
        let check = |name, on, state, is_lost, expected: &str| {
            let container = container(name, on, state);
            let (state, status) = context.state_and_status(&container);
            assert_eq!(format!("{state}: {status}"), expected);
            assert_eq!(context.is_lost(&container), is_lost, "{name}");
        };
        let down = "Host Down (last seen 40s)";
        let waits = format!("dead: {down}, waits for its host: it has data there");
        check("web", 1, "running", true, &waits);
        check("db", 1, "running", true, &format!("dead: {down}"));
        check("db", 1, "exited", true, &format!("exited: {down}"));
        let moves = "restarting: Restarting on another node";
        check("away", 1, "running", false, moves);
        check("back", 1, "running", true, &format!("dead: {down}"));
    }
}
