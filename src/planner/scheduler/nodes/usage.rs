//! Measures how full nodes are, to see whether containers should move.
//!
//! Two gauges say that: the CPU and memory that are reserved, and the number of containers that state neither. Nobody
//! knows what those use, so only their number can be compared.
//!
//! **Invariant**: a container that moves changes no sum over all nodes. So the average stays the same.

use std::collections::BTreeMap;

use flotilla_model::{NodeId, Placement, Resources};
use jiff::Timestamp;

use crate::scheduler::strategies::WHOLE;
use crate::scheduler::strategies::spread::NOMINAL;
use crate::view::View;

/// A node that is this far from the average is too full or too empty, in millionths.
const TOO_FAR: u64 = WHOLE * 15 / 100;
/// Containers move until such a node is this close to the average.
const GOOD_ENOUGH: u64 = WHOLE * 5 / 100;

/// The usage of one node, or of all nodes together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// The CPU and memory that can be reserved.
    pub capacity: Resources,
    /// The CPU and memory that are reserved.
    pub reserved: Resources,
    /// The number of running containers that state neither CPU nor memory.
    pub unstated: u32,
    /// The number of running containers.
    pub running: u32,
    /// The number of running containers that could move, as far as their placements say.
    pub(crate) movable: u32,
}

/// A way to say how full a node is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Gauge {
    /// The reserved share of CPU or memory, whichever is larger.
    Reserved,
    /// The number of containers that state neither, in relation to the node's size.
    Unstated,
}

impl Gauge {
    /// The fullness of a node, in millionths.
    pub(crate) fn of(self, usage: &Usage) -> u64 {
        match self {
            Self::Reserved => share(usage.reserved, usage.capacity),
            Self::Unstated => share(nominal(usage.unstated), usage.capacity),
        }
    }

    /// Returns true if containers should leave a node.
    pub(crate) fn is_too_full(self, node: &Usage, all: &Usage) -> bool {
        let (node_is, average) = (self.of(node), self.of(all));
        match self {
            Self::Reserved => node_is > average + TOO_FAR,
            Self::Unstated => node_is > average + average / 4 && !self.is_good_enough(node, all),
        }
    }

    /// Returns true if containers should come to a node.
    pub(crate) fn is_too_empty(self, node: &Usage, all: &Usage) -> bool {
        let (node_is, average) = (self.of(node), self.of(all));
        match self {
            Self::Reserved => node_is + TOO_FAR < average,
            Self::Unstated => node_is + average / 4 < average && !self.is_filled(node, all),
        }
    }

    /// Returns true if no more containers have to come to a node that was too empty.
    pub(crate) fn is_filled(self, node: &Usage, all: &Usage) -> bool {
        let (node_is, average) = (self.of(node), self.of(all));
        match self {
            Self::Reserved => node_is + GOOD_ENOUGH >= average,
            Self::Unstated => node_is + share(nominal(1), node.capacity) > average,
        }
    }

    /// Returns true if no more containers have to leave a node that was too full.
    pub(crate) fn is_good_enough(self, node: &Usage, all: &Usage) -> bool {
        let (node_is, average) = (self.of(node), self.of(all));
        match self {
            Self::Reserved => node_is <= average + GOOD_ENOUGH,
            // It has less than one container too many.
            Self::Unstated => node_is < average + share(nominal(1), node.capacity),
        }
    }

    /// A sentence that compares a node with the average.
    pub(crate) fn in_words(self, name: &str, node: &Usage, all: &Usage) -> String {
        let percent = |usage: &Usage| (self.of(usage) + WHOLE / 200) * 100 / WHOLE;
        match self {
            Self::Reserved => format!(
                "node {name} is reserved to {} %, the average is {} %",
                percent(node),
                percent(all)
            ),
            Self::Unstated => format!(
                "node {name} runs {} of the {} containers that state neither CPU nor memory",
                node.unstated, all.unstated
            ),
        }
    }
}

impl Usage {
    /// The reserved share of CPU or memory, whichever is larger, in thousandths.
    pub fn reserved_per_mille(&self) -> u64 {
        Gauge::Reserved.of(self) * 1000 / WHOLE
    }

    pub(crate) fn with(&self, more: &Self) -> Self {
        Self {
            capacity: self.capacity.saturating_add(more.capacity),
            reserved: self.reserved.saturating_add(more.reserved),
            unstated: self.unstated + more.unstated,
            running: self.running + more.running,
            movable: self.movable + more.movable,
        }
    }

    pub(crate) fn without(&self, less: &Self) -> Self {
        Self {
            capacity: self.capacity,
            reserved: self.reserved.saturating_sub(less.reserved),
            unstated: self.unstated.saturating_sub(less.unstated),
            running: self.running.saturating_sub(less.running),
            movable: self.movable.saturating_sub(less.movable),
        }
    }

    /// The usage by one container. Its node's capacity is not included.
    pub(crate) fn by(placement: &Placement) -> Self {
        Self {
            capacity: Resources::ZERO,
            reserved: placement.claim,
            unstated: u32::from(placement.claim == Resources::ZERO),
            running: 1,
            movable: 0,
        }
    }

    /// The fullness that the strategy `spread` sees when it places a container that states neither CPU nor memory.
    pub(crate) fn as_spread_sees(&self) -> u64 {
        let reserved = self.reserved.saturating_add(nominal(self.running));
        share(reserved, self.capacity)
    }
}

/// The amount that so many containers count for that state neither CPU nor memory.
fn nominal(containers: u32) -> Resources {
    let containers = u64::from(containers);
    Resources::new(
        NOMINAL.cpu_nanos.saturating_mul(containers),
        NOMINAL.memory_bytes.saturating_mul(containers),
    )
}

/// The share of CPU or memory, whichever is larger, in millionths.
fn share(part: Resources, of: Resources) -> u64 {
    let share = |part: u64, of: u64| {
        let share = u128::from(part) * u128::from(WHOLE) / u128::from(of.max(1));
        u64::try_from(share).unwrap_or(u64::MAX)
    };
    share(part.cpu_nanos, of.cpu_nanos).max(share(part.memory_bytes, of.memory_bytes))
}

impl View<'_> {
    /// The usage of the nodes between which containers may move.
    pub(crate) fn usage(&self) -> BTreeMap<NodeId, Usage> {
        let is_maintained = |until: Timestamp| until > self.now;
        let nodes = self.cluster.nodes().filter(|node| {
            let seen = self.inventory.node(node.id);
            node.is_ready()
                && node.takes_new_work()
                && node.capacity() != Resources::ZERO
                && !node.maintained_until.is_some_and(is_maintained)
                && seen.is_some_and(|seen| seen.is_up() && seen.usage_known)
        });
        let usage = nodes.map(|node| {
            let usage = Usage {
                capacity: node.capacity(),
                reserved: self.inventory.counts(&node.id).unmanaged_claims,
                ..Usage::default()
            };
            (node.id, usage)
        });
        let mut usage: BTreeMap<_, _> = usage.collect();
        for placement in self.cluster.placements().filter(|one| one.holds_resources) {
            if let Some(node) = usage.get_mut(&placement.node) {
                *node = node.with(&Usage {
                    movable: u32::from(self.may_move(placement)),
                    ..Usage::by(placement)
                });
            }
        }
        usage
    }

    /// Returns true if a container may move for a better balance, as far as its placement says.
    pub(crate) fn may_move(&self, placement: &Placement) -> bool {
        placement.moves(self.policy().on_node_loss)
            && !must_stop_first(placement)
            && !self.moved_lately(placement)
    }
}

/// Returns true if a container would have to stop before the one that takes its place may start: it has volumes, or must not run
/// twice.
pub(crate) fn must_stop_first(placement: &Placement) -> bool {
    let if_lost = placement.if_lost;
    !placement.volumes.is_empty() || if_lost.has_anonymous_volumes || if_lost.exclusive.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CPU: u64 = 1_000_000_000;
    const GIB: u64 = 1 << 30;

    #[test]
    fn a_node_is_too_full_beside_the_others() {
        let check = |gauge: Gauge, node: (u64, u32), all: (u64, u32), expected: &str| {
            // Each node has 10 CPUs, and there are three.
            let usage = |nodes: u64, (cpus, unstated): (u64, u32)| Usage {
                capacity: Resources::new(nodes * 10 * CPU, nodes * 20 * GIB),
                reserved: Resources::new(cpus * CPU, 0),
                unstated,
                ..Usage::default()
            };
            let (node, all) = (usage(1, node), usage(3, all));
            let said = match (
                gauge.is_too_full(&node, &all),
                gauge.is_good_enough(&node, &all),
            ) {
                (true, false) => "too full",
                (false, false) => "tolerable",
                (_, true) => "good",
            };
            assert_eq!(said, expected, "{node:?} of {all:?}");
        };
        check(Gauge::Reserved, (7, 0), (15, 0), "too full");
        check(Gauge::Reserved, (6, 0), (15, 0), "tolerable");
        check(Gauge::Reserved, (5, 0), (15, 0), "good");
        check(Gauge::Unstated, (0, 10), (0, 20), "too full");
        check(Gauge::Unstated, (0, 8), (0, 20), "tolerable");
        check(Gauge::Unstated, (0, 7), (0, 20), "good");
        check(Gauge::Unstated, (0, 2), (0, 3), "too full");
        check(Gauge::Unstated, (0, 1), (0, 1), "good");
    }
}
