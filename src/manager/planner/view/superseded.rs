//! Decides whether a container with labels of the cluster is current or superseded.
//!
//! A container is *superseded* if the cluster replaced it while its node was down: by the time the node joins again,
//! another container has its name, or a volume that it mounts is on another node. A rescheduled container that
//! its former node keeps is superseded too.

use std::sync::Arc;

use flotilla_model::inventory::{Classification, Container, superseded};
use flotilla_model::{ContainerId, NodeId, Placement};
use flotilla_state::{Cause, Cluster, cancelled_moves};

use super::View;

/// The creation times of containers, in nanoseconds since 1970.
type CreatedAt<'a> = dyn Fn(ContainerId) -> Option<i64> + 'a;

impl View<'_> {
    /// Classifies a container with labels of the cluster.
    pub fn classification(&self, container: &Container) -> Classification {
        let classification = classification(container, self.cluster, &|id| created_at(self, id));
        let record = |request| self.cluster.replaced(container.host.id, request);
        let is_kept = classification == Classification::Superseded
            && container.request.and_then(record).is_some();
        if is_kept {
            Classification::Kept
        } else {
            classification
        }
    }

    /// Returns true if the inventory classified the container on an earlier state, and the result would differ now.
    pub fn is_misclassified(&self, container: &Container) -> bool {
        is_misclassified(container, self.cluster, &|id| created_at(self, id))
    }

    /// Returns true if another container now has this one's name or a volume that it mounts.
    pub fn is_replaced(&self, container: &Container) -> bool {
        is_replaced(container, self.cluster, &|id| created_at(self, id))
    }

    /// Returns true if the container is leaving its node, and its replacement has been renamed. Its own name is free
    /// then.
    pub fn has_released_its_name(&self, container: &Container) -> bool {
        let is_leaving = |request| self.cluster.tombstone(request).is_some();
        let replacement = self.cluster.replacement_of(container.id);
        replacement.is_some_and(|new| new.name != container.name())
            && container.superseded.is_none()
            && container.request.is_some_and(is_leaving)
    }

    /// Returns why a superseded container cannot belong to the cluster again under this name.
    pub fn reclaim_conflict(&self, container: &Container, new_name: &str) -> Option<String> {
        let superseded = container.superseded.as_ref()?;
        let had = &superseded.name;
        if superseded.is_of_project && **had != *new_name {
            return Some(format!(
                "compose would mistake {new_name} for the {had} of its project: leave it {}, or call it {had} once there is no other",
                container.name()
            ));
        }
        let (volume, node) = volumes_elsewhere(container, self.cluster).next()?;
        let node = self.cluster.node(node);
        let node = node.map_or("another node", |node| node.name.as_str());
        let here = &container.host.name;
        Some(format!(
            "volume {volume} is on {node} now, and this container has the one of {here}: `docker volume rm {volume}` \
             makes way for it, but deletes the current data on {node}"
        ))
    }
}

/// Returns the creation time of a container, in nanoseconds since 1970.
fn created_at(view: &View<'_>, id: ContainerId) -> Option<i64> {
    Some(view.inventory.get(&id)?.created_nanos)
}

/// Returns the volumes of a container whose records name other nodes, with those nodes.
fn volumes_elsewhere<'a>(
    container: &'a Container,
    cluster: &Cluster,
) -> impl Iterator<Item = (&'a str, NodeId)> {
    let bound = |name: &'a str| {
        let record = cluster.volume(name)?;
        Some((name, record.location.bound()?))
    };
    let names = container.volumes.iter().map(AsRef::as_ref);
    let all = names.filter_map(bound);
    all.filter(|(_, node)| *node != container.host.id)
}

fn is_misclassified(container: &Container, cluster: &Cluster, created_at: &CreatedAt<'_>) -> bool {
    let Some(shown) = &container.superseded else {
        return classification(container, cluster, created_at) == Classification::Superseded;
    };
    let is_kept = cluster.replaced(container.host.id, shown.request).is_some();
    shown.has_alias != is_kept || cluster.placement(shown.request).is_some()
}

/// Classifies a container. `created_at` looks up the creation times of other containers.
fn classification(
    container: &Container,
    cluster: &Cluster,
    created_at: &CreatedAt<'_>,
) -> Classification {
    let Some(request) = container.request else {
        return Classification::AsLabelled;
    };
    let node = container.host.id;
    let tombstone = cluster.tombstone(request);
    let tombstone = tombstone.filter(|tombstone| tombstone.container == Some(container.id));
    let has_suffix = || {
        let mut names = container.names.iter();
        names.any(|name| superseded::name_without_suffix(name).is_some())
    };
    let is_renamed =
        tombstone.is_some_and(|tombstone| has_suffix() && tombstone.name != container.name());
    match tombstone.map(|tombstone| (tombstone.cause, tombstone.node)) {
        Some((Cause::RemovalDeferred, _))
            if is_renamed && cluster.replaced(node, request).is_some() =>
        {
            return Classification::Superseded;
        }
        // Its move may yet be cancelled.
        Some((Cause::RemovalDeferred, on))
            if on == node
                && cancelled_moves::unconfirmed_replacement(cluster, request).is_some() =>
        {
            return Classification::AsLabelled;
        }
        // On a ready node the container is being moved, and runs until it is stopped.
        Some((Cause::RemovalDeferred, on))
            if on == node
                && cluster.replacement_of(container.id).is_some()
                && cluster.is_ready(node) =>
        {
            return Classification::AsLabelled;
        }
        Some((Cause::RemovalDeferred, on)) if on == node => return Classification::Removed,
        Some((Cause::Superseded, _)) => return Classification::Superseded,
        _ => {}
    }
    if cluster.placement(request).is_some() {
        return Classification::AsLabelled;
    }
    // Only a new node can bring containers along. A container that appears later may be an unmanaged one with copies
    // of the cluster's labels.
    let is_new_node = cluster.node(node).is_some_and(|node| !node.was_ready);
    if has_suffix() || (is_new_node && is_replaced(container, cluster, created_at)) {
        return Classification::Superseded;
    }
    Classification::AsLabelled
}

/// Returns true if another container now has this one's name or a volume that it mounts. If both are older than the
/// log, the newer one is right, because the name was free when it was created.
fn is_replaced(container: &Container, cluster: &Cluster, created_at: &CreatedAt<'_>) -> bool {
    let node = container.host.id;
    let names = container.names.iter();
    let named = names.filter_map(|name| cluster.placement_named(name));
    let elsewhere: Vec<_> = volumes_elsewhere(container, cluster).collect();
    let mounting = elsewhere.iter().flat_map(|(volume, at)| {
        let mounts = move |other: &&Arc<Placement>| other.volumes.iter().any(|name| name == volume);
        cluster.placements_on(*at).filter(mounts)
    });
    let others: Vec<_> = named.chain(mounting).collect();
    if others.is_empty() {
        let mut volumes = container.volumes.iter();
        return !elsewhere.is_empty()
            || volumes.any(|volume| {
                flotilla_state::superseded::is_superseded_volume(cluster, node, volume)
            });
    }
    let began = i64::try_from(cluster.log_started_at().as_nanosecond()).unwrap_or(i64::MAX);
    let is_older = |other: &&Arc<Placement>| {
        let created_at = other.container.and_then(created_at);
        created_at.is_some_and(|created_at| created_at < container.created_nanos)
    };
    container.created_nanos >= began || !others.iter().all(is_older)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use jiff::Timestamp;

    use super::*;
    use flotilla_model::Policy;
    use flotilla_model::generic::Counts;
    use flotilla_model::inventory::NodeInfo;
    use flotilla_model::{Caller, ClusterId, Owner, RequestId, Resources, VolumeSpec};
    use flotilla_state::{Command, Envelope, NewVolume, Reservation, Settings};

    const CLUSTER: ClusterId = ClusterId::from_bytes([9; 16]);

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    fn request(number: u8) -> RequestId {
        RequestId::from_bytes([number; 16])
    }

    /// A log that began at second 100, with node 1, which has just joined, and node 2.
    struct World(Cluster);

    impl World {
        fn new() -> Self {
            let mut world = Self(Cluster::new());
            let settings = Settings {
                name: "test".to_owned(),
                policy: Policy::default(),
            };
            world.apply(Command::InitCluster {
                cluster: CLUSTER,
                settings,
            });
            for number in [1, 2] {
                world.apply(Command::AddNode {
                    node: node(number),
                    name: format!("host{number}").parse().expect("a name"),
                    endpoint: format!("tcp://10.0.0.{number}:2375"),
                    address: None,
                    labels: BTreeMap::new(),
                });
            }
            world.apply(Command::MarkNodeReady { node: node(2) });
            world
        }

        fn apply(&mut self, command: Command) {
            let at = Timestamp::from_second(100).expect("a time");
            let envelope = Envelope::new(request(0), Caller::local(), at, command);
            self.0.apply(envelope).expect("accepted");
        }

        /// Adds container `number` with this name and a volume to node 2.
        fn has(mut self, number: u8, name: &str, volume: &str) -> Self {
            let spec = VolumeSpec::plain(volume);
            self.apply(Command::Adopt {
                reservation: Reservation {
                    request: request(number),
                    name: name.to_owned(),
                    node: node(2),
                    owner: Owner::Plain,
                    claim: Resources::ZERO,
                    estimate: 0,
                    generic: Counts::default(),
                    ports: Vec::new(),
                    networks: Vec::new(),
                    volumes: vec![volume.to_owned()],
                    new_volumes: vec![NewVolume {
                        spec,
                        is_created: true,
                    }],
                    ingress: None,
                    replaces: None,
                    deploy: None,
                    create_spec_id: None,
                    if_lost: Default::default(),
                    team: None,
                },
                container: ContainerId::from_bytes([number; 32]),
                holds_resources: true,
            });
            self
        }

        /// Classifies container 1 of node 1, created at `second`. The other containers were created at the second of
        /// their number.
        fn check(&self, name: &str, volume: &str, second: i64, expected: Classification) {
            let container = listed(name, volume, second);
            let created_at = |id: ContainerId| Some(i64::from(id.as_bytes()[0]) * 1_000_000_000);
            let found = classification(&container, &self.0, &created_at);
            assert_eq!(found, expected, "{name} with {volume}");
        }
    }

    /// Container 1 of node 1, created at `second`.
    fn listed(name: &str, volume: &str, second: i64) -> Container {
        let tag = Arc::new(NodeInfo::new(
            node(1),
            "host1".parse().expect("a name"),
            None,
            "tcp://10.0.0.1:2375".parse().expect("an endpoint"),
            CLUSTER,
            false,
        ));
        let item = serde_json::json!({
            "Id": ContainerId::from_bytes([1; 32]),
            "Names": [format!("/{name}")],
            "Created": second,
            "Labels": {"com.flotilla.id": request(1), "com.flotilla.cluster": CLUSTER},
            "State": "running",
            "Mounts": [{"Type": "volume", "Name": volume}],
        });
        Container::read(item.to_string().as_bytes(), &tag).expect("parses")
    }

    #[test]
    fn a_classification_from_an_earlier_state_is_detected() {
        let world = World::new();
        let is_wrong = |container: &Container| is_misclassified(container, &world.0, &|_| None);
        let renamed = || listed("db.superseded", "data", 200);
        assert!(!is_wrong(&listed("db", "data", 200)));
        assert!(is_wrong(&renamed()));
        assert!(!is_wrong(&renamed().superseded(false).expect("parses")));
        // The state has no record that keeps it.
        assert!(is_wrong(&renamed().superseded(true).expect("parses")));
    }

    #[test]
    fn recreated_container_supersedes_one_on_a_joining_node() {
        use Classification::{AsLabelled, Superseded};
        let world = World::new();
        world.check("db", "data", 200, AsLabelled);
        world.check("db.superseded", "data", 200, Superseded);
        let mut world = world.has(150, "db", "data");
        world.check("db", "other", 200, Superseded);
        world.check("web", "data", 200, Superseded);
        world.check("web", "other", 200, AsLabelled);
        // A container that appears on the node later was not brought along.
        world.apply(Command::MarkNodeReady { node: node(1) });
        world.check("db", "data", 200, AsLabelled);
        world.apply(Command::Supersede {
            request: request(1),
            container: ContainerId::from_bytes([1; 32]),
            node: node(1),
            name: "db".to_owned(),
        });
        world.check("db", "data", 200, Superseded);
    }

    #[test]
    fn newer_container_wins_without_the_log() {
        let world = World::new().has(50, "db", "data");
        world.check("db", "data", 40, Classification::Superseded);
        world.check("db", "data", 60, Classification::AsLabelled);
        // The other container was created after the log was lost.
        let world = World::new().has(150, "db", "data");
        world.check("db", "data", 60, Classification::Superseded);
    }
}
