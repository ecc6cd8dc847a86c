//! Decides when the containers of a node that is down are rescheduled. That needs evidence that they are down too.
//!
//! | what is known | the node is lost |
//! | --- | --- |
//! | an operator confirms that its machine is off | at once |
//! | it is in maintenance | not before that ends |
//! | it became unreachable together with most others | not before the [outage](flotilla_model::inventory::Outage) allows it |
//! | nothing comes from its host | at once |
//! | its engine has ended, or was never reached | after `engine-grace` |
//! | its engine hangs, which rarely stops containers | after twice that |
//!
//! **Invariant**: a container that still accepts connections stays, even on a node that is lost.

use std::sync::Arc;
use std::time::Duration;

use flotilla_model::inventory::{HostStatus, Node};
use flotilla_model::{Network, NetworkId, NodeId, Placement};
use flotilla_state::deferred;

use super::View;

/// The wait for a check that is in progress. Its result triggers reconciliation sooner.
const CHECK_REQUEUE_DELAY: Duration = Duration::from_secs(5);
/// The most pairs of a container and a node that one list compares to explain waits. All containers of 50 nodes with
/// 80 each are within it.
const MAX_EXPLAINED_PAIRS: usize = 200_000;

impl View<'_> {
    /// Returns the down nodes for which a list says why their containers wait: the first ones, and at least one. Each
    /// takes a plan that compares its containers with all nodes.
    pub fn nodes_to_explain(&self, down: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let mut pairs = 0;
        let within_limit = down.take_while(|node| {
            let is_within = pairs < MAX_EXPLAINED_PAIRS;
            let containers = self.cluster.totals(*node).placements as usize;
            pairs += containers.max(1) * self.inventory.node_count();
            is_within
        });
        within_limit.collect()
    }

    /// Returns the time until the node counts as lost: zero if it does. Returns `None` if the node is not down.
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
        let away = Duration::try_from(self.now.duration_since(known.since)).unwrap_or_default();
        let rest = engine_grace(self, seen).saturating_sub(away);
        let rest = rest.max(outage_remaining(self, id));
        let evidence = &seen.evidence;
        let is_checked = evidence.host != HostStatus::Unknown && evidence.serving.is_some();
        Some(match rest.is_zero() && !is_checked {
            true => CHECK_REQUEUE_DELAY,
            false => rest,
        })
    }

    /// Returns true if the container's engine does not respond, and the container still accepts connections.
    pub fn still_serves(&self, placement: &Placement) -> bool {
        let known = self.cluster.node(placement.node);
        let seen = self.inventory.node(placement.node);
        let serving = seen.filter(|seen| !seen.is_up());
        let serving = serving.and_then(|seen| seen.evidence.serving.as_ref());
        known.is_some_and(|known| !known.confirmed_lost)
            && serving.is_some_and(|serving| serving.contains(&placement.request))
    }

    /// Explains to an operator why containers stay on a node that this manager does not reach. Returns `None` if
    /// nothing unusual keeps them there.
    pub fn why_containers_stay(&self, id: NodeId) -> Option<String> {
        let known = self.cluster.node(id).filter(|node| !node.confirmed_lost)?;
        let seen = self.inventory.node(id).filter(|node| !node.is_up())?;
        let rest = outage_remaining(self, id);
        if !rest.is_zero() && self.cluster.nodes().nth(1).is_some() {
            let wait = match self.inventory.outage.is_total() {
                true => "until a node responds".to_owned(),
                false => {
                    let seconds = Duration::from_secs(rest.as_secs().max(1));
                    format!("for {}", humantime::format_duration(seconds))
                }
            };
            return Some(format!(
                "rescheduling is paused {wait}, because this manager may be cut off or hosts may still be booting; if the \
                 host is really off, run `flotilla node confirm-lost {}`",
                known.name
            ));
        }
        match seen.evidence.serving_count() {
            0 if seen.evidence.host == HostStatus::Running && !seen.health.may_still_run => {
                Some("its host is still running".to_owned())
            }
            0 => None,
            1 => Some("1 container still accepts connections and stays there".to_owned()),
            count => Some(format!(
                "{count} containers still accept connections and stay there"
            )),
        }
    }

    /// Returns true if the node's containers may serve those of other nodes over overlay networks. A down node is
    /// dropped from them if its host is silent, or once one of its containers is removed or rescheduled and none is
    /// known to serve.
    pub fn may_serve(&self, id: NodeId) -> bool {
        let Some(known) = self.cluster.node(id) else {
            return false;
        };
        if !known.is_down() {
            return true;
        }
        let Some(seen) = self.inventory.node(id).filter(|_| !known.confirmed_lost) else {
            return false;
        };
        let may_run = seen.health.may_still_run
            || seen.evidence.host != HostStatus::Silent
            || !outage_remaining(self, id).is_zero();
        let has_removed = || {
            deferred::deferred_removals_on(self.cluster, id)
                .next()
                .is_some()
        };
        seen.evidence.serving_count() > 0 || (may_run && !has_removed())
    }

    /// Returns the overlay networks of a node that is down. Whether it [may serve](Self::may_serve) can change without
    /// a commit.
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

fn engine_grace(view: &View<'_>, seen: &Node) -> Duration {
    let grace = view.policy().engine_grace;
    match seen.evidence.host {
        _ if seen.health.may_still_run => grace,
        HostStatus::Running => grace.saturating_mul(2),
        HostStatus::Unknown | HostStatus::Silent => Duration::ZERO,
    }
}

fn outage_remaining(view: &View<'_>, id: NodeId) -> Duration {
    let grace = view.policy().outage_grace;
    view.inventory.outage.remaining(id, grace, view.now)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::view::testing::{World, node, reservation};
    use flotilla_model::RequestId;
    use flotilla_model::inventory::Evidence;
    use flotilla_state::Command;

    #[test]
    fn only_the_first_nodes_of_a_large_outage_are_explained() {
        let mut world = World::new(250);
        let explained =
            |world: &World| world.view(|view| view.nodes_to_explain((1..=250).map(node)));
        assert_eq!(explained(&world).len(), 250);
        for number in 0..800_u16 {
            let [high, low] = number.to_be_bytes();
            let mut reserved = reservation(1, 1, &format!("web-{number}"), &[], &[]);
            reserved.request = RequestId::from_bytes(std::array::from_fn(|at| [high, low][at % 2]));
            world.apply(Command::Reserve(reserved));
        }
        assert_eq!(explained(&world), [node(1)]);
    }

    #[test]
    fn a_node_is_lost_only_with_evidence() {
        let running = |serving| Evidence {
            host: HostStatus::Running,
            serving,
        };
        for (evidence, has_refused, seconds, may_serve) in [
            (Evidence::SILENT, false, 0, false),
            (Evidence::UNKNOWN, false, 5, true),
            (running(Some(BTreeSet::new())), true, 30, true),
            (running(Some(BTreeSet::new())), false, 60, true),
            (running(None), false, 60, true),
        ] {
            let mut world = World::new(2);
            world.loses(1);
            let node = node(1);
            let reason = String::new();
            world.apply(Command::MarkNodeDown { node, reason });
            world.sees(1, |seen| {
                seen.evidence = Arc::new(evidence.clone());
                seen.health.may_still_run = has_refused;
            });
            let found = world.view(|view| (view.lost_in(node), view.may_serve(node)));
            let expected = (Some(Duration::from_secs(seconds)), may_serve);
            assert_eq!(found, expected, "{evidence:?}, refused: {has_refused}");
        }
    }
}
