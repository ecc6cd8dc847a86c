//! Resolves affinities to the nodes with matching containers or images.
//!
//! Exact names, IDs and labels use indexes; patterns need a scan. Pending containers count too, so that anti-affinity
//! also holds for concurrent creates.
//!
//! **Invariant**: a container counts from the time of its reservation. It is pending until the inventory lists it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::ApiVersion;
use api_compat::containers::create::Create;
use api_compat::containers::list_item::ItemFields;
use api_compat::extensions::affinity::{Affinity, Subject};
use api_compat::extensions::labels::COMPOSE_PROJECT;
use flotilla_model::inventory::{Container, Found, Node};
use flotilla_model::{NodeId, Placement, Realm, RequestId};

use crate::scheduler::AffinityMatches;
use crate::scheduler::project_members::Role;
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
    pub(crate) role: Option<Role>,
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

    /// Returns the pending replicas of a Compose project's services.
    pub(super) fn of_project(&self, project: &str) -> impl Iterator<Item = (RequestId, Role)> {
        let all = self
            .0
            .iter()
            .filter(move |(_, one)| one.project() == Some(project));
        all.filter_map(|(request, one)| Some((*request, one.role?)))
    }

    /// Returns the nodes of pending containers that the affinity matches.
    fn nodes(&self, affinity: &Affinity) -> BTreeSet<NodeId> {
        let all = self.0.values();
        let matching = all.filter(|pending| pending.matches_affinity(affinity));
        matching.map(|pending| pending.node).collect()
    }
}

impl PendingContainer {
    /// Creates the entry from the create request.
    pub fn new(wanted: &Create<'_>, name: &str, node: NodeId) -> Self {
        let labels = wanted.labels.iter();
        Self {
            node,
            name: name.to_owned(),
            image: wanted.image.to_string(),
            role: Role::of(wanted),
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

    /// Returns true if the affinity matches this container or its image.
    pub(crate) fn matches_affinity(&self, affinity: &Affinity) -> bool {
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
    affinities: &[Affinity],
    pending: &PendingContainers,
    replaced: Option<&Placement>,
) -> Vec<AffinityMatches> {
    let read = |affinity: &Affinity| {
        let excluded = replaced.filter(|_| affinity.is_negated());
        let mut nodes = nodes_with(view, affinity, excluded);
        nodes.extend(pending.nodes(affinity));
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
    affinity: &Affinity,
    excluded: Option<&Placement>,
) -> BTreeSet<NodeId> {
    let (committed, mut containers) = match affinity.subject() {
        Subject::Container => containers_named(view, affinity),
        Subject::Image => return with_image(view, affinity),
        Subject::HasLabel(key) => (None, view.inventory.labelled(key, None)),
        Subject::Label(key) => (None, labelled(view, key, affinity)),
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
    affinity: &Affinity,
) -> (Option<Arc<Placement>>, Vec<Arc<Container>>) {
    let Some(name) = affinity.exact() else {
        let is_match = |container: &Arc<Container>| {
            let mut names = container.names.iter();
            names.any(|name| affinity.names(name)) || affinity.names(&container.id.to_string())
        };
        let mut all = view.inventory.list(false);
        all.retain(is_match);
        return (None, all);
    };
    let committed = view.cluster.placement_named(Realm::DEFAULT, name).cloned();
    let seen = match view.inventory.find(name) {
        Found::One(container) => vec![container],
        Found::SameName(containers) => containers,
        Found::None | Found::SamePrefix => Vec::new(),
    };
    (committed, seen)
}

fn labelled(view: &View<'_>, key: &str, affinity: &Affinity) -> Vec<Arc<Container>> {
    if let Some(value) = affinity.exact() {
        return view.inventory.labelled(key, Some(value));
    }
    let is_match = |container: &Arc<Container>| {
        let mut item = Vec::new();
        container.render(&mut item, ApiVersion::MAX, "", "");
        let head = ItemFields::parse(&item);
        let value = head.as_ref().ok().and_then(|head| head.label(key));
        value.is_some_and(|value| affinity.names(value))
    };
    let mut all = view.inventory.labelled(key, None);
    all.retain(is_match);
    all
}

fn with_image(view: &View<'_>, affinity: &Affinity) -> BTreeSet<NodeId> {
    let has = |node: &&Arc<Node>| {
        let images = &node.images;
        let found = affinity
            .exact()
            .and_then(|reference| images.find(reference));
        found.is_some()
            || images.all().iter().any(|image| {
                let mut tags = image.tags.iter().flat_map(|tag| image_names(tag));
                affinity.names(&image.id) || tags.any(|name| affinity.names(name))
            })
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
    use super::*;

    fn pending() -> PendingContainer {
        PendingContainer {
            role: None,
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
            assert_eq!(pending().matches_affinity(&affinity), expected, "{text}");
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
    fn a_pending_container_counts_until_it_is_listed() {
        let mut all = PendingContainers::default();
        let request = RequestId::from_bytes([7; 16]);
        let affinity = Affinity::parse("container==web1").expect("valid");
        all.add(request, pending());
        assert_eq!(all.nodes(&affinity).len(), 1);
        all.remove(request);
        assert!(all.nodes(&affinity).is_empty());
    }
}
