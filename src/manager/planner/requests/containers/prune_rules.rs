//! Selects the stopped containers to prune where the engine cannot be trusted to.
//!
//! To its engine, an exclusive container waiting for the cluster to restart it looks like any stopped container. A
//! filter cannot protect it: an engine keeps only containers that have *all* `label!` labels, so adding one would
//! weaken the client's. The same holds for a superseded container, which may have the only copy of its files.
//!
//! **Invariant**: all other rules match the engine's (moby `daemon/prune.go`).

use std::collections::BTreeMap;

use api_compat::extensions::internal_objects::is_switch;
use api_compat::extensions::labels;
use api_compat::protocol::filters::Filters;
use flotilla_model::inventory::superseded;
use flotilla_model::{NodeId, Placement, RequestId, TeamName};
use flotilla_state::Cluster;
use flotilla_state::volume_moves::waits_for_volumes;
use jiff::Timestamp;
use serde::Deserialize;

/// A stopped container, as its engine lists it.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Stopped {
    /// The container's ID.
    pub id: String,
    /// Seconds since the Unix epoch.
    created: i64,
    size_rw: i64,
    names: Option<Vec<String>>,
    labels: Option<BTreeMap<String, String>>,
}

impl Stopped {
    /// Returns true if the container matches the prune filters. `until` is the parsed `until` filter.
    pub fn is_wanted(&self, wanted: &Filters, until: Option<Timestamp>) -> bool {
        let is_old = until.is_none_or(|until| self.created < until.as_second());
        is_old && wanted.match_labels_and_not(|name| self.label(name))
    }

    /// Returns true if the cluster will restart the container, as it does with all switches.
    pub fn will_restart(&self, cluster: &Cluster) -> bool {
        let request = self.label(labels::ID).and_then(|id| id.parse().ok());
        let placement = request.and_then(|request: RequestId| cluster.placement(request));
        let mut names = self.names.iter().flatten();
        names.any(|name| is_switch(name, |label| self.label(label).is_some()))
            || placement.is_some_and(|placement| may_be_started(placement))
    }

    /// Returns true if the container on this node is superseded, or is about to be kept as such.
    pub fn is_superseded(&self, cluster: &Cluster, node: NodeId) -> bool {
        let request = self.label(labels::ID).and_then(|id| id.parse().ok());
        request.is_some_and(|request: RequestId| {
            let mut names = self.names.iter().flatten();
            let is_renamed = names.any(|name| superseded::name_without_suffix(name).is_some());
            cluster.replaced(node, request).is_some()
                || (is_renamed && cluster.placement(request).is_none())
        })
    }

    /// Returns true if the container is the team's, and is not stopped only for a move.
    pub fn is_prunable_by(&self, cluster: &Cluster, team: &TeamName) -> bool {
        let Ok(id) = self.id.parse() else {
            return false;
        };
        let replacement = || {
            let new = cluster.replacement_of(id)?;
            (new.container.is_some() && new.original.is_none()).then_some(new)
        };
        cluster
            .placement_of(id)
            .or_else(replacement)
            .is_some_and(|placement| {
                placement.team.as_ref() == Some(team)
                    && waits_for_volumes(cluster, placement.request).is_none()
            })
    }

    /// Returns the bytes that its removal frees.
    pub fn size_bytes(&self) -> u64 {
        u64::try_from(self.size_rw).unwrap_or_default()
    }

    fn label(&self, name: &str) -> Option<&str> {
        self.labels.as_ref()?.get(name).map(String::as_str)
    }
}

/// Returns true if the node may have containers that the cluster will restart, or keeps after a move.
pub fn needs_manual_prune(cluster: &Cluster, node: NodeId) -> bool {
    let mut placements = cluster.placements_on(node);
    placements.any(|placement| may_be_started(placement))
        || cluster.replaced_on(node).next().is_some()
}

fn may_be_started(placement: &Placement) -> bool {
    placement.needs_fencing() || placement.deploy.is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::view::testing::{World, node};

    #[test]
    fn filters_match_as_on_an_engine() {
        let json = r#"{"Id":"a","Created":100,"SizeRw":7,"Labels":{"keep":"1","of":"web"}}"#;
        let stopped: Stopped = serde_json::from_str(json).expect("a container");
        assert_eq!(stopped.size_bytes(), 7);
        let check = |filters: &str, until: Option<i64>, expected: bool| {
            let wanted = Filters::parse(filters).expect("filters");
            let until = until.map(|second| Timestamp::from_second(second).expect("a time"));
            assert_eq!(stopped.is_wanted(&wanted, until), expected, "{filters}");
        };
        check("", None, true);
        check("", Some(100), false);
        check("", Some(101), true);
        check(r#"{"label":["of=web"]}"#, None, true);
        check(r#"{"label":["of=db"]}"#, None, false);
        check(r#"{"label!":["keep"]}"#, None, false);
        check(r#"{"label!":["keep","other"]}"#, None, true);
    }

    #[test]
    fn superseded_containers_are_recognised() {
        let mut world = World::with_teams(1);
        world.starts_for("shop", 1, 1, "own.superseded", json!({}));
        for (name, number, expected) in [
            ("/web.superseded", 2, true),
            ("/web.superseded-2", 2, true),
            ("/web", 2, false),
            ("/own.superseded", 1, false),
        ] {
            let request = RequestId::from_bytes([number; 16]);
            let listed = json!({"Names": [name], "Labels": {labels::ID: request}});
            let stopped: Stopped = serde_json::from_value(listed).expect("a container");
            let found = stopped.is_superseded(&world.cluster, node(1));
            assert_eq!(found, expected, "{name}");
        }
    }

    #[test]
    fn a_team_prunes_only_its_own_containers() {
        let mut world = World::with_teams(1);
        world.starts_for("shop", 1, 1, "own", json!({}));
        world.starts_for("blog", 1, 2, "foreign", json!({}));
        let shop: TeamName = "shop".parse().expect("a name");
        for (id, expected) in [("01", true), ("02", false), ("03", false)] {
            let stopped = Stopped {
                id: id.repeat(32),
                ..Stopped::default()
            };
            assert_eq!(
                stopped.is_prunable_by(&world.cluster, &shop),
                expected,
                "{id}"
            );
        }
    }
}
