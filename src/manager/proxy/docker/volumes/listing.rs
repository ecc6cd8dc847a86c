//! Decides which volumes a list shows.
//!
//! **Invariant**: a volume that a Compose project's list shows belongs to that project. Compose removes what it finds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::extensions::labels::project_in;
use api_compat::json::edit::quote;
use api_compat::json::view::{Malformed, View as Json};
use api_compat::protocol::error::ApiError;
use api_compat::volumes::list::{Volume as Listed, VolumeQuery};
use flotilla_model::inventory::NodeInfo;
use flotilla_model::{NodeId, TeamName, Volume, VolumeKind, VolumeLocation};
use flotilla_planner::requests::node_lists::NodeLists;
use flotilla_planner::requests::volumes::prune_rules::{has_earlier_data, is_kept};
use flotilla_state::{Cluster, deferred, stray_volumes, superseded};

use super::records::rendered;
use super::rows::{Place, Row, Source, rows};

/// A list request and the data to serve it.
pub(super) struct Listing<'a> {
    pub(super) cluster: &'a Cluster,
    /// The client's team.
    pub(super) team: Option<&'a TeamName>,
    pub(super) wanted: &'a VolumeQuery,
    /// The lists that the nodes last sent.
    pub(super) cached: &'a NodeLists,
    /// The engines' filtered lists, if the query depends on which volumes are in use.
    pub(super) fresh: Option<&'a NodeLists>,
    /// The nodes whose volumes belong to the Compose project in the filters, or `None` for all nodes.
    pub(super) project_nodes: Option<BTreeSet<NodeId>>,
}

/// The volumes of a list by node and name.
type ByPlace<'a> = Vec<((usize, String), Listed<'a>)>;

impl Listing<'_> {
    /// Renders the list. `unreachable` has the errors of unreachable nodes, whose volumes are shown as last seen.
    pub(super) fn body(&self, unreachable: &[String]) -> Result<Vec<u8>, ApiError> {
        let mut body = br#"{"Volumes":["#.to_vec();
        body.extend_from_slice(&self.items()?.join(&b','));
        body.extend_from_slice(b"],\"Warnings\":");
        body.extend_from_slice(warnings(unreachable).as_bytes());
        body.push(b'}');
        Ok(body)
    }

    fn items(&self) -> Result<Vec<Vec<u8>>, ApiError> {
        let present = by_place(self.cached);
        let fresh = self.fresh.map(by_place);
        // Compose 5 recreates a container whose mount is not named as the project's list names the volume, so a project
        // on one node gets no `node/` before its names.
        let is_one_node = self
            .project_nodes
            .as_ref()
            .is_some_and(|nodes| nodes.len() == 1);
        let mut items = Vec::new();
        for Row {
            source,
            display_name,
        } in self.rows(&present)
        {
            let Source::Listed(at) = source else {
                items.extend(self.recorded(&display_name)?);
                continue;
            };
            let (place, volume) = &present[at];
            let has_it = |fresh: &ByPlace<'_>| {
                let found = fresh.binary_search_by(|(other, _)| other.cmp(place));
                found.is_ok()
            };
            let engine_matches = fresh.as_ref().is_none_or(has_it);
            if self.shows(volume, engine_matches) {
                let name: &str = if is_one_node {
                    &volume.name
                } else {
                    &display_name
                };
                items.extend(render_if_matching(self.wanted, volume, name)?);
            }
        }
        Ok(items)
    }

    /// Returns true if the volume passes the node, project and usage filters. `engine_matches` is the engine's result.
    fn shows(&self, volume: &Listed<'_>, engine_matches: bool) -> bool {
        let node = &self.cached.nodes[volume.node].info;
        let record = self.cluster.volume(&volume.name);
        // A client that looks for a project's volumes wants those that replaced the superseded ones.
        let is_superseded = superseded::is_superseded_volume(self.cluster, node.id, &volume.name);
        if is_superseded && self.wanted.filters().contains("label") {
            return false;
        }
        let is_shared = record.is_some_and(|record| record.spec.kind() == VolumeKind::Shared);
        let is_used = record.map(|record| self.is_in_use(record));
        let is_dangling_match = match self.wanted.dangling() {
            Some(dangling)
                if is_kept(self.cluster, self.team, &volume.name)
                    || has_earlier_data(self.cluster, node.id, &volume.name) =>
            {
                !dangling
            }
            dangling => matches_dangling(dangling, engine_matches, is_used, is_shared),
        };
        is_dangling_match && self.wants(node) && self.is_of_project(node, record)
    }

    /// Returns true if the node's volume belongs to the project in the filters, if there is one.
    fn is_of_project(&self, node: &NodeInfo, record: Option<&Arc<Volume>>) -> bool {
        let home = record.and_then(|record| record.location.bound());
        let nodes = self.project_nodes.as_ref();
        nodes.is_none_or(|nodes| nodes.contains(&node.id))
            && (project_in(self.wanted.filters()).is_none()
                || home.is_none_or(|home| home == node.id))
    }

    /// Returns the volume of a record that no node lists, if it passes the filters.
    fn recorded(&self, name: &str) -> Result<Option<Vec<u8>>, ApiError> {
        let Some(record) = self.cluster.volume(name) else {
            return Ok(None);
        };
        let home = record.location.bound();
        let home = home.and_then(|home| self.cached.nodes.iter().find(|node| node.info.id == home));
        let is_here = match home {
            Some(node) => self.wants(&node.info),
            None => !self.wanted.filters().contains("node"),
        };
        let has_had_data = home.is_some() || record.protection.hold.is_some();
        let is_used = Some(
            self.is_in_use(record) || (has_had_data && is_kept(self.cluster, self.team, name)),
        );
        if !is_here || !matches_dangling(self.wanted.dangling(), false, is_used, true) {
            return Ok(None);
        }
        let json = rendered(record)?;
        let json = Json::parse(&json).map_err(parse_error)?;
        render_if_matching(self.wanted, &Listed::of(json, usize::MAX), name)
    }

    fn wants(&self, node: &NodeInfo) -> bool {
        let id = node.id.to_string();
        self.wanted.wants_node(node.name.as_str(), &id)
    }

    fn is_in_use(&self, volume: &Volume) -> bool {
        self.cluster.volume_users(&volume.spec.name) > 0
    }

    /// Returns the rows of the whole list. Strays and volumes with a deferred removal are left out.
    fn rows(&self, present: &ByPlace<'_>) -> Vec<Row> {
        let nodes = || self.cached.nodes.iter().enumerate();
        let hidden: BTreeSet<(usize, &str)> = nodes()
            .flat_map(|(at, node)| {
                let id = node.info.id;
                let watched =
                    stray_volumes::watched_volumes_on(self.cluster, id).map(|(name, _)| name);
                let strays = watched
                    .filter(move |name| stray_volumes::is_stray_volume(self.cluster, id, name));
                let hidden = deferred::deferred_volumes_on(self.cluster, id).chain(strays);
                hidden.map(move |name| (at, name))
            })
            .collect();
        let superseded: BTreeSet<(usize, &str)> = nodes()
            .flat_map(|(at, node)| {
                let superseded = superseded::superseded_volumes_on(self.cluster, node.info.id);
                superseded.map(move |name| (at, name))
            })
            .collect();
        let listed = present.iter();
        let listed: Vec<_> = listed
            .map(|((node, name), _)| (*node, name.as_str()))
            .collect();
        let names = self.cached.names();
        let places = self.places();
        rows(&listed, &hidden, &superseded, &names, &places)
    }

    /// Returns the places of the volumes that have a record, by name.
    fn places(&self) -> BTreeMap<&str, Place> {
        let index = |id| self.cached.nodes.iter().position(|node| node.info.id == id);
        let records: Vec<_> = match self.team {
            Some(team) => self.cluster.volumes_of(team).collect(),
            None => self.cluster.volumes().collect(),
        };
        let places = records.into_iter().map(|volume| {
            let place = match &volume.location {
                VolumeLocation::Unbound => Place::Unbound,
                VolumeLocation::On { node, .. } => Place::On(index(*node)),
                VolumeLocation::Shared { .. } => Place::Shared,
                VolumeLocation::PerNode { .. } => Place::PerNode,
            };
            (volume.spec.name.as_str(), place)
        });
        places.collect()
    }
}

/// Returns all volumes that the nodes list, sorted by node index and name.
fn by_place(gathered: &NodeLists) -> ByPlace<'_> {
    let mut all: Vec<_> = gathered
        .views()
        .map(|(node, json)| Listed::of(json, node))
        .map(|volume| ((volume.node, volume.name.clone().into_owned()), volume))
        .collect();
    all.sort_by(|(one, _), (other, _)| one.cmp(other));
    all
}

/// Renders the volume under this name, if it passes the filters.
fn render_if_matching(
    wanted: &VolumeQuery,
    volume: &Listed<'_>,
    display_name: &str,
) -> Result<Option<Vec<u8>>, ApiError> {
    if !wanted.matches(volume, display_name) {
        return Ok(None);
    }
    let mut item = Vec::new();
    volume
        .render(&mut item, display_name)
        .map_err(parse_error)?;
    Ok(Some(item))
}

fn parse_error(error: Malformed) -> ApiError {
    ApiError::internal(error.to_string())
}

fn warnings(unreachable: &[String]) -> String {
    if unreachable.is_empty() {
        return "null".to_owned();
    }
    let warnings = unreachable.iter();
    let warnings = warnings.map(|why| quote(&format!("{why}: its volumes are shown as last seen")));
    format!("[{}]", warnings.collect::<Vec<_>>().join(","))
}

/// Applies the `dangling` filter. `engine_matches` is the engine's result, which covers only its own containers. `is_used`
/// comes from the reservations on all nodes, if the volume has a record, and alone decides if the volume is on
/// `several` nodes or on none.
fn matches_dangling(
    dangling: Option<bool>,
    engine_matches: bool,
    is_used: Option<bool>,
    several: bool,
) -> bool {
    match (dangling, is_used) {
        (None, _) => true,
        (Some(dangling), Some(is_used)) if several => dangling != is_used,
        (Some(true), Some(true)) => false,
        (Some(_), _) => engine_matches,
    }
}

#[cfg(test)]
mod tests {
    use api_compat::protocol::query::Query;
    use serde_json::json;

    use super::*;
    use flotilla_model::VolumeSpec;
    use flotilla_planner::view::testing::{World, node};
    use flotilla_state::Command;

    /// `data` of the cluster is on host1, `late` on no node. Each host has an `own` of the project `app`, which is on
    /// host1.
    fn world() -> World {
        let mut world = World::new(2);
        for (name, on) in [("data", Some(node(1))), ("late", None)] {
            let spec = VolumeSpec::plain(name);
            world.apply(Command::AddVolume {
                spec,
                on,
                is_created: true,
            });
        }
        let project = json!({"com.docker.compose.project": "app"});
        let own = json!({"Name": "own", "Driver": "local", "Labels": project});
        let data = json!({"Name": "data", "Driver": "local"});
        world.lists_volumes(1, &json!([own, data]));
        world.lists_volumes(2, &json!([own]));
        world.lists_container(
            1,
            &json!({"Id": "c".repeat(64), "Names": ["/a"], "Labels": project}),
        );
        world
    }

    /// `unused` is host1's response to the `dangling` filter.
    #[track_caller]
    fn check(world: &World, filters: &str, unused: Option<&[&str]>, expected: &str) {
        let mut query = Query::default();
        query.set("filters", filters);
        let wanted = VolumeQuery::parse(&query).expect("filters");
        let cached = world.view(|view| NodeLists::cached(view, |node| &node.volumes.items));
        let fresh = unused.map(|names| {
            let items = names.iter().map(|name| json!({ "Name": name }).to_string());
            let items = items.map(serde_json::value::RawValue::from_string);
            let mut fresh = cached.clone();
            fresh.put(
                node(1),
                Arc::new(items.map(|item| item.expect("JSON")).collect()),
            );
            fresh
        });
        let project = project_in(wanted.filters());
        let listing = Listing {
            cluster: &world.cluster,
            team: None,
            wanted: &wanted,
            cached: &cached,
            fresh: fresh.as_ref(),
            project_nodes: project.and_then(|app| world.view(|view| view.project_nodes(app))),
        };
        let body = listing.body(&[]).expect("a list");
        let body = Json::parse(&body).expect("JSON");
        let volumes = body.get("Volumes").expect("a list");
        let names = volumes
            .elements()
            .map(|one| one.text_of("Name").into_owned());
        assert_eq!(names.collect::<Vec<_>>().join(" "), expected, "{filters}");
    }

    #[test]
    fn filters_by_node_and_project_need_the_cluster() {
        let world = world();
        check(&world, "", None, "data host1/own host2/own late");
        check(&world, r#"{"node":["host1"]}"#, None, "data host1/own");
        check(&world, r#"{"node":["host2"]}"#, None, "host2/own");
        check(&world, r#"{"name":["own"]}"#, None, "host1/own host2/own");
        // Host2 has another project of that name.
        let project = r#"{"label":["com.docker.compose.project=app"]}"#;
        check(&world, project, None, "own");
    }

    #[test]
    fn dangling_filter_uses_engines_and_reservations() {
        let mut world = world();
        let unused = r#"{"dangling":["true"]}"#;
        check(
            &world,
            unused,
            Some(&["data", "own"]),
            "data host1/own host2/own late",
        );
        check(&world, unused, Some(&["own"]), "host1/own host2/own late");
        world.reserves(1, "web", &[], &["data"]);
        check(
            &world,
            unused,
            Some(&["data", "own"]),
            "host1/own host2/own late",
        );
    }

    #[test]
    fn list_warns_about_unreachable_nodes() {
        assert_eq!(warnings(&[]), "null");
        let why = ["node host1 is down".to_owned()];
        let warning = r#"["node host1 is down: its volumes are shown as last seen"]"#;
        assert_eq!(warnings(&why), warning);
    }

    #[test]
    fn a_volume_is_unused_if_no_node_uses_it() {
        // No filter.
        assert!(matches_dangling(None, false, Some(true), false));
        // On one node its engine knows, except for a container that is just being created.
        assert!(matches_dangling(Some(true), true, Some(false), false));
        assert!(!matches_dangling(Some(true), true, Some(true), false));
        assert!(!matches_dangling(Some(true), false, Some(false), false));
        assert!(matches_dangling(Some(false), true, None, false));
        // On several nodes or none, only the reservations decide.
        assert!(matches_dangling(Some(true), false, Some(false), true));
        assert!(!matches_dangling(Some(true), true, Some(true), true));
        assert!(matches_dangling(Some(false), false, Some(true), true));
        assert!(!matches_dangling(Some(false), false, Some(false), true));
    }
}
