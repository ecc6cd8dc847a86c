//! The cluster's networks on one engine: maps between the engine's ids and the cluster's.
//!
//! They are recognised by their labels, so they are found again after any crash or lost connection.
//!
//! **Invariant**: clients never see the engine's id of a cluster network, from its create event to its destroy event.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use api_compat::inspect::with_our_ids;
use api_compat::json_view::View;
use api_compat::labels;
use flotilla_switch::Subnet;

use crate::{ClusterId, NetworkId, Overlay};

/// Removed networks that are remembered, because events about them come a moment later.
const GONE_REMEMBERED: usize = 64;

/// A network of the cluster on one engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnNetwork {
    /// The cluster's id.
    pub id: NetworkId,
    /// The engine's id.
    pub engine_id: NetworkId,
    /// Its name there.
    pub name: String,
    /// Set if the network crosses hosts: its addresses as they were when this part was made, with the number of this node.
    pub overlay: Option<Box<Overlay>>,
}

/// The cluster's networks on one engine.
#[derive(Debug, Default)]
pub struct OwnNetworks(RwLock<Known>);

#[derive(Debug, Default)]
struct Known {
    here: Vec<OwnNetwork>,
    /// Networks being created, by name: the event may come before the engine's answer.
    expected: BTreeMap<String, NetworkId>,
    gone: VecDeque<OwnNetwork>,
}

impl OwnNetworks {
    /// The networks that the engine has.
    pub fn here(&self) -> Vec<OwnNetwork> {
        self.read().here.clone()
    }

    /// The engine's network with this id of the cluster's.
    pub fn of(&self, id: NetworkId) -> Option<OwnNetwork> {
        self.read().here.iter().find(|own| own.id == id).cloned()
    }

    /// The cluster's id for a network with this engine id, even if the network was just removed.
    pub fn our_id(&self, engine_id: &str) -> Option<NetworkId> {
        let engine_id: NetworkId = engine_id.parse().ok()?;
        let known = self.read();
        let found = known.here.iter().chain(&known.gone);
        found
            .filter(|own| own.engine_id == engine_id)
            .map(|own| own.id)
            .next()
    }

    /// Replaces the engine's network ids in a text by the cluster's.
    pub fn in_our_words<'a>(&self, words: &'a str) -> Cow<'a, str> {
        with_our_ids(words, &|id| self.our_id(id).map(|ours| ours.to_string()))
    }

    /// The cluster's id for a network that a container joins. A container that never ran may have only the network's name. One
    /// that has an id cannot start in another network of that name.
    pub fn joined(&self, name: &str, engine_id: &str) -> Option<NetworkId> {
        let by_name = || {
            let id = engine_id.parse::<NetworkId>().ok();
            let known = self.read();
            let named = known.here.iter().find(|own| own.name == name)?;
            id.is_none_or(|id| id == named.id).then_some(named.id)
        };
        self.our_id(engine_id).or_else(by_name)
    }

    /// Returns true if any of them crosses hosts.
    pub fn has_crossing(&self) -> bool {
        self.read().here.iter().any(|own| own.overlay.is_some())
    }

    /// Returns true if the network with this id of the cluster's crosses hosts.
    pub fn crosses(&self, id: NetworkId) -> bool {
        self.subnet_across(id).is_some()
    }

    /// Like [`Self::crosses`], even if the network was just removed.
    pub fn has_crossed(&self, id: NetworkId) -> bool {
        let known = self.read();
        let mut all = known.here.iter().chain(&known.gone);
        all.any(|own| own.id == id && own.overlay.is_some())
    }

    /// The subnet of the network with this id of the cluster's, if it crosses hosts.
    pub fn subnet_across(&self, id: NetworkId) -> Option<Subnet> {
        let known = self.read();
        let mut here = known.here.iter().filter(|own| own.id == id);
        here.find_map(|own| Some(own.overlay.as_ref()?.subnet))
    }

    /// Notes that the network is about to be created under this name.
    pub fn expect(&self, name: &str, id: NetworkId) {
        self.write().expected.insert(name.to_owned(), id);
    }

    /// Notes that the create has failed.
    pub fn expect_no_more(&self, name: &str) {
        self.write().expected.remove(name);
    }

    /// Notes that the network was created.
    pub fn made(&self, own: OwnNetwork) {
        let mut known = self.write();
        known.expected.remove(&own.name);
        if !known.here.contains(&own) {
            known.here.push(own);
        }
    }

    /// The cluster's id for the network of an event.
    pub fn told(&self, action: &str, engine_id: &str, name: &str) -> Option<NetworkId> {
        let known = self.our_id(engine_id);
        if known.is_some() || action != "create" {
            return known;
        }
        let expected = self.read().expected.get(name).copied()?;
        self.made(OwnNetwork {
            id: expected,
            engine_id: engine_id.parse().ok()?,
            name: name.to_owned(),
            // The next list has it.
            overlay: None,
        });
        Some(expected)
    }

    /// Replaces the networks by the engine's latest list.
    pub fn listed(&self, here: Vec<OwnNetwork>) {
        let mut known = self.write();
        let before = std::mem::replace(&mut known.here, here);
        for own in before {
            if !known.here.contains(&own) {
                known.gone.push_back(own);
            }
        }
        while known.gone.len() > GONE_REMEMBERED {
            known.gone.pop_front();
        }
    }

    /// If a holder of the lock panicked, the next list replaces what it left.
    fn read(&self) -> RwLockReadGuard<'_, Known> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Known> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OwnNetwork {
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

    /// The number by which the node made its part, if the network crosses hosts. The id beside it may be one that the node had
    /// before it left the cluster and came back.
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

    fn own(ours: u8, theirs: u8, name: &str) -> OwnNetwork {
        OwnNetwork {
            id: id(ours),
            engine_id: id(theirs),
            name: name.to_owned(),
            overlay: None,
        }
    }

    #[test]
    fn a_network_is_told_of_by_our_id_from_its_making_to_its_end() {
        let known = OwnNetworks::default();
        let theirs = id(7).to_string();
        assert_eq!(known.told("create", &theirs, "front"), None);
        known.expect("front", id(1));
        assert_eq!(known.told("create", &theirs, "other"), None);
        assert_eq!(known.told("create", &theirs, "front"), Some(id(1)));
        assert_eq!(known.of(id(1)), Some(own(1, 7, "front")));
        known.made(own(1, 7, "front"));
        known.listed(vec![own(1, 7, "front"), own(2, 8, "back")]);
        assert_eq!(known.here().len(), 2);
        known.listed(vec![own(2, 8, "back")]);
        assert_eq!(known.of(id(1)), None);
        assert_eq!(known.told("destroy", &theirs, "front"), Some(id(1)));
        for _ in 0..GONE_REMEMBERED {
            known.listed(vec![own(2, 9, "back")]);
            known.listed(vec![]);
        }
        assert_eq!(known.our_id(&theirs), None);
    }

    #[test]
    fn the_engines_words_have_our_ids() {
        let known = OwnNetworks::default();
        known.listed(vec![own(1, 7, "front")]);
        known.listed(vec![]);
        let words = |id: NetworkId| format!("network {id} not found");
        assert_eq!(known.in_our_words(&words(id(7))), words(id(1)));
        assert_eq!(known.in_our_words(&words(id(8))), words(id(8)));
    }

    #[test]
    fn a_container_that_never_ran_joins_by_name() {
        let known = OwnNetworks::default();
        known.listed(vec![own(1, 7, "front")]);
        assert_eq!(known.joined("front", ""), Some(id(1)));
        assert_eq!(known.joined("x", &id(7).to_string()), Some(id(1)));
        assert_eq!(known.joined("bridge", &id(9).to_string()), None);
        // It was in an earlier network of that name.
        assert_eq!(known.joined("front", &id(9).to_string()), None);
    }

    #[test]
    fn only_what_was_made_for_this_cluster_is_its_own() {
        let cluster = ClusterId::from_bytes([5; 16]);
        let read = |of: ClusterId| {
            let json = format!(
                r#"{{"Name":"front","Id":"{}","Labels":{{"com.flotilla.network":"{}","com.flotilla.cluster":"{of}"}}}}"#,
                id(7),
                id(1)
            );
            let view = View::parse(json.as_bytes()).expect("JSON");
            OwnNetwork::read(view, cluster)
        };
        assert_eq!(read(cluster), Some(own(1, 7, "front")));
        assert_eq!(read(ClusterId::from_bytes([6; 16])), None);
    }
}
