//! Secondary indexes over the state's records, so that no query needs a scan.
//!
//! **Invariant**: rebuilding the index from the records gives an equal index.

use std::net::Ipv4Addr;
use std::sync::Arc;

use api_compat::extensions::labels::COMPOSE_PROJECT;
use api_compat::swarm::file_spec::Kind;
use flotilla_model::files::{Origin, Upload};
use flotilla_model::generic::Counts;
use flotilla_model::inventory::tag_name;
use flotilla_model::{
    ContainerId, Digest, FileId, Measured, Name, NameHolder, Network, NetworkId, Node, NodeId,
    NodeName, Placement, Protocol, RequestId, Resources, Service, ServiceFile, ServiceId,
    ServicePort, Slot, SocketScope, Tag, Task, TaskId, TeamName, Volume,
};
use imbl::{OrdMap, OrdSet};

use crate::forwarded_ports::Publishers;
use crate::owned::Object;
use crate::port_owners::PortOwners;
use crate::ports::PortTable;
use crate::routed_containers::RoutedContainers;
use crate::service_networks::referenced_networks;

#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Index {
    pub(super) node_names: OrdMap<NodeName, NodeId>,
    pub(super) endpoints: OrdMap<String, NodeId>,
    pub(super) containers: OrdMap<ContainerId, RequestId>,
    /// The previous container IDs of rescheduled placements.
    pub(super) past: OrdMap<ContainerId, RequestId>,
    /// The keys are shared, because each change copies dozens of them.
    pub(super) names: OrdMap<Arc<Name>, NameHolder>,
    pub(super) volume_users: OrdMap<Name, u32>,
    pub(super) protected_volumes: OrdSet<Name>,
    /// Volumes by Compose project.
    pub(super) volume_groups: OrdSet<(String, Name)>,
    volumes_by_node: OrdSet<(NodeId, Name)>,
    /// The number of placements on each node that join a network.
    network_users: OrdMap<(NetworkId, NodeId), u32>,
    pub(super) groups: OrdSet<(String, NetworkId)>,
    pub(super) totals: OrdMap<NodeId, Totals>,
    /// The CPU and memory that the placements of each team hold, unless that is nothing.
    pub(super) team_usage: OrdMap<TeamName, Resources>,
    pub(super) owned: OrdSet<(TeamName, Object)>,
    /// The uploads of each team.
    pub(super) uploads: OrdSet<(TeamName, Digest)>,
    /// The written files of each team, by volume and node.
    pub(super) written_files: OrdSet<(TeamName, String, NodeId)>,
    /// The generic resources that placements hold, by node and kind.
    pub(super) generic: OrdMap<(NodeId, String), u64>,
    /// The number of placements on each node that have a scoped socket.
    pub(super) sockets: OrdMap<(NodeId, SocketScope), u32>,
    pub(super) ports: PortTable,
    pub(super) port_owners: PortOwners,
    pub(super) forwarded: Publishers,
    pub(super) routed: RoutedContainers,
    /// The placements that take part in a deploy, by Compose project.
    pub(super) deploys: OrdSet<(String, RequestId)>,
    by_node: OrdSet<(NodeId, RequestId)>,
    /// Placements whose containers do not exist yet.
    pub(super) unbound: OrdSet<RequestId>,
    pub(super) service_names: OrdMap<String, ServiceId>,
    /// Secrets and configs by kind and name.
    pub(super) file_names: OrdMap<(Kind, String), FileId>,
    /// Services by ingress port.
    pub(super) ingress: OrdSet<((Protocol, u16), ServiceId)>,
    /// Services by host-mode port.
    host_ports: OrdSet<((Protocol, u16), ServiceId)>,
    /// Services by network and virtual IP.
    pub(super) service_addresses: OrdMap<(NetworkId, Ipv4Addr), ServiceId>,
    /// The services whose current or previous spec refers to a network.
    pub(super) service_networks: OrdSet<(NetworkId, ServiceId)>,
    /// Services by the image tag of their current spec.
    pub(super) service_tags: OrdSet<(String, ServiceId)>,
    /// Services by the name of the secret that their current spec serves as a TLS certificate.
    pub(super) service_certificates: OrdSet<(String, ServiceId)>,
    /// Tags by each ID of their image.
    pub(super) tags_by_id: OrdSet<(String, String)>,
    by_slot: OrdSet<(ServiceId, Slot, TaskId)>,
    /// The number of a service's live tasks on each node.
    live_tasks: OrdMap<(ServiceId, NodeId), u32>,
}

/// Sums over the placements on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Totals {
    /// The CPU and memory that placements hold.
    pub claimed: Resources,
    /// The estimates of the same placements.
    pub measured: Measured,
    /// The number of placements, including those that hold no resources.
    pub placements: u32,
    /// A 64-bit digest of the placements that hold resources. A different set has, almost surely, a different digest.
    pub digest: u64,
}

impl Index {
    pub(super) fn requests_on(&self, node: NodeId) -> impl Iterator<Item = RequestId> {
        let first = RequestId::from_bytes([0; 16]);
        self.by_node
            .range((node, first)..)
            .take_while(move |(on, _)| *on == node)
            .map(|(_, request)| *request)
    }

    fn own(&mut self, team: Option<&TeamName>, object: impl FnOnce() -> Object) {
        self.owned.extend(team.map(|team| (team.clone(), object())));
    }

    fn disown(&mut self, team: Option<&TeamName>, object: impl FnOnce() -> Object) {
        if let Some(team) = team {
            self.owned.remove(&(team.clone(), object()));
        }
    }

    pub(super) fn add_node(&mut self, node: &Node) {
        self.node_names.insert(node.name.clone(), node.id);
        self.endpoints.insert(node.endpoint.clone(), node.id);
    }

    pub(super) fn remove_node(&mut self, node: &Node) {
        self.node_names.remove(&node.name);
        self.endpoints.remove(&node.endpoint);
    }

    pub(super) fn add_network(&mut self, network: &Network) {
        self.own(network.team.as_ref(), || Object::Network(network.id));
        let name = Name::network(&network.name);
        self.names
            .insert(Arc::new(name), NameHolder::Network(network.id));
        if let Some(group) = &network.group {
            self.groups.insert((group.clone(), network.id));
        }
    }

    pub(super) fn remove_network(&mut self, network: &Network) {
        self.disown(network.team.as_ref(), || Object::Network(network.id));
        self.names.remove(&Name::network(&network.name));
        if let Some(group) = &network.group {
            self.groups.remove(&(group.clone(), network.id));
        }
    }

    /// Returns the nodes whose placements join a network, with their number of such placements.
    pub(super) fn network_users(&self, id: NetworkId) -> impl Iterator<Item = (NodeId, u32)> {
        let first = (id, NodeId::from_bytes([0; 16]));
        self.network_users
            .range(first..)
            .take_while(move |((network, _), _)| *network == id)
            .map(|((_, node), users)| (*node, *users))
    }

    pub(super) fn volumes_on(&self, node: NodeId) -> impl Iterator<Item = &Name> {
        let first = Name::volume("");
        self.volumes_by_node
            .range((node, first)..)
            .take_while(move |(on, _)| *on == node)
            .map(|(_, name)| name)
    }

    pub(super) fn add_volume(&mut self, volume: &Volume) {
        self.own(volume.team.as_ref(), || {
            Object::Volume(volume.spec.name.clone())
        });
        let name = Name::volume(&volume.spec.name);
        let places = volume.location.nodes().map(|node| (node, name.clone()));
        self.volumes_by_node.extend(places);
        if let Some(group) = group_of(volume) {
            self.volume_groups.insert((group.clone(), name.clone()));
        }
        if volume.is_protected() {
            self.protected_volumes.insert(name);
        }
    }

    pub(super) fn remove_volume(&mut self, volume: &Volume) {
        self.disown(volume.team.as_ref(), || {
            Object::Volume(volume.spec.name.clone())
        });
        let name = Name::volume(&volume.spec.name);
        self.protected_volumes.remove(&name);
        if let Some(group) = group_of(volume) {
            self.volume_groups.remove(&(group.clone(), name.clone()));
        }
        for node in volume.location.nodes() {
            self.volumes_by_node.remove(&(node, name.clone()));
        }
    }

    pub(super) fn add_placement(&mut self, placement: &Placement) {
        self.own(placement.team.as_ref(), || {
            Object::Container(placement.request)
        });
        let request = placement.request;
        self.by_node.insert((placement.node, request));
        self.add_binding(placement);
        for earlier in &placement.past {
            self.past.insert(*earlier, request);
        }
        for name in names(placement) {
            self.names
                .insert(Arc::new(name), NameHolder::Placement(request));
        }
        for volume in volumes(placement) {
            *self.volume_users.entry(volume).or_insert(0) += 1;
        }
        for network in &placement.networks {
            let on_node = (*network, placement.node);
            *self.network_users.entry(on_node).or_insert(0) += 1;
        }
        if let Some(scope) = placement.socket_scope() {
            *self.sockets.entry((placement.node, scope)).or_insert(0) += 1;
        }
        let totals = self.totals.entry(placement.node).or_default();
        totals.placements += 1;
        if placement.holds_resources {
            totals.claimed = totals.claimed.saturating_add(placement.claim);
            let measured = Measured::of(placement.claim, placement.estimate);
            totals.measured = totals.measured.saturating_add(measured);
            totals.digest = totals.digest.wrapping_add(digest(placement));
            for (name, count) in nonzero(&placement.generic) {
                let sum = self
                    .generic
                    .entry((placement.node, name.to_owned()))
                    .or_default();
                *sum = sum.saturating_add(count);
            }
        }
        self.ports.add(placement);
        self.routed.add(placement);
        self.deploys.extend(deploy_entry(placement));
        self.port_owners.add_placement(placement);
        self.forwarded.add(placement);
        self.count_for_team(placement, Resources::saturating_add);
    }

    /// Replaces a placement. Every container is bound and started, so these two changes leave the other indexes alone.
    pub(super) fn replace_placement(&mut self, old: &Placement, new: &Placement) {
        let mut advanced = Placement {
            container: new.container,
            version: new.version,
            ..old.clone()
        };
        advanced.if_lost.was_started = new.if_lost.was_started;
        if advanced != *new {
            self.remove_placement(old);
            self.add_placement(new);
        } else if old.container != new.container {
            self.remove_binding(old);
            self.add_binding(new);
        }
    }

    fn add_binding(&mut self, placement: &Placement) {
        match placement.container {
            Some(container) => drop(self.containers.insert(container, placement.request)),
            None => drop(self.unbound.insert(placement.request)),
        }
    }

    fn remove_binding(&mut self, placement: &Placement) {
        match placement.container {
            Some(container) => drop(self.containers.remove(&container)),
            None => drop(self.unbound.remove(&placement.request)),
        }
    }

    fn count_for_team(
        &mut self,
        placement: &Placement,
        count: fn(Resources, Resources) -> Resources,
    ) {
        let Some(team) = placement
            .team
            .as_ref()
            .filter(|_| placement.holds_resources)
        else {
            return;
        };
        let before = self.team_usage.remove(team).unwrap_or_default();
        let after = count(before, placement.claim);
        if after != Resources::ZERO {
            self.team_usage.insert(team.clone(), after);
        }
    }

    pub(super) fn remove_placement(&mut self, placement: &Placement) {
        self.disown(placement.team.as_ref(), || {
            Object::Container(placement.request)
        });
        self.by_node.remove(&(placement.node, placement.request));
        self.remove_binding(placement);
        for earlier in &placement.past {
            self.past.remove(earlier);
        }
        for name in names(placement) {
            self.names.remove(&name);
        }
        for volume in volumes(placement) {
            decrement(&mut self.volume_users, volume);
        }
        for network in &placement.networks {
            decrement(&mut self.network_users, (*network, placement.node));
        }
        if let Some(scope) = placement.socket_scope() {
            decrement(&mut self.sockets, (placement.node, scope));
        }
        if let Some(mut totals) = self.totals.get(&placement.node).copied() {
            totals.placements -= 1;
            if placement.holds_resources {
                totals.claimed = totals.claimed.saturating_sub(placement.claim);
                let measured = Measured::of(placement.claim, placement.estimate);
                totals.measured = totals.measured.saturating_sub(measured);
                totals.digest = totals.digest.wrapping_sub(digest(placement));
            }
            if totals.placements == 0 {
                self.totals.remove(&placement.node);
            } else {
                self.totals.insert(placement.node, totals);
            }
        }
        for (name, count) in nonzero(&placement.generic).filter(|_| placement.holds_resources) {
            let key = (placement.node, name.to_owned());
            match self.generic.get(&key).copied() {
                Some(sum) if sum > count => drop(self.generic.insert(key, sum - count)),
                Some(_) | None => drop(self.generic.remove(&key)),
            }
        }
        self.ports.remove(placement);
        self.routed.remove(placement);
        if let Some(entry) = deploy_entry(placement) {
            self.deploys.remove(&entry);
        }
        self.port_owners.remove_placement(placement);
        self.forwarded.remove(placement);
        self.count_for_team(placement, Resources::saturating_sub);
    }

    pub(super) fn add_service(&mut self, service: &Service) {
        self.add_service_fields(service);
        self.service_tags.extend(tag_entry(service));
        self.service_certificates.extend(certificate_entry(service));
    }

    pub(super) fn remove_service(&mut self, service: &Service) {
        self.remove_service_fields(service);
        if let Some(entry) = tag_entry(service) {
            self.service_tags.remove(&entry);
        }
        if let Some(entry) = certificate_entry(service) {
            self.service_certificates.remove(&entry);
        }
    }

    /// Replaces a service. Most changes leave its spec alone, which is then not parsed.
    pub(super) fn replace_service(&mut self, old: &Service, new: &Service) {
        if old.spec.text == new.spec.text {
            self.remove_service_fields(old);
            self.add_service_fields(new);
        } else {
            self.remove_service(old);
            self.add_service(new);
        }
    }

    fn add_service_fields(&mut self, service: &Service) {
        self.own(service.team.as_ref(), || Object::Service(service.id));
        let id = || service.id;
        self.service_names.insert(service.name.clone(), id());
        for port in published(service) {
            self.services_by_port(port)
                .insert(((port.protocol, port.published), id()));
        }
        self.port_owners.add_service(service);
        let addresses = service.addresses.iter();
        self.service_addresses
            .extend(addresses.map(|(network, address)| ((*network, *address), service.id)));
        self.service_networks
            .extend(referenced_networks(service).map(|network| (network, service.id)));
    }

    fn remove_service_fields(&mut self, service: &Service) {
        self.disown(service.team.as_ref(), || Object::Service(service.id));
        self.service_names.remove(&service.name);
        for port in published(service) {
            self.services_by_port(port)
                .remove(&((port.protocol, port.published), service.id));
        }
        self.port_owners.remove_service(service);
        for (network, address) in &service.addresses {
            self.service_addresses.remove(&(*network, *address));
        }
        for network in referenced_networks(service) {
            self.service_networks.remove(&(network, service.id));
        }
    }

    fn services_by_port(
        &mut self,
        port: &ServicePort,
    ) -> &mut OrdSet<((Protocol, u16), ServiceId)> {
        if port.is_ingress {
            &mut self.ingress
        } else {
            &mut self.host_ports
        }
    }

    /// Returns the services that publish a port in host mode.
    pub(super) fn publishers(&self, port: (Protocol, u16)) -> impl Iterator<Item = ServiceId> {
        let first = (port, ServiceId::from_number(0));
        let from = self.host_ports.range(first..);
        from.take_while(move |(one, _)| *one == port)
            .map(|(_, service)| *service)
    }

    /// Adds a task, or its next state in place of `old`. Its slot never changes.
    pub(super) fn put_task(&mut self, task: &Task, old: Option<&Task>) {
        match old {
            Some(old) => self.uncount_task(old),
            None => drop(self.by_slot.insert((task.service, task.slot, task.id))),
        }
        if let Some(node) = task.node.filter(|_| task.is_live()) {
            *self.live_tasks.entry((task.service, node)).or_default() += 1;
        }
    }

    pub(super) fn remove_task(&mut self, task: &Task) {
        self.by_slot.remove(&(task.service, task.slot, task.id));
        self.uncount_task(task);
    }

    fn uncount_task(&mut self, task: &Task) {
        if let Some(node) = task.node.filter(|_| task.is_live()) {
            decrement(&mut self.live_tasks, (task.service, node));
        }
    }

    pub(super) fn tasks_in(&self, service: ServiceId, slot: Slot) -> impl Iterator<Item = TaskId> {
        self.by_slot
            .range((service, slot, TaskId::from_number(0))..)
            .take_while(move |(of, task_slot, _)| (*of, *task_slot) == (service, slot))
            .map(|(.., task)| *task)
    }

    pub(super) fn live_tasks(&self, service: ServiceId) -> impl Iterator<Item = (NodeId, u64)> {
        self.live_tasks
            .range((service, NodeId::from_bytes([0; 16]))..)
            .take_while(move |((of, _), _)| *of == service)
            .map(|((_, node), count)| (*node, u64::from(*count)))
    }

    pub(super) fn add_file(&mut self, file: &ServiceFile) {
        self.own(file.team.as_ref(), || Object::File(file.id));
        if !file.is_retired {
            self.file_names
                .insert((file.kind, file.name.clone()), file.id);
        }
    }

    pub(super) fn remove_file(&mut self, file: &ServiceFile) {
        self.disown(file.team.as_ref(), || Object::File(file.id));
        if !file.is_retired {
            self.file_names.remove(&(file.kind, file.name.clone()));
        }
    }

    pub(super) fn add_tag(&mut self, tag: &Tag) {
        let entries = tag.ids().map(|id| (id.to_owned(), tag.name.clone()));
        self.tags_by_id.extend(entries);
    }

    pub(super) fn remove_tag(&mut self, tag: &Tag) {
        for id in tag.ids() {
            self.tags_by_id.remove(&(id.to_owned(), tag.name.clone()));
        }
    }

    pub(super) fn add_upload(&mut self, upload: &Upload) {
        self.uploads
            .extend(upload.team.clone().map(|team| (team, upload.id)));
    }

    pub(super) fn remove_upload(&mut self, upload: &Upload) {
        if let Some(team) = upload.team.clone() {
            self.uploads.remove(&(team, upload.id));
        }
    }

    pub(super) fn add_written_file(&mut self, volume: &str, node: NodeId, origin: &Origin) {
        if let Some(team) = origin.team.clone() {
            self.written_files.insert((team, volume.to_owned(), node));
        }
    }

    pub(super) fn remove_written_file(&mut self, volume: &str, node: NodeId, origin: &Origin) {
        if let Some(team) = origin.team.clone() {
            self.written_files.remove(&(team, volume.to_owned(), node));
        }
    }

    /// Returns the generic resources that the placements on a node hold.
    pub(super) fn generic_on(&self, node: NodeId) -> Counts {
        self.generic
            .range((node, String::new())..)
            .take_while(|((on, _), _)| *on == node)
            .map(|((_, name), count)| (name.as_str(), *count))
            .collect()
    }
}

/// Decrements a count, and removes it at zero.
pub(super) fn decrement<K: Ord + Clone>(counts: &mut OrdMap<K, u32>, key: K) {
    match counts.get(&key).copied() {
        Some(count) if count > 1 => drop(counts.insert(key, count - 1)),
        Some(_) | None => drop(counts.remove(&key)),
    }
}

/// Returns a service's numbered ports, including those that a rollback would restore.
pub(super) fn published(service: &Service) -> impl Iterator<Item = &ServicePort> {
    let may_roll_back = service
        .update
        .as_ref()
        .is_some_and(|one| one.completed_at.is_none());
    let previous = service.previous.as_ref().filter(|_| may_roll_back);
    let specs = [Some(&service.spec), previous].into_iter().flatten();
    specs
        .flat_map(|spec| &spec.ports)
        .filter(|port| port.published != 0)
}

/// Returns a service's entry in the index of tags, unless its image is an ID or has a digest.
fn tag_entry(service: &Service) -> Option<(String, ServiceId)> {
    let spec = service.spec.read().ok()?;
    Some((tag_name(&spec.task.container.image)?, service.id))
}

/// Returns a service's entry in the index of certificates, if its label names a secret.
fn certificate_entry(service: &Service) -> Option<(String, ServiceId)> {
    Some((service.spec.certificate_secret()?, service.id))
}

fn deploy_entry(placement: &Placement) -> Option<(String, RequestId)> {
    Some((
        placement.deploy.as_ref()?.service.project.clone(),
        placement.request,
    ))
}

fn group_of(volume: &Volume) -> Option<&String> {
    volume.spec.labels.as_ref()?.get(COMPOSE_PROJECT)
}

/// Skips zero counts.
fn nonzero(counts: &Counts) -> impl Iterator<Item = (&str, u64)> {
    counts.iter().filter(|(_, count)| *count > 0)
}

/// Hashes a placement and its demand (FNV-1a). Sums of these hashes do not depend on the order.
fn digest(placement: &Placement) -> u64 {
    let Resources {
        cpu_nanos,
        memory_bytes,
    } = placement.claim;
    let request = placement.request.as_bytes().iter().copied();
    let claim = [cpu_nanos, memory_bytes.max(placement.estimate)]
        .into_iter()
        .flat_map(u64::to_le_bytes);
    request
        .chain(claim)
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        })
}

/// Returns the names that a placement holds. There are two during a rename.
pub(super) fn names(placement: &Placement) -> impl Iterator<Item = Name> {
    std::iter::once(&placement.name)
        .chain(placement.renaming.as_ref())
        .map(|name| Name::container(name))
}

/// Returns the volumes that a placement mounts.
pub(super) fn volumes(placement: &Placement) -> impl Iterator<Item = Name> {
    placement.volumes.iter().map(|name| Name::volume(name))
}
