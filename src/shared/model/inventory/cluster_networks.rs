//! The cluster's networks on one engine: maps between the engine's IDs and the cluster's.
//!
//! They are recognised by their labels, so they are found again after any crash or lost connection.
//!
//! **Invariant**: clients never see the engine's ID of a cluster network, from its create event to its destroy event.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use api_compat::containers::inspect::with_cluster_ids;
use api_compat::extensions::labels;
use api_compat::json::view::View;
use flotilla_protocol::Subnet;

use crate::{ClusterId, NetworkId, Overlay};

/// The number of removed networks to remember, because their events arrive slightly later.
const MAX_REMOVED: usize = 64;

/// A network of the cluster on one engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterNetwork {
    /// The cluster's ID.
    pub id: NetworkId,
    /// The engine's ID.
    pub engine_id: NetworkId,
    /// The name on the engine.
    pub name: String,
    /// For an overlay network: its configuration when this copy was created, including this node's number.
    pub overlay: Option<Box<Overlay>>,
}

/// The cluster's networks on one engine.
#[derive(Debug, Default)]
pub struct ClusterNetworks(RwLock<Known>);

#[derive(Debug, Default)]
struct Known {
    here: Vec<ClusterNetwork>,
    /// Networks being created, by name: the event may come before the engine's response.
    expected: BTreeMap<String, NetworkId>,
    gone: VecDeque<ClusterNetwork>,
}

impl ClusterNetworks {
    /// Returns the networks that the engine has.
    pub fn on_engine(&self) -> Vec<ClusterNetwork> {
        self.read().here.clone()
    }

    /// Returns the engine's copy of a cluster network.
    pub fn of(&self, id: NetworkId) -> Option<ClusterNetwork> {
        self.read().here.iter().find(|own| own.id == id).cloned()
    }

    /// Returns the cluster's ID for a network with this engine ID, even if the network was just removed.
    pub fn cluster_id_of(&self, engine_id: &str) -> Option<NetworkId> {
        let engine_id: NetworkId = engine_id.parse().ok()?;
        let known = self.read();
        let found = known.here.iter().chain(&known.gone);
        found
            .filter(|own| own.engine_id == engine_id)
            .map(|own| own.id)
            .next()
    }

    /// Replaces the engine's network IDs in a text by the cluster's.
    pub fn translate_ids<'a>(&self, text: &'a str) -> Cow<'a, str> {
        with_cluster_ids(text, &|id| {
            self.cluster_id_of(id)
                .map(|managed_id| managed_id.to_string())
        })
    }

    /// Returns the cluster's ID for a network that a container joins. A container that never ran may have only the
    /// network's name. One that has an ID cannot start in another network of that name.
    pub fn joined(&self, name: &str, engine_id: &str) -> Option<NetworkId> {
        let by_name = || {
            let id = engine_id.parse::<NetworkId>().ok();
            let known = self.read();
            let named = known.here.iter().find(|own| own.name == name)?;
            id.is_none_or(|id| id == named.id).then_some(named.id)
        };
        self.cluster_id_of(engine_id).or_else(by_name)
    }

    /// Returns true if any of the networks is an overlay.
    pub fn has_overlay_network(&self) -> bool {
        self.read().here.iter().any(|own| own.overlay.is_some())
    }

    /// Returns true if the cluster network is an overlay.
    pub fn is_overlay(&self, id: NetworkId) -> bool {
        self.overlay_subnet(id).is_some()
    }

    /// Like [`Self::is_overlay`], even if the network was just removed.
    pub fn was_overlay(&self, id: NetworkId) -> bool {
        let known = self.read();
        let mut all = known.here.iter().chain(&known.gone);
        all.any(|own| own.id == id && own.overlay.is_some())
    }

    /// Returns the subnet of an overlay network.
    pub fn overlay_subnet(&self, id: NetworkId) -> Option<Subnet> {
        let known = self.read();
        let mut here = known.here.iter().filter(|own| own.id == id);
        here.find_map(|own| Some(own.overlay.as_ref()?.subnet))
    }

    /// Notes that the network is about to be created under this name.
    pub fn expect(&self, name: &str, id: NetworkId) {
        self.write().expected.insert(name.to_owned(), id);
    }

    /// Notes that the create has failed.
    pub fn cancel_expected(&self, name: &str) {
        self.write().expected.remove(name);
    }

    /// Notes that the network was created.
    pub fn record_created(&self, own: ClusterNetwork) {
        let mut known = self.write();
        known.expected.remove(&own.name);
        if !known.here.contains(&own) {
            known.here.push(own);
        }
    }

    /// Returns the cluster's ID for the network of an event.
    pub fn id_for_event(&self, action: &str, engine_id: &str, name: &str) -> Option<NetworkId> {
        let known = self.cluster_id_of(engine_id);
        if known.is_some() || action != "create" {
            return known;
        }
        let expected = self.read().expected.get(name).copied()?;
        self.record_created(ClusterNetwork {
            id: expected,
            engine_id: engine_id.parse().ok()?,
            name: name.to_owned(),
            // Filled in by the next list.
            overlay: None,
        });
        Some(expected)
    }

    /// Replaces the networks by the engine's latest list.
    pub fn listed(&self, here: Vec<ClusterNetwork>) {
        let mut known = self.write();
        let before = std::mem::replace(&mut known.here, here);
        for own in before {
            if !known.here.contains(&own) {
                known.gone.push_back(own);
            }
        }
        while known.gone.len() > MAX_REMOVED {
            known.gone.pop_front();
        }
    }

    /// Ignores poisoning, because the next list replaces the contents.
    fn read(&self) -> RwLockReadGuard<'_, Known> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Known> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClusterNetwork {
    /// Reads an element of an engine's list. `None` if the network is not this cluster's.
    pub fn read(network: View<'_>, cluster: ClusterId) -> Option<Self> {
        let all = network.get("Labels")?;
        if all.text_of(labels::CLUSTER) != cluster.to_string() {
            return None;
        }
        Some(Self {
            id: all.text_of(labels::NETWORK).parse().ok()?,
            engine_id: network.text_of("Id").parse().ok()?,
            name: network.text_of("Name").into_owned(),
            overlay: all
                .get(labels::NETWORK_OVERLAY)
                .and_then(|overlay| serde_json::from_str(&overlay.str()?).ok()),
        })
    }

    /// Returns the node number with which this copy of an overlay network was created. The node ID stored with it is
    /// stale if the node left the cluster and rejoined.
    pub fn number(&self) -> Option<u32> {
        self.overlay.as_ref()?.numbers.values().next().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> NetworkId {
        NetworkId::from_bytes([number; 32])
    }

    fn own(managed_id: u8, local_id: u8, name: &str) -> ClusterNetwork {
        ClusterNetwork {
            id: id(managed_id),
            engine_id: id(local_id),
            name: name.to_owned(),
            overlay: None,
        }
    }

    #[test]
    fn events_use_the_cluster_id_from_create_to_destroy() {
        let known = ClusterNetworks::default();
        let local_id = id(7).to_string();
        assert_eq!(known.id_for_event("create", &local_id, "front"), None);
        known.expect("front", id(1));
        assert_eq!(known.id_for_event("create", &local_id, "other"), None);
        assert_eq!(
            known.id_for_event("create", &local_id, "front"),
            Some(id(1))
        );
        assert_eq!(known.of(id(1)), Some(own(1, 7, "front")));
        known.record_created(own(1, 7, "front"));
        known.listed(vec![own(1, 7, "front"), own(2, 8, "back")]);
        assert_eq!(known.on_engine().len(), 2);
        known.listed(vec![own(2, 8, "back")]);
        assert_eq!(known.of(id(1)), None);
        assert_eq!(
            known.id_for_event("destroy", &local_id, "front"),
            Some(id(1))
        );
        for _ in 0..MAX_REMOVED {
            known.listed(vec![own(2, 9, "back")]);
            known.listed(vec![]);
        }
        assert_eq!(known.cluster_id_of(&local_id), None);
    }

    #[test]
    fn engine_messages_use_cluster_ids() {
        let known = ClusterNetworks::default();
        known.listed(vec![own(1, 7, "front")]);
        known.listed(vec![]);
        let text = |id: NetworkId| format!("network {id} not found");
        assert_eq!(known.translate_ids(&text(id(7))), text(id(1)));
        assert_eq!(known.translate_ids(&text(id(8))), text(id(8)));
    }

    #[test]
    fn a_container_that_never_ran_joins_by_name() {
        let known = ClusterNetworks::default();
        known.listed(vec![own(1, 7, "front")]);
        assert_eq!(known.joined("front", ""), Some(id(1)));
        assert_eq!(known.joined("x", &id(7).to_string()), Some(id(1)));
        assert_eq!(known.joined("bridge", &id(9).to_string()), None);
        // It was in an earlier network of that name.
        assert_eq!(known.joined("front", &id(9).to_string()), None);
    }

    #[test]
    fn networks_of_other_clusters_are_ignored() {
        let cluster = ClusterId::from_bytes([5; 16]);
        let read = |of: ClusterId| {
            let json = format!(
                r#"{{"Name":"front","Id":"{}","Labels":{{"com.flotilla.network":"{}","com.flotilla.cluster":"{of}"}}}}"#,
                id(7),
                id(1)
            );
            let view = View::parse(json.as_bytes()).expect("JSON");
            ClusterNetwork::read(view, cluster)
        };
        assert_eq!(read(cluster), Some(own(1, 7, "front")));
        assert_eq!(read(ClusterId::from_bytes([6; 16])), None);
    }
}
