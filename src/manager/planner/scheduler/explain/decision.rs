//! Explains why a container is on its node, or where a new one would go.
//!
//! **Invariant**: the explanation agrees with [`place`]. A test compares the two.

use flotilla_model::generic::FreeAmount;
use flotilla_model::{NodeName, Resources, Strategy};

use crate::scheduler::strategies::{self, spread};
use crate::scheduler::{
    Candidate, Chosen, Grouped, Incompatible, NodeSummary, Refusal, Request, Sources, broken,
    incompatible, passes, place, ranking_score,
};

/// Maximum number of fitting nodes that are shown.
pub(crate) const MAX_SHOWN: usize = 16;

/// A decision with its reasons.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The chosen node, or the refusal.
    pub outcome: Result<Chosen, Refusal>,
    /// The number of nodes.
    pub candidates: usize,
    /// The number of nodes that fit.
    pub fit: usize,
    /// The best fitting nodes, best first.
    pub best: Vec<RankedNode>,
    /// The nodes that do not fit.
    pub unfit: Vec<Incompatible>,
}

/// The facts about a fitting node at the time of the decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RankedNode {
    /// The node.
    pub node: NodeName,
    /// The node's last probe failed.
    pub suspect: bool,
    /// The node was lost more than once recently.
    pub is_flapping: bool,
    /// The number of preferences that the node does not meet.
    pub broken: usize,
    /// The share of the node that would be left after placement, in thousandths: of CPU or memory, whichever is
    /// scarcer.
    pub left_per_mille: u64,
    /// The CPU and memory that were free before.
    pub free: Resources,
    /// The free amounts of the generic resources that the container needs.
    pub generic_capacity: Vec<(String, FreeAmount)>,
    /// The number of containers on the node.
    pub containers: u32,
    /// The node had the image.
    pub has_image: bool,
}

/// Chooses among `candidates` and explains the choice.
pub fn decide(request: &Request, candidates: &[Candidate]) -> Decision {
    explain(place(request, candidates), request, candidates)
}

/// Explains a choice, or a refusal, that was made among `candidates`.
pub fn explain(
    outcome: Result<Chosen, Refusal>,
    request: &Request,
    candidates: &[Candidate],
) -> Decision {
    let sources = Sources::new(candidates);
    let mut fits: Vec<_> = candidates
        .iter()
        .filter(|candidate| passes(request, candidate, &sources))
        .map(|candidate| (ranking_score(request, candidate), candidate))
        .collect();
    let fit = fits.len();
    let best_first = |(ranking_score, _): &(_, _)| std::cmp::Reverse(*ranking_score);
    if fit > MAX_SHOWN {
        // The other nodes are not shown, so they need no order.
        fits.select_nth_unstable_by_key(MAX_SHOWN, best_first);
        fits.truncate(MAX_SHOWN);
    }
    fits.sort_unstable_by_key(best_first);
    let best = fits.into_iter();
    Decision {
        outcome,
        candidates: candidates.len(),
        fit,
        best: best
            .map(|(_, candidate)| shown(request, candidate))
            .collect(),
        unfit: incompatible(request, candidates, &sources),
    }
}

impl Decision {
    /// Returns the reasons why the other nodes do not fit, one sentence per reason.
    pub fn why_not(&self) -> Vec<String> {
        Grouped(&self.unfit).sentences()
    }
}

pub(crate) fn shown(request: &Request, candidate: &Candidate) -> RankedNode {
    RankedNode {
        node: candidate.name.clone(),
        suspect: candidate.suspect,
        is_flapping: candidate.is_flapping,
        broken: broken(request, candidate),
        left_per_mille: {
            let summary = NodeSummary::of(candidate);
            let left = match request.strategy {
                Strategy::Spread => spread::left(request, &summary),
                Strategy::Binpack | Strategy::Random => summary.left(request),
            };
            strategies::share(left, candidate.capacity) / (strategies::FULL_SHARE / 1000)
        },
        free: candidate.available(),
        generic_capacity: {
            let names = request.generic.iter().map(|(name, _)| name);
            let left = names
                .filter_map(|name| Some((name.to_owned(), candidate.generic_capacity.left(name)?)));
            left.collect()
        },
        containers: candidate.containers,
        has_image: candidate.has_image,
    }
}
