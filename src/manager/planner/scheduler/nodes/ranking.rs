//! Keeps the nodes sorted for recent requests, so that repeating one examines only the nodes that have changed.
//!
//! **Invariant**: a ranking gives the same decision as [`decide`](crate::scheduler::decide) over all nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use flotilla_model::{NodeId, NodeName, Platform};

use crate::scheduler::explain::decision::{MAX_SHOWN, shown};
use crate::scheduler::filters::image::{Sources, can_send};
use crate::scheduler::{
    Candidate, Chosen, Decision, Incompatible, Ledger, Reason, Request, Score, passes,
    ranking_score, reason,
};

/// The number of different requests that are remembered.
const MAX_REQUESTS: usize = 8;

/// The latest requests, newest first. One gets a ranking when it is repeated, because sorting costs more than a scan.
#[derive(Debug, Default)]
pub(crate) struct Rankings(VecDeque<(Request, Option<Ranking>)>);

impl Rankings {
    /// Records that a node was added, changed or removed.
    pub(crate) fn invalidate(&mut self, node: NodeId) {
        for ranking in self
            .0
            .iter_mut()
            .filter_map(|(_, ranking)| ranking.as_mut())
        {
            ranking.changed.insert(node);
        }
    }

    /// Chooses among the nodes that are not excluded. Returns `None` if the caller has to examine all of them: the
    /// request is new, no node fits, or the excluded nodes are needed to send the image.
    pub(crate) fn decide(
        &mut self,
        nodes: &Ledger,
        request: &Request,
        excluded: &BTreeSet<NodeId>,
    ) -> Option<Decision> {
        let at = self.0.iter().position(|(known, _)| known == request);
        let Some(entry) = at.and_then(|at| self.0.remove(at)) else {
            self.0.truncate(MAX_REQUESTS - 1);
            self.0.push_front((request.clone(), None));
            return None;
        };
        self.0.push_front(entry);
        let ranking = &mut self.0.front_mut()?.1;
        if !ranking.as_mut().is_some_and(|it| it.update(nodes, request)) {
            *ranking = Some(Ranking::new(nodes, request));
        }
        ranking.as_ref()?.decide(nodes, request, excluded)
    }
}

/// The verdicts of all nodes for one request.
#[derive(Debug, Default)]
struct Ranking {
    entries: BTreeMap<NodeId, Entry>,
    fitting: BTreeSet<Score>,
    unfit: BTreeMap<(NodeName, NodeId), Reason>,
    /// The platforms of the nodes that could send the image.
    platforms: Vec<Option<Platform>>,
    /// The number of such nodes for each platform.
    senders: Vec<usize>,
    /// The nodes whose entries are outdated.
    changed: BTreeSet<NodeId>,
}

#[derive(Debug)]
struct Entry {
    /// The node's score, or its name if it does not fit.
    verdict: Result<Score, NodeName>,
    /// The index of its platform, if it could send the image.
    sends: Option<usize>,
}

impl Ranking {
    fn new(nodes: &Ledger, request: &Request) -> Self {
        let sources = Sources::new(nodes.nodes());
        let platforms: Vec<_> = sources.platforms().iter().map(|it| it.cloned()).collect();
        let mut ranking = Self {
            senders: vec![0; platforms.len()],
            platforms,
            ..Self::default()
        };
        for node in nodes.nodes() {
            ranking.insert(node, request, &sources);
        }
        ranking
    }

    /// Examines the changed nodes. Returns false if the platforms of the image have changed, which affects all nodes.
    fn update(&mut self, nodes: &Ledger, request: &Request) -> bool {
        let platforms = self.platforms.clone();
        let sources = Sources::of_platforms(&platforms);
        for id in std::mem::take(&mut self.changed) {
            self.remove(id);
            let Some(node) = nodes.node(id) else { continue };
            if can_send(node) && !platforms.contains(&node.platform) {
                return false;
            }
            self.insert(node, request, &sources);
        }
        !self.senders.contains(&0)
    }

    fn insert(&mut self, node: &Candidate, request: &Request, sources: &Sources<'_>) {
        let why_not = (!passes(request, node, sources)).then(|| reason(request, node, sources));
        let verdict = match why_not.flatten() {
            Some(why) => {
                self.unfit.insert((node.name.clone(), node.node), why);
                Err(node.name.clone())
            }
            None => {
                let score = ranking_score(request, node);
                self.fitting.insert(score);
                Ok(score)
            }
        };
        let platform = self.platforms.iter().position(|it| *it == node.platform);
        let sends = platform.filter(|_| can_send(node));
        if let Some(platform) = sends {
            self.senders[platform] += 1;
        }
        self.entries.insert(node.node, Entry { verdict, sends });
    }

    fn remove(&mut self, id: NodeId) {
        let Some(entry) = self.entries.remove(&id) else {
            return;
        };
        match entry.verdict {
            Ok(score) => {
                self.fitting.remove(&score);
            }
            Err(name) => {
                self.unfit.remove(&(name, id));
            }
        }
        if let Some(platform) = entry.sends {
            self.senders[platform] -= 1;
        }
    }

    fn decide(
        &self,
        nodes: &Ledger,
        request: &Request,
        excluded: &BTreeSet<NodeId>,
    ) -> Option<Decision> {
        let mut candidates = self.entries.len();
        let mut fit = self.fitting.len();
        let mut senders = self.senders.clone();
        for entry in excluded.iter().filter_map(|id| self.entries.get(id)) {
            candidates -= 1;
            fit -= usize::from(entry.verdict.is_ok());
            if let Some(platform) = entry.sends {
                senders[platform] -= 1;
            }
        }
        if senders.contains(&0) {
            return None;
        }
        let best_first = self.fitting.iter().rev().map(|(_, _, rank)| rank.id.0);
        let best = best_first.filter(|id| !excluded.contains(id));
        let best: Vec<_> = best
            .take(MAX_SHOWN)
            .filter_map(|id| nodes.node(id))
            .collect();
        let unfit = self
            .unfit
            .iter()
            .filter(|((_, id), _)| !excluded.contains(id));
        let unfit = unfit.map(|((name, _), reason)| Incompatible {
            node: name.clone(),
            reason: reason.clone(),
        });
        Some(Decision {
            outcome: Ok(Chosen::of(best.first()?)),
            candidates,
            fit,
            best: best.iter().map(|node| shown(request, node)).collect(),
            unfit: unfit.collect(),
        })
    }
}
