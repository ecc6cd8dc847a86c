//! Computes switch configurations for one batch of changed networks.
//!
//! A switch also serves the names of its clients' other networks, so a change propagates to every network whose
//! switches resolve for the affected containers.
//!
//! **Invariant**: a network's DNS zone is computed once per round, however many switches receive it.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use flotilla_model::{ContainerId, NetworkId, NodeId};
use flotilla_planner::view::{DnsClient, View, other_zones, overlay};
use flotilla_protocol::{Configuration, Resolution, Zone};
use serde::Serialize;

use crate::networks::redirects::Target;

/// The results that the networks of a round share.
#[derive(Debug, Default)]
pub(crate) struct Round {
    clients: BTreeMap<NetworkId, Arc<[DnsClient]>>,
    /// Each zone with its hash.
    zones: BTreeMap<NetworkId, (Arc<Zone>, u64)>,
}

/// A configuration update for one switch.
#[derive(Debug)]
pub(crate) struct Update {
    pub(crate) node: NodeId,
    pub(crate) switch: ContainerId,
    /// The configuration without any zone.
    pub(crate) configuration: Configuration,
    /// The hash of the whole configuration, without its revision.
    pub(crate) content: u64,
    own_zone: Arc<Zone>,
    other_zones: Vec<Arc<Zone>>,
}

impl Update {
    /// Returns the whole configuration.
    pub(crate) fn complete(&self) -> Configuration {
        let mut configuration = Configuration {
            members: self.own_zone.members.clone(),
            virtual_addresses: self.own_zone.virtual_addresses.clone(),
            ..self.configuration.clone()
        };
        let zones = self.other_zones.iter().map(|zone| Zone::clone(zone));
        configuration.resolution.get_or_insert_default().zones = zones.collect();
        configuration
    }
}

impl Round {
    /// These networks, and those whose switches resolve for their containers.
    pub(crate) fn with_resolvers(
        &mut self,
        view: &View<'_>,
        due: &BTreeSet<NetworkId>,
    ) -> BTreeSet<NetworkId> {
        let mut all = due.clone();
        for id in due {
            all.extend(self.clients(view, *id).iter().map(|one| one.resolver));
        }
        all
    }

    /// Returns false while containers are unknown whose names the network's switches need. Those names would disappear.
    pub(crate) fn is_known(&mut self, view: &View<'_>, id: NetworkId) -> bool {
        let mut zones = other_zones(self.clients(view, id).iter());
        zones.insert(id);
        zones.into_iter().all(|id| overlay::knows_members(view, id))
    }

    /// Returns the current configurations for a network's running switches.
    pub(crate) fn updates(&mut self, view: &View<'_>, id: NetworkId) -> Vec<Update> {
        let (Some(network), Some((own_zone, own_hash))) =
            (view.cluster.network(id), self.zone(view, id))
        else {
            return Vec::new();
        };
        let located = overlay::located(view, id);
        let clients = self.clients(view, id);
        let mut by_node: BTreeMap<NodeId, Vec<&DnsClient>> = BTreeMap::new();
        for one in clients.iter() {
            by_node.entry(one.container.host.id).or_default().push(one);
        }
        let update = |node: NodeId| {
            let switch = view.inventory.switches.of(node, id)?.id;
            // A switch whose addresses no longer match its node's is left unchanged.
            overlay::network_part(view, network, node)?;
            let mut configuration =
                overlay::configuration_without_members(view, network, node, &located)?;
            let clients = by_node.remove(&node).unwrap_or_default();
            configuration.resolution = Some(Resolution {
                clients: clients.iter().map(|one| one.client.clone()).collect(),
                zones: Vec::new(),
            });
            let zones = other_zones(clients).into_iter();
            let (other_zones, hashes): (Vec<_>, Vec<_>) =
                zones.filter_map(|id| self.zone(view, id)).unzip();
            let without_revision = Configuration {
                revision: 0,
                ..configuration.clone()
            };
            Some(Update {
                node,
                switch,
                content: hash(&(without_revision, own_hash, hashes)),
                configuration,
                own_zone: Arc::clone(&own_zone),
                other_zones,
            })
        };
        let nodes = overlay::overlay_nodes(view, network).into_iter();
        let nodes = nodes.filter(|node| view.is_up(*node));
        nodes.filter_map(update).collect()
    }

    /// Returns the desired `resolv.conf` of containers that use a network's switches, or did (`redirected`). The value
    /// is `None` for a container that no longer needs this network.
    pub(crate) fn redirects(
        &mut self,
        view: &View<'_>,
        id: NetworkId,
        redirected: Vec<ContainerId>,
    ) -> BTreeMap<ContainerId, Option<Target>> {
        let mut targets = BTreeMap::new();
        for container in redirected {
            let running = view.inventory.get(&container).filter(|it| it.state.is_up());
            let target = running.and_then(|running| {
                let first = running.overlay_memberships.first();
                let clients = first.map(|membership| self.clients(view, membership.network));
                let mut clients = clients.iter().flat_map(|clients| clients.iter());
                let is_restored = match clients.find(|one| one.container.id == container) {
                    Some(client) => client.redirect.is_none(),
                    None => first.is_none(),
                };
                is_restored.then(Target::original)
            });
            targets.insert(container, target);
        }
        for one in self.clients(view, id).iter() {
            if let Some(servers) = one.redirect.clone().filter(|_| one.resolver == id) {
                let started = one.container.since.started;
                targets.insert(one.container.id, Some(Target { servers, started }));
            }
        }
        targets
    }

    fn clients(&mut self, view: &View<'_>, id: NetworkId) -> Arc<[DnsClient]> {
        let clients = self.clients.entry(id);
        Arc::clone(clients.or_insert_with(|| view.dns_clients(id).into()))
    }

    fn zone(&mut self, view: &View<'_>, id: NetworkId) -> Option<(Arc<Zone>, u64)> {
        if let Some(known) = self.zones.get(&id) {
            return Some(known.clone());
        }
        let zone = view.zone(id)?;
        let hash = hash(&zone);
        let zone = (Arc::new(zone), hash);
        self.zones.insert(id, zone.clone());
        Some(zone)
    }
}

fn hash(value: &impl Serialize) -> u64 {
    let mut hasher = DefaultHasher::new();
    serde_json::to_string(value).ok().hash(&mut hasher);
    hasher.finish()
}
