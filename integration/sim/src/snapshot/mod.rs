//! Converts the cluster state and the engines into the checker's input.
//!
//! **Invariant**: engines are read directly, not through a manager's inventory.

pub(super) mod agents;
pub(super) mod deploys;
pub(super) mod releases;
pub(super) mod services;

use std::sync::{Arc, LazyLock};

use api_compat::extensions::client_files::COPY_PREFIX;
use api_compat::extensions::internal_objects::DISK_CHECK;
use api_compat::extensions::labels;
use fake_engine::agents::Agent;
use fake_engine::checker::{
    self, Action, Contents, EngineContainer, Operation, Outcome, PlacementRecord, networks,
    overlay, volumes,
};
use fake_engine::{Attachment, Container, Engine, Image, Network, Phase};
use flotilla_planner::overlay::SwitchImage;
use flotilla_protocol::agent::Kind;
use flotilla_state::{Cause, Cluster, Tombstone, superseded};

use crate::state_diff;
use crate::world::{MEMORY_GIB, World};

/// The image that a node keeps for its disk checks.
static DISK_CHECK_IMAGE: LazyLock<String> = LazyLock::new(|| SwitchImage::header_only().name());

impl World {
    /// Returns the violations of a settled cluster.
    pub(super) fn violations(&self) -> Vec<String> {
        let history = self.history();
        let placements = self.placements();
        let contents = self.contents();
        let seen = self.seen();
        let mut violations = checker::check(&history, &placements, &contents);
        violations.extend(checker::check_held_resources(&placements, &contents));
        violations.extend(checker::rescheduling::check(&history, &contents));
        violations.extend(checker::retention::check(&self.retained(&seen)));
        violations.extend(checker::names::check(&history));
        violations.extend(checker::reservations::check(&history, MEMORY_GIB));
        let known = known_networks(&seen);
        violations.extend(networks::check(&history, &known, &placements, &contents));
        violations.extend(overlay::check(&contents));
        violations.extend(volumes::check(
            &history,
            &known_volumes(self, &seen),
            &contents,
            |request| abandoned(&seen, request).is_some(),
        ));
        violations.extend(checker::images::check(
            &self.before_loss(history),
            &contents,
        ));
        violations.extend(self.needless_restarts());
        violations.extend(state_diff::unfinished(&seen));
        violations.extend(self.lost_data(&seen));
        violations
    }

    /// Returns the history without the creates that ended after a node was first down. If all nodes with the right
    /// image are down, a tag resolves to the image that the other nodes have.
    fn before_loss(&self, mut history: Vec<Operation>) -> Vec<Operation> {
        let first_down = self.first_down().unwrap_or(u64::MAX);
        history
            .retain(|one| one.ended <= first_down || !matches!(one.action, Action::Create { .. }));
        history
    }

    /// Reports superseded volumes that should have been retained but are missing.
    fn lost_data(&self, seen: &Cluster) -> Vec<String> {
        let mut lost = Vec::new();
        for node in seen.nodes() {
            let Some(host) = self.host(&node.name.to_string()) else {
                continue;
            };
            let there = host.engine.volumes();
            let left = superseded::superseded_volumes_on(seen, node.id);
            let gone = left.filter(|name| there.iter().all(|volume| volume.name != *name));
            lost.extend(gone.map(|name| format!("volume {}/{name} is gone", node.name)));
        }
        lost
    }

    /// Returns the history. Here and below, a rescheduled container is identified by its original ID.
    fn history(&self) -> Vec<Operation> {
        let mut history = self.history.all();
        for operation in &mut history {
            for id in operation.containers_mut() {
                *id = self.first_id(id);
            }
            if let Outcome::Refused { message, .. } = &mut operation.outcome {
                let parts: Vec<_> = message.split('"').map(|part| self.first_id(part)).collect();
                *message = parts.join("\"");
            }
        }
        history
    }

    /// Returns the objects of all engines.
    pub(super) fn contents(&self) -> Vec<Contents> {
        let seen = self.seen();
        let hosts = self.hosts.iter();
        hosts
            .map(|host| self.contents_of(&host.engine, &seen))
            .collect()
    }

    fn contents_of(&self, engine: &Engine, seen: &Cluster) -> Contents {
        let networks = engine.networks();
        let existing = |container: Container| EngineContainer {
            request: self.request(&container, seen),
            run: services::run(&container),
            is_up: container.phase.is_up(),
            has_ended: container.phase == Phase::Exited,
            networks: container
                .networks
                .iter()
                .filter_map(|joined| self.joined(joined, &networks))
                .collect(),
            volumes: container
                .mounts
                .into_iter()
                .map(|mount| mount.volume)
                .collect(),
            image: container.image_id,
            is_exclusive: container.labels.iter().any(|(name, value)| {
                name == labels::EXCLUSIVE
                    && api_compat::extensions::values::boolean(value) == Some(true)
            }),
            id: self.checked_id(&container.id),
            name: container.name,
        };
        let is_switch =
            |container: &Container| self.label(&container.labels, labels::SWITCH).is_some();
        let (switches, mut containers): (Vec<_>, Vec<_>) =
            engine.containers().into_iter().partition(is_switch);
        let has_switch_image = self.has_switch_image(engine, &switches);
        // Retained containers are checked separately.
        containers.retain(|container| !self.is_retained(container, seen));
        let node = seen
            .nodes()
            .find(|node| node.name.to_string() == engine.name());
        // A superseded volume is named `NODE/NAME`, so it conflicts with no other.
        let is_left = |name: &str| {
            node.is_some_and(|node| superseded::is_superseded_volume(seen, node.id, name))
        };
        let volumes = engine.volumes().into_iter();
        // Every node may have a copy of an upload. The checks of uploads look for those that remain.
        let volumes = volumes
            .filter(|volume| !is_left(&volume.name) && !volume.name.starts_with(COPY_PREFIX));
        Contents {
            node: engine.name().to_owned(),
            members: containers
                .iter()
                .flat_map(|container| self.overlay_members(container, &networks))
                .collect(),
            has_switch_image,
            switches: switches
                .iter()
                .filter_map(|container| self.switch(container))
                .collect(),
            containers: containers.into_iter().map(existing).collect(),
            networks: networks
                .iter()
                .map(|network| self.engine_network(network))
                .collect(),
            volumes: volumes
                .map(|volume| {
                    let key = (engine.name().to_owned(), volume.name, volume.created_nanos);
                    let (is_tracked, is_removed) = self.was_tracked_and_removed(&key);
                    let renamed = volume.renamed_users.iter();
                    let renamed = renamed.filter_map(|all| self.label(all, labels::ID));
                    volumes::EngineVolume {
                        first_seen: self.volume_first_seen(&key),
                        name: key.1,
                        is_tracked,
                        is_removed,
                        was_used: volume.was_used,
                        renamed_users: renamed.map(str::to_owned).collect(),
                    }
                })
                .collect(),
        }
    }

    /// Returns true if the engine has the image of a program that only a switch could need. `programs` are its switches
    /// and agents. A node keeps all such images while an ingress or a tunnel runs.
    fn has_switch_image(&self, engine: &Engine, programs: &[Container]) -> bool {
        let serves_traffic = |agent: &Agent| matches!(agent.kind, Kind::Ingress | Kind::Tunnel);
        let mut agents = programs
            .iter()
            .filter_map(|program| program.agent.as_deref());
        let is_for_checks =
            |image: &Image| self.is_monitored() && image.tags.contains(&DISK_CHECK_IMAGE);
        !agents.any(serves_traffic) && !engine.program_images().iter().all(is_for_checks)
    }

    /// Returns the request ID of a managed container.
    fn request(&self, container: &Container, seen: &Cluster) -> Option<String> {
        let request = self.label(&container.labels, labels::ID)?;
        // A container that was created late becomes unmanaged if a client starts or renames it before its removal.
        let is_taken = abandoned(seen, request).is_some_and(|tombstone| {
            container.phase != Phase::Created || *container.name != *tombstone.name
        });
        (!is_taken).then(|| request.to_owned())
    }

    /// Resolves an attachment, unless its network is missing or predefined. A container that never ran has only the
    /// name.
    fn joined(&self, joined: &Attachment, networks: &[Network]) -> Option<networks::EngineNetwork> {
        let mut networks = networks.iter();
        let found = networks.find(|network| match &*joined.id {
            "" => network.name == joined.name,
            id => network.id == id,
        });
        found.map(|network| self.engine_network(network))
    }

    fn engine_network(&self, network: &Network) -> networks::EngineNetwork {
        let managed = self.label(&network.labels, labels::NETWORK);
        networks::EngineNetwork {
            id: managed.unwrap_or(&network.id).to_owned(),
            name: network.name.clone(),
            is_managed: managed.is_some(),
            is_overlay: self
                .label(&network.labels, labels::NETWORK_OVERLAY)
                .is_some(),
        }
    }

    /// Returns the overlay endpoints of a running container.
    fn overlay_members(&self, container: &Container, networks: &[Network]) -> Vec<overlay::Member> {
        let joined = container
            .networks
            .iter()
            .filter(|_| container.phase.is_up());
        let members = joined.filter_map(|joined| {
            let network = self.joined(joined, networks)?;
            network.is_overlay.then_some(())?;
            Some(overlay::Member {
                network: network.id,
                name: container.name.clone(),
                address: joined.address?,
            })
        });
        members.collect()
    }

    fn switch(&self, container: &Container) -> Option<overlay::Switch> {
        let known = container
            .configuration
            .iter()
            .flat_map(|known| &known.members);
        let known =
            known.filter_map(|member| Some((member.names.first()?.clone(), member.address)));
        let peers = container
            .configuration
            .iter()
            .flat_map(|known| &known.peers);
        let peers = peers.filter(|peer| !peer.down);
        let resolution = container.configuration.iter().flat_map(|it| &it.resolution);
        let clients = resolution.flat_map(|resolution| &resolution.clients);
        Some(overlay::Switch {
            network: self
                .label(&container.labels, labels::SWITCH)
                .filter(|network| container.agent.is_none() && *network != DISK_CHECK)?
                .to_owned(),
            is_up: container.phase.is_up(),
            known: known.collect(),
            clients: clients.map(|client| client.address).collect(),
            peers: peers.map(|peer| peer.name.clone()).collect(),
        })
    }

    /// Returns a label's value, if the object belongs to this cluster.
    fn label<'a>(&self, labels: &'a [(String, String)], key: &str) -> Option<&'a str> {
        let value = |key: &str| labels.iter().find(|(label, _)| label == key);
        let managed = value(labels::CLUSTER).is_some_and(|(_, id)| *id == self.cluster.to_string());
        value(key)
            .filter(|_| managed)
            .map(|(_, value)| value.as_str())
    }

    /// Returns all placements.
    pub(super) fn placements(&self) -> Vec<PlacementRecord> {
        let seen = self.seen();
        let placed = seen.placements().map(|placement| PlacementRecord {
            request: placement.request.to_string(),
            name: placement.name.clone(),
            node: state_diff::node_name(&seen, placement.node),
            container: placement
                .container
                .map(|id| self.checked_id(&id.to_string())),
            networks: placement.networks.iter().map(ToString::to_string).collect(),
            holds: placement.holds_resources,
            waits_for_restart: placement.restarts.due.is_some(),
        });
        placed.collect()
    }
}

/// Returns the tombstone of a create request that the cluster gave up.
fn abandoned<'a>(seen: &'a Cluster, request: &str) -> Option<&'a Tombstone> {
    let tombstone = seen.tombstone(request.parse().ok()?)?;
    (tombstone.cause == Cause::Released).then_some(tombstone)
}

fn known_networks(seen: &Cluster) -> Vec<networks::NetworkRecord> {
    let all = seen.networks().map(Arc::as_ref);
    let known = all.map(|network| networks::NetworkRecord {
        id: network.id.to_string(),
        name: network.name.clone(),
        node: network.node().map(|node| state_diff::node_name(seen, node)),
    });
    known.collect()
}

fn known_volumes(world: &World, seen: &Cluster) -> Vec<volumes::VolumeRecord> {
    let all = seen.volumes().map(Arc::as_ref);
    let known = all.map(|volume| {
        let node = volume.location.bound();
        volumes::VolumeRecord {
            name: volume.spec.name.clone(),
            node: node.map(|node| state_diff::node_name(seen, node)),
            is_created: state_diff::is_created(volume),
            confirmed: world.volume_confirmed(&volume.spec.name),
        }
    });
    known.collect()
}
