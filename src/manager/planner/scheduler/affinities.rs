//! Resolves affinities to the nodes with matching containers or images.
//!
//! Exact names, IDs and labels use indexes; patterns need a scan. Pending containers count too, so that anti-affinity
//! also holds for concurrent creates.
//!
//! A team's affinities match only its own containers, and the images that it may use.
//!
//! **Invariant**: a container counts from the time of its reservation. It is pending until the inventory lists it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::containers::list_item::ItemFields;
use api_compat::extensions::affinity::{Affinity, Subject};
use api_compat::extensions::labels::COMPOSE_PROJECT;
use flotilla_model::inventory::{Container, Found, Image, Node};
use flotilla_model::{NodeId, Placement, RequestId, TeamName};

use crate::access::{images, ownership};
use crate::scheduler::project_members::Role;
use crate::scheduler::{AffinityMatches, CreateInput};
use crate::view::View;

/// Containers that have a node and that the inventory does not list yet.
#[derive(Debug, Clone, Default)]
pub struct PendingContainers(BTreeMap<RequestId, PendingContainer>);

/// A container that is about to be created.
#[derive(Debug, Clone)]
pub struct PendingContainer {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) image: String,
    pub(crate) labels: Vec<(String, String)>,
    /// The paths at which it mounts named volumes.
    pub(crate) volume_targets: Vec<String>,
    pub(crate) role: Option<Role>,
    pub(crate) team: Option<TeamName>,
}

impl PendingContainers {
    /// Adds a container that has a node.
    pub fn add(&mut self, request: RequestId, container: PendingContainer) {
        self.0.insert(request, container);
    }

    /// Removes a container that the inventory now lists, or that was not created.
    pub fn remove(&mut self, request: RequestId) {
        self.0.remove(&request);
    }

    /// Returns the pending containers of a Compose project.
    pub(super) fn of_project(
        &self,
        project: &str,
    ) -> impl Iterator<Item = (&RequestId, &PendingContainer)> {
        let all = self.0.iter();
        all.filter(move |(_, one)| one.project() == Some(project))
    }

    /// Returns the nodes of pending containers that the affinity matches.
    fn nodes(&self, team: Option<&TeamName>, affinity: &Affinity) -> BTreeSet<NodeId> {
        let all = self.0.values();
        let matching = all.filter(|pending| pending.matches_affinity(team, affinity));
        matching.map(|pending| pending.node).collect()
    }
}

impl PendingContainer {
    /// Creates the entry from the create request.
    pub fn new(input: &CreateInput<'_>, name: &str, node: NodeId) -> Self {
        let wanted = input.wanted;
        let labels = wanted.labels.iter();
        Self {
            node,
            name: name.to_owned(),
            image: wanted.image.to_string(),
            volume_targets: wanted.volumes.iter().map(|it| it.target.clone()).collect(),
            role: Role::of(wanted),
            team: input.caller.team.clone(),
            labels: labels
                .map(|(key, value)| (key.to_string(), value.to_string()))
                .collect(),
        }
    }

    /// Returns its Compose project.
    pub(super) fn project(&self) -> Option<&str> {
        let label = self.labels.iter().find(|(key, _)| key == COMPOSE_PROJECT);
        label.map(|(_, project)| project.as_str())
    }

    /// Returns true if the affinity matches this container or its image. `team` owns the container that has the
    /// affinity.
    pub(crate) fn matches_affinity(&self, team: Option<&TeamName>, affinity: &Affinity) -> bool {
        if team.is_some() && self.team.as_ref() != team {
            return false;
        }
        let mut labels = self.labels.iter();
        match affinity.subject() {
            Subject::Container => affinity.names(&self.name),
            Subject::Image => image_names(&self.image).any(|name| affinity.names(name)),
            Subject::HasLabel(wanted) => labels.any(|(key, _)| key == wanted),
            Subject::Label(wanted) => {
                labels.any(|(key, value)| key == wanted && affinity.names(value))
            }
        }
    }
}

/// Returns the affinities, each with the nodes that have a match. The container that the new one replaces does not
/// count for affinities that keep containers apart.
pub(crate) fn near(
    view: &View<'_>,
    team: Option<&TeamName>,
    affinities: &[Affinity],
    pending: &PendingContainers,
    replaced: Option<&Placement>,
) -> Vec<AffinityMatches> {
    let read = |affinity: &Affinity| {
        let excluded = replaced.filter(|_| affinity.is_negated());
        let mut nodes = nodes_with(view, team, affinity, excluded);
        nodes.extend(pending.nodes(team, affinity));
        AffinityMatches {
            text: affinity.to_string(),
            negated: affinity.is_negated(),
            soft: affinity.is_soft(),
            nodes,
        }
    };
    affinities.iter().map(read).collect()
}

fn nodes_with(
    view: &View<'_>,
    team: Option<&TeamName>,
    affinity: &Affinity,
    excluded: Option<&Placement>,
) -> BTreeSet<NodeId> {
    let (committed, mut containers) = match affinity.subject() {
        Subject::Container => containers_named(view, team, affinity),
        Subject::Image => return with_image(view, team, affinity),
        Subject::HasLabel(key) => (None, with_label(view, team, key, None)),
        Subject::Label(key) => (None, labelled(view, team, key, affinity)),
    };
    if let Some(excluded) = excluded {
        containers.retain(|container| excluded.container != Some(container.id));
    }
    let is_excluded =
        |committed: &Placement| excluded.is_some_and(|one| one.request == committed.request);
    let committed = committed.filter(|committed| !is_excluded(committed));
    let committed = committed.map(|committed| committed.node);
    let seen = containers.iter().map(|container| container.host.id);
    committed.into_iter().chain(seen).collect()
}

/// Returns the placement and the observed containers with the name.
fn containers_named(
    view: &View<'_>,
    team: Option<&TeamName>,
    affinity: &Affinity,
) -> (Option<Arc<Placement>>, Vec<Arc<Container>>) {
    let Some(name) = affinity.exact() else {
        let is_match = |container: &Arc<Container>| {
            let mut names = container.names.iter();
            names.any(|name| affinity.names(name)) || affinity.names(&container.id.to_string())
        };
        let mut all = match team {
            Some(team) => ownership::containers_of(view, team),
            None => view.inventory.list(false),
        };
        all.retain(is_match);
        return (None, all);
    };
    let committed = view.cluster.placement_named(name).cloned();
    if let Some(team) = team {
        let committed = committed.filter(|placement| placement.team.as_ref() == Some(team));
        let seen = ownership::listed_container(view, team, name);
        return (committed, seen.into_iter().collect());
    }
    let seen = match view.inventory.find(name) {
        Found::One(container) => vec![container],
        Found::SameName(containers) => containers,
        Found::None | Found::SamePrefix => Vec::new(),
    };
    (committed, seen)
}

fn with_label(
    view: &View<'_>,
    team: Option<&TeamName>,
    key: &str,
    value: Option<&str>,
) -> Vec<Arc<Container>> {
    let mut all = view.inventory.labelled(key, value);
    if team.is_some() {
        all.retain(|container| ownership::team_of(view.cluster, container) == team);
    }
    all
}

fn labelled(
    view: &View<'_>,
    team: Option<&TeamName>,
    key: &str,
    affinity: &Affinity,
) -> Vec<Arc<Container>> {
    if let Some(value) = affinity.exact() {
        return with_label(view, team, key, Some(value));
    }
    let is_match = |container: &Arc<Container>| {
        let item = container.list_item();
        let head = ItemFields::parse(&item);
        let value = head.as_ref().ok().and_then(|head| head.label(key));
        value.is_some_and(|value| affinity.names(value))
    };
    let mut all = with_label(view, team, key, None);
    all.retain(is_match);
    all
}

fn with_image(view: &View<'_>, team: Option<&TeamName>, affinity: &Affinity) -> BTreeSet<NodeId> {
    let cluster = view.cluster;
    let Ok(team) = team.map(|team| cluster.team(team)).transpose() else {
        return BTreeSet::new();
    };
    let exact = affinity.exact().and_then(|reference| match team {
        Some(team) => images::resolve(view, team, reference),
        None => Some(reference.to_owned()),
    });
    let is_match = |image: &Image| {
        let is_usable = || team.is_none_or(|team| images::has_usable_name(cluster, team, image));
        (affinity.names(&image.id) && is_usable())
            || image.tags.iter().any(|tag| {
                image_names(tag).any(|name| affinity.names(name))
                    && team.is_none_or(|team| images::may_use_name(cluster, team, tag))
            })
    };
    let has = |node: &&Arc<Node>| {
        let found = exact
            .as_ref()
            .and_then(|reference| node.images.find(reference));
        found.is_some() || node.images.all().iter().any(is_match)
    };
    let with = view.inventory.nodes().filter(has);
    with.map(|node| node.info.id).collect()
}

/// Returns the names of an image: as written, and without its tag.
fn image_names(reference: &str) -> impl Iterator<Item = &str> {
    let repository = reference
        .rsplit_once(':')
        .filter(|(_, tag)| !tag.contains('/'))
        .map(|(repository, _)| repository);
    std::iter::once(reference).chain(repository)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::view::testing::{World, node, owner};

    fn pending() -> PendingContainer {
        PendingContainer {
            volume_targets: Vec::new(),
            role: None,
            team: None,
            node: NodeId::from_bytes([1; 16]),
            name: "web1".to_owned(),
            image: "localhost:5000/nginx:1.25".to_owned(),
            labels: vec![("tier".to_owned(), "front".to_owned())],
        }
    }

    #[test]
    fn affinities_match_pending_containers() {
        let check = |text: &str, expected: bool| {
            let affinity = Affinity::parse(text).expect(text);
            assert_eq!(
                pending().matches_affinity(None, &affinity),
                expected,
                "{text}"
            );
        };
        check("container==web1", true);
        check("container!=web*", true);
        check("container==web", false);
        check("image==localhost:5000/nginx", true);
        check("image==localhost:5000/nginx:1.25", true);
        check("image==nginx", false);
        check("image==*/nginx", true);
        check("tier==front", true);
        check("tier==back", false);
        check("label==tier", true);
        check("label==zone", false);
    }

    #[test]
    fn a_teams_affinities_match_only_what_it_may_see() {
        let mut world = World::with_teams(3);
        for (team, number) in [("shop", 1), ("blog", 2)] {
            let item = json!({"Labels": {"tier": "front"}});
            world.starts_for(team, number, number, &format!("web-{team}"), item);
            world.lists_images(number, &format!("a{number}={team}/app:1"));
        }
        let mut all = PendingContainers::default();
        let foreign = PendingContainer {
            node: node(3),
            team: owner("blog"),
            ..pending()
        };
        all.add(RequestId::from_bytes([7; 16]), foreign);
        for (text, for_team, for_admin) in [
            ("container==web*", "1", "123"),
            ("container==web-shop", "1", "1"),
            ("container==web-blog", "", "2"),
            ("tier==front", "1", "123"),
            ("tier==fr*", "1", "123"),
            ("label==tier", "1", "123"),
            ("image==*/app", "1", "12"),
            ("image==blog/app:1", "", "2"),
            ("image==a2", "", "2"),
        ] {
            let affinities = [Affinity::parse(text).expect(text)];
            let nodes = |team: &str| -> String {
                let team = owner(team);
                let found = world.view(|view| near(view, team.as_ref(), &affinities, &all, None));
                found[0]
                    .nodes
                    .iter()
                    .map(|node| node.as_bytes()[0].to_string())
                    .collect()
            };
            assert_eq!([nodes("shop"), nodes("")], [for_team, for_admin], "{text}");
        }
    }

    #[test]
    fn a_pending_container_counts_until_it_is_listed() {
        let mut all = PendingContainers::default();
        let request = RequestId::from_bytes([7; 16]);
        let affinity = Affinity::parse("container==web1").expect("valid");
        all.add(request, pending());
        assert_eq!(all.nodes(None, &affinity).len(), 1);
        all.remove(request);
        assert!(all.nodes(None, &affinity).is_empty());
    }
}
