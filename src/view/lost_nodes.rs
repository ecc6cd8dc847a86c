//! Decides when a node that is down counts as lost.
//!
//! A silent host is lost once its node is down. If a host refuses connections, its engine may be restarting and its
//! containers may go on running. Such a node is lost only after the engine's grace time. No node is lost during a
//! maintenance that its operator has announced. One is lost at once if its operator says that its machine is off.

use std::sync::Arc;
use std::time::Duration;

use super::View;
use crate::model::{Network, NetworkId, NodeId};

impl View<'_> {
    /// The time until the node counts as lost: zero if it does. `None` if the node is not down.
    pub fn lost_in(&self, id: NodeId) -> Option<Duration> {
        let known = self.cluster.node(id).filter(|node| node.is_down())?;
        let seen = self.inventory.node(id).filter(|node| !node.is_up())?;
        if known.confirmed_lost {
            return Some(Duration::ZERO);
        }
        let until = known.maintained_until.filter(|until| *until > self.now);
        if let Some(until) = until {
            return Some(Duration::try_from(until.duration_since(self.now)).unwrap_or_default());
        }
        if !seen.health.may_still_run {
            return Some(Duration::ZERO);
        }
        let away = Duration::try_from(self.now.duration_since(known.since)).unwrap_or_default();
        Some(self.policy().engine_grace.saturating_sub(away))
    }

    /// Returns true if containers of the node may serve those of other nodes. Those of an engine that restarts go on if it has
    /// `live-restore`. Once some of a node that is down were removed or made anew elsewhere, nobody listens to it any more.
    pub fn may_serve(&self, id: NodeId) -> bool {
        let Some(known) = self.cluster.node(id) else {
            return false;
        };
        let may_still_run = || {
            let seen = self.inventory.node(id);
            let may_still_run = seen.is_some_and(|seen| seen.health.may_still_run);
            may_still_run && !known.confirmed_lost
        };
        let has_removed = || self.cluster.deferred_removals_on(id).next().is_some();
        !known.is_down() || (may_still_run() && !has_removed())
    }

    /// The networks that cross hosts and have a node that is down. Whether it [may serve](Self::may_serve) can change without it.
    pub fn networks_without(&self, id: NodeId) -> Vec<NetworkId> {
        let is_down = self.cluster.is_down(id);
        let networks = self.cluster.networks().filter(|_| is_down);
        let has_it = |network: &&Arc<Network>| {
            let overlay = network.overlay.as_ref();
            overlay.is_some_and(|overlay| overlay.numbers.contains_key(&id))
        };
        networks.filter(has_it).map(|network| network.id).collect()
    }
}
