//! Chooses the node for a container. If no node fits, explains why for each.
//!
//! Each filter and each strategy has a file of its own. A refusal names every node with the first filter that it
//! failed.
//!
//! **Invariant**: the answer follows from the arguments alone.

#![warn(clippy::wildcard_enum_match_arm)]

mod binpack;
mod cache;
mod candidate;
mod claims;
mod colocation;
mod decision;
mod drain;
mod dry_run;
mod filter_affinity;
mod filter_constraints;
mod filter_features;
mod filter_generic;
mod filter_image;
mod filter_pinned;
mod filter_platform;
mod filter_ports;
mod filter_ready;
mod filter_resources;
mod filter_slots;
mod headroom;
mod host_ports;
mod ledger;
mod more_replicas;
mod movable;
mod node_loss;
mod node_summary;
mod node_usage;
mod obstacle;
mod order;
mod pending;
mod pins;
mod place;
mod random;
mod rebalance;
mod rebalance_steps;
mod receivers;
mod recent;
mod refusal;
mod refusal_kind;
mod report;
mod request;
mod second_copy;
mod shared_ports;
mod spread;
mod spread_tasks;
mod strategy;
mod successor;
mod survival;
mod task_ports;
mod task_sockets;
mod task_volumes;
#[cfg(test)]
mod tests;
mod unfit;
mod waiting_task;

use std::cmp::Reverse;

use flotilla_model::{NodeId, NodeName};

use filter_image::Sources;
use node_summary::NodeSummary;

pub use cache::NodeCache;
pub use candidate::{Candidate, TakenPort, Traits};
pub use claims::Growth;
pub use colocation::{ProjectHints, Shared};
pub use decision::{Decision, Standing, decide, explain};
pub use filter_slots::{SLOTS_LABELS, slots};
pub use host_ports::{Number, Random, exposed_claim, numbers_kept};
pub use ledger::Ledger;
pub use more_replicas::MoreReplicas;
pub use node_loss::{Departure, Departures, NodeLossPlan, VolumeDeparture, WithVolumes};
pub use node_usage::Usage;
pub use obstacle::Obstacle;
pub use order::CreateOrder;
pub use pending::{PendingContainer, PendingContainers};
pub use pins::is_made_before;
pub use place::{Choice, Scheduler, Unplaceable, wishes_if_lost};
pub use rebalance::{Rebalancing, Relocation, goal};
pub use rebalance_steps::{at_most, first_moves, shown_rebalance};
pub use receivers::{PullTo, Receiver, receivers};
pub use recent::RecentDecisions;
pub use refusal::{Grouped, Incompatible, Reason, Refusal};
pub use refusal_kind::REFUSAL_KINDS;
pub use request::{Near, Pin, Request};
pub use shared_ports::ports_at_managers;
pub use spread_tasks::Distribution;
pub use survival::{Load, Standby, Survival, best_fit, unschedulable};
pub use task_sockets::{ENGINE_SOCKETS, binds_engine_socket, is_engine_socket, requires_role};
pub use unfit::constraints;
pub use waiting_task::{Waiting, has_files, with_node_facts};

/// The chosen node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chosen {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: NodeName,
    /// The node already has the image.
    pub has_image: bool,
}

impl Chosen {
    fn of(candidate: &Candidate) -> Self {
        Self {
            node: candidate.node,
            name: candidate.name.clone(),
            has_image: candidate.has_image,
        }
    }
}

/// Chooses one of `candidates`. Their order does not matter.
pub fn place(request: &Request, candidates: &[Candidate]) -> Result<Chosen, Refusal> {
    let sources = Sources::new(candidates);
    let fits = candidates
        .iter()
        .filter(|candidate| passes(request, candidate, &sources));
    match fits.max_by_key(|candidate| standing(request, candidate)) {
        Some(best) => Ok(Chosen::of(best)),
        None => Err(refuse(request, candidates, &sources)),
    }
}

/// The order of fitting nodes; the greatest is the best. Nodes that answered their last probe and were not lost
/// lately come first, then nodes
/// that meet more soft wishes, then the strategy's rank decides.
type Place = (Reverse<bool>, Reverse<usize>, strategy::Rank);

fn standing(request: &Request, candidate: &Candidate) -> Place {
    (
        Reverse(candidate.is_doubtful()),
        Reverse(broken(request, candidate)),
        strategy::rank(request, &NodeSummary::of(candidate)),
    )
}

/// The number of soft wishes that a node does not meet.
fn broken(request: &Request, candidate: &Candidate) -> usize {
    filter_constraints::broken(request, candidate) + filter_affinity::broken(request, candidate)
}

/// Returns true if a node passes all filters. Agrees with [`reason`], but builds no text.
fn passes(request: &Request, candidate: &Candidate, sources: &Sources<'_>) -> bool {
    filter_ready::passes(candidate)
        && filter_resources::passes(request, candidate)
        && filter_generic::passes(request, candidate)
        && filter_platform::passes(request, candidate)
        && filter_features::passes(request, candidate)
        && filter_slots::passes(candidate)
        && filter_pinned::passes(request, candidate)
        && filter_affinity::passes(request, candidate)
        && filter_ports::passes(request, candidate)
        && filter_constraints::passes(request, candidate)
        && filter_image::passes(request, candidate, sources)
}

/// The first filter that a node fails. The platform comes first, since it never changes. The image comes last: a
/// client can pull a missing image, but that helps only if nothing else is in the way.
fn reason(request: &Request, candidate: &Candidate, sources: &Sources<'_>) -> Option<Reason> {
    filter_platform::reason(request, candidate)
        .or_else(|| filter_ready::reason(candidate))
        .or_else(|| filter_features::reason(request, candidate))
        .or_else(|| filter_constraints::reason(request, candidate))
        .or_else(|| filter_pinned::reason(request, candidate))
        .or_else(|| filter_affinity::reason(request, candidate))
        .or_else(|| filter_ports::reason(request, candidate))
        .or_else(|| filter_slots::reason(candidate))
        .or_else(|| filter_generic::reason(request, candidate))
        .or_else(|| filter_resources::reason(request, candidate))
        .or_else(|| filter_image::reason(request, candidate, sources))
}

/// The nodes that do not fit, by name, each with the reason.
fn incompatible(
    request: &Request,
    candidates: &[Candidate],
    sources: &Sources<'_>,
) -> Vec<Incompatible> {
    let why = |candidate: &Candidate| {
        Some(Incompatible {
            node: candidate.name.clone(),
            reason: reason(request, candidate, sources)?,
        })
    };
    let mut unfit: Vec<_> = candidates.iter().filter_map(why).collect();
    unfit.sort_by(|one, other| one.node.cmp(&other.node));
    unfit
}

fn refuse(request: &Request, candidates: &[Candidate], sources: &Sources<'_>) -> Refusal {
    let unfit = incompatible(request, candidates, sources);
    let only_image = |unfit: &Incompatible| matches!(unfit.reason, Reason::Image { .. });
    if sources.is_empty() && unfit.iter().any(only_image) {
        return Refusal::NoImage {
            image: request.image.clone(),
        };
    }
    Refusal::NoNodeFits(unfit)
}
