//! Plans a small number of moves that bring node utilisation in line with the strategy.
//!
//! | strategy | goal | moves |
//! | --- | --- | --- |
//! | `spread`, `random` | no node is far above the average | the most effective container of the fullest node |
//! | `binpack` | no node's containers all fit on other nodes in use | all containers of such a node, or none |
//!
//! **Invariant**: every move makes progress. Once the goal is reached or no move helps, replanning yields no moves.

pub(crate) mod eligibility;
pub(crate) mod steps;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::admin_api::{Moved, Stranded};
use flotilla_model::{NodeId, RequestId, Strategy};

use super::explain::dry_run::{Added, AddedByNode};
use super::filters::image::Sources;
use super::headroom::HeadroomDryRun;
use super::nodes::usage::{Gauge, Usage};
use super::rescheduling::{Departure, NodeLossPlan, leaving};
use super::strategies::FULL_SHARE;
use super::{Scheduler, broken, passes};
use crate::scheduler::nodes::usage;
use crate::view::View;
use eligibility::Movable;

/// Maximum number of source nodes per plan. The others wait for the next plan.
const MAX_SOURCE_NODES: usize = 16;
/// The utilisation limit for `binpack`, which leaves capacity for containers that restart.
const BINPACK_LIMIT: u64 = FULL_SHARE * 90 / 100;

/// Containers that move together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relocation {
    /// Their node.
    pub from: NodeId,
    /// Their new node.
    pub to: NodeId,
    /// Their placements.
    pub containers: Vec<RequestId>,
}

/// The moves that bring the nodes closer to the goal, and the usage of each node before and after.
#[derive(Debug, Clone, Default)]
pub struct Rebalancing {
    /// The moves, in order.
    pub moves: Vec<Relocation>,
    /// The reason for the first move, as a message.
    pub why: Option<String>,
    /// The reason why the goal is not reached after the moves, as a message.
    pub left: Option<String>,
    /// Containers that stay on the fullest nodes, with the reasons.
    pub stay: Vec<Stranded>,
    /// The usage of the nodes before the moves.
    pub before: BTreeMap<NodeId, Usage>,
    /// The usage of the nodes after the moves.
    pub after: BTreeMap<NodeId, Usage>,
}

/// Returns the goal of a strategy, as a sentence.
pub fn goal(strategy: Strategy) -> &'static str {
    match strategy {
        Strategy::Spread | Strategy::Random => {
            "no node is reserved or used 15 points more or less than the average, or runs a quarter more or less of the containers \
             without CPU or memory requests"
        }
        Strategy::Binpack => "no node's containers all fit on other nodes in use",
    }
}

impl Relocation {
    /// Converts the relocation to departures.
    pub fn departures(&self) -> Vec<Departure> {
        let containers = self.containers.iter();
        let departures = containers.map(|request| Departure {
            request: *request,
            to: Some(self.to),
            is_needed: false,
        });
        departures.collect()
    }
}

impl View<'_> {
    /// Returns the containers that are moving off ready nodes, with their destinations.
    pub fn moving(&self) -> Vec<Moved> {
        let nodes = self.cluster.nodes().filter(|node| node.is_ready());
        nodes.flat_map(|node| leaving(self, node.id)).collect()
    }
}

/// Returns the nodes that should shed containers, most beneficial first. Makes one cheap pass over all containers.
pub fn nodes_to_relieve(view: &View<'_>) -> Vec<NodeId> {
    let usage = usage::usage(view);
    let all = sum(&usage);
    let mut nodes: Vec<_> = usage.iter().collect();
    match view.policy().strategy {
        Strategy::Spread | Strategy::Random => {
            let gauges = [Gauge::Reserved, Gauge::WithoutRequests];
            let is_lacking = |gauge: &Gauge| {
                let mut nodes = usage.values();
                nodes.any(|node| gauge.is_underloaded(node, &all))
            };
            let lacking = gauges.map(|gauge| (gauge, is_lacking(&gauge)));
            nodes.retain(|(_, node)| {
                lacking.iter().any(|(gauge, is_lacking)| {
                    let is_above = gauge.of(node) > gauge.of(&all);
                    gauge.is_overloaded(node, &all) || (*is_lacking && is_above)
                })
            });
            nodes.sort_by_key(|(id, node)| {
                (
                    node.movable == 0,
                    Reverse(gauges.map(|one| one.of(node))),
                    **id,
                )
            });
        }
        Strategy::Binpack => {
            nodes.retain(|(id, node)| {
                node.running > 0 && node.movable == node.running && !has_unmanaged(view, **id)
            });
            nodes.sort_by_key(|(id, node)| (Gauge::Reserved.of(node), node.running, **id));
        }
    }
    let nodes = nodes.into_iter().map(|(id, _)| *id);
    nodes.take(MAX_SOURCE_NODES).collect()
}

/// Returns true if containers run on the node that were not created through the cluster.
fn has_unmanaged(view: &View<'_>, node: NodeId) -> bool {
    let mut there = view.inventory.on_node(&node);
    there.any(|one| one.request.is_none() && one.state.is_up())
}

fn sum(usage: &BTreeMap<NodeId, Usage>) -> Usage {
    let nodes = usage.values();
    nodes.fold(Usage::default(), |sum, node| sum.with(node))
}

/// The state of the cluster after some moves.
#[derive(Clone)]
struct Balance<'a> {
    view: &'a View<'a>,
    /// The N+1 check, if it is enabled.
    headroom: Option<HeadroomDryRun<'a>>,
    usage: BTreeMap<NodeId, Usage>,
    added: AddedByNode,
    /// The containers that may still move, by node.
    movable: BTreeMap<NodeId, Vec<Movable>>,
    moves: Vec<Relocation>,
}

impl Scheduler {
    /// Plans up to `limit` moves. `plans` have the stored create bodies of the nodes that containers should leave.
    pub fn rebalance(
        &mut self,
        view: &View<'_>,
        plans: &[NodeLossPlan],
        limit: usize,
    ) -> Rebalancing {
        let before = usage::usage(view);
        let mut balance = Balance {
            view,
            headroom: self.headroom_dry_run(view),
            usage: before.clone(),
            added: AddedByNode::new(),
            movable: BTreeMap::new(),
            moves: Vec::new(),
        };
        let mut stay = Vec::new();
        for plan in plans.iter().filter(|plan| before.contains_key(&plan.node)) {
            let (movable, others) = self.movable(view, plan);
            balance.movable.insert(plan.node, movable);
            stay.extend(others);
        }
        let strategy = view.policy().strategy;
        match strategy {
            Strategy::Spread | Strategy::Random => {
                for gauge in [Gauge::Reserved, Gauge::WithoutRequests] {
                    self.even_out(&mut balance, gauge, limit);
                }
            }
            Strategy::Binpack => self.empty_nodes(&mut balance, limit),
        }
        let first = balance.moves.first().map(|first| [first.from, first.to]);
        Rebalancing {
            why: first.and_then(|first| why(view, strategy, &before, &first)),
            left: match strategy {
                Strategy::Spread | Strategy::Random => {
                    let nodes: Vec<_> = before.keys().copied().collect();
                    why(view, strategy, &balance.usage, &nodes)
                }
                Strategy::Binpack => None,
            },
            stay,
            moves: balance.moves,
            before,
            after: balance.usage,
        }
    }

    /// Moves containers off overloaded nodes, fullest first, until they are within tolerance. Then fills underloaded
    /// nodes from the fullest ones.
    fn even_out(&mut self, balance: &mut Balance<'_>, gauge: Gauge, limit: usize) {
        let all = sum(&balance.usage);
        let mut relieved = BTreeSet::new();
        let mut stuck = BTreeSet::new();
        let mut filled = BTreeSet::new();
        let mut spent = BTreeSet::new();
        while balance.moves.len() < limit {
            let nodes = balance.usage.iter();
            let too_full = nodes.filter(|(_, node)| gauge.is_overloaded(node, &all));
            relieved.extend(too_full.map(|(id, _)| *id));
            let left = relieved.difference(&stuck);
            let left = left.filter(|id| !gauge.is_relieved(&balance.usage[*id], &all));
            let fullest = left.max_by_key(|id| (gauge.of(&balance.usage[*id]), Reverse(**id)));
            if let Some(fullest) = fullest.copied() {
                if !self.move_one(balance, gauge, fullest, None) {
                    stuck.insert(fullest);
                }
                continue;
            }
            let nodes = balance.usage.iter();
            let too_empty = nodes.filter(|(_, node)| gauge.is_underloaded(node, &all));
            filled.extend(too_empty.map(|(id, _)| *id));
            filled.retain(|id| !gauge.is_filled(&balance.usage[id], &all));
            let sources = balance.movable.keys().filter(|id| !spent.contains(*id));
            let fullest = sources.max_by_key(|id| (gauge.of(&balance.usage[*id]), Reverse(**id)));
            let Some(fullest) = fullest.copied().filter(|_| !filled.is_empty()) else {
                return;
            };
            if !self.move_one(balance, gauge, fullest, Some(&filled)) {
                spent.insert(fullest);
            }
        }
    }

    /// Moves the group that reduces the imbalance most, if any. `only` restricts the destinations.
    fn move_one(
        &mut self,
        balance: &mut Balance<'_>,
        gauge: Gauge,
        from: NodeId,
        only: Option<&BTreeSet<NodeId>>,
    ) -> bool {
        let node = balance.usage[&from];
        let may_take = |id: &NodeId| *id != from && only.is_none_or(|only| only.contains(id));
        let others = balance.usage.iter().filter(|(id, _)| may_take(id));
        let mut others: Vec<_> = others.map(|(id, usage)| (*id, *usage)).collect();
        others.sort_by_key(|(id, usage)| (gauge.of(usage), usage.running, *id));
        let Some((_, emptiest)) = others.first().copied() else {
            return false;
        };
        while let Some(next) = balance.take_best(gauge, from, &emptiest) {
            let helps = |to: &Usage| gain(gauge, &node, to, &next.usage).is_some();
            let to = self.destination(balance, &next, &others, helps);
            if to.is_some_and(|to| balance.apply_move(&next, from, to)) {
                return true;
            }
        }
        false
    }

    /// Empties the nodes whose containers all fit on other nodes in use.
    fn empty_nodes(&mut self, balance: &mut Balance<'_>, limit: usize) {
        let mut nodes: Vec<_> = balance.movable.keys().copied().collect();
        nodes.sort_by_key(|id| {
            let usage = &balance.usage[id];
            (Gauge::Reserved.of(usage), usage.running, *id)
        });
        for node in nodes {
            let mut movable = balance.movable.remove(&node).unwrap_or_default();
            // The largest is taken first, from the end.
            movable.reverse();
            let leaving = movable.iter().map(|one| one.usage.running).sum::<u32>();
            let fits = balance.moves.len() + movable.len() <= limit;
            if !fits || leaving == 0 || leaving != balance.usage[&node].running {
                continue;
            }
            let mut emptied = balance.clone();
            emptied.movable.insert(node, movable);
            if self.empty(&mut emptied, node) {
                *balance = emptied;
            }
        }
    }

    /// Moves all containers of a node. Returns false if one finds no capacity.
    fn empty(&mut self, balance: &mut Balance<'_>, from: NodeId) -> bool {
        while let Some(next) = balance.movable.get_mut(&from).and_then(Vec::pop) {
            let others = balance.usage.iter();
            let in_use = others.filter(|(id, usage)| **id != from && usage.running > 0);
            let mut in_use: Vec<_> = in_use.map(|(id, usage)| (*id, *usage)).collect();
            let fullness = |usage: &Usage| (Gauge::Reserved.of(usage), usage.running);
            in_use.sort_by_key(|(id, usage)| (Reverse(fullness(usage)), *id));
            let has_capacity =
                |to: &Usage| Gauge::Reserved.of(&to.with(&next.usage)) <= BINPACK_LIMIT;
            let to = self.destination(balance, &next, &in_use, has_capacity);
            if !to.is_some_and(|to| balance.apply_move(&next, from, to)) {
                return false;
            }
        }
        true
    }

    /// Returns the first of `nodes` that fits the group and satisfies `accepted`. It must also meet all preferences, or
    /// the move would make things worse.
    fn destination(
        &mut self,
        balance: &Balance<'_>,
        movable: &Movable,
        nodes: &[(NodeId, Usage)],
        accepted: impl Fn(&Usage) -> bool,
    ) -> Option<NodeId> {
        let mut request = movable.group.request.clone();
        request.ports.extend(&movable.group.hints);
        let ledger = self.nodes.for_request(balance.view, &request, None, None);
        let sources = Sources::new(ledger.nodes());
        let fits = |id: &NodeId| {
            let known = ledger.node(*id);
            let known = known.filter(|node| {
                !node.suspect && node.full_disk.is_none() && request.claim.fits_in(node.free())
            });
            known.is_some_and(|node| {
                let mut node = node.clone();
                // Some other node has the image.
                node.has_image = true;
                if let Some(added) = balance.added.get(id) {
                    added.apply(&mut node);
                }
                passes(&request, &node, &sources) && broken(&request, &node) == 0
            })
        };
        let mut nodes = nodes.iter();
        let chosen = nodes.find(|(id, usage)| accepted(usage) && fits(id));
        chosen.map(|(id, _)| *id)
    }
}

impl Balance<'_> {
    /// Removes and returns the group whose move to the emptiest node reduces the imbalance most.
    fn take_best(&mut self, gauge: Gauge, from: NodeId, emptiest: &Usage) -> Option<Movable> {
        let node = self.usage[&from];
        let movable = self.movable.get_mut(&from)?;
        let gain = |one: &Movable| gain(gauge, &node, emptiest, &one.usage);
        let all = movable.iter().enumerate();
        let helpful = all.filter(|(_, one)| one.gauge() == gauge && gain(one).is_some());
        let best = helpful.max_by_key(|(_, one)| (gain(one), Reverse(one.name())));
        let best = best.map(|(at, _)| at)?;
        Some(movable.remove(best))
    }

    /// Records a move. Returns false if it fails the N+1 check.
    fn apply_move(&mut self, movable: &Movable, from: NodeId, to: NodeId) -> bool {
        let members = movable.group.members.iter();
        let requests: Vec<_> = members.filter_map(|one| one.placement).collect();
        if let Some(headroom) = &mut self.headroom {
            let placements = requests.iter();
            let placements = placements.filter_map(|one| self.view.cluster.placement(*one));
            let placements: Vec<_> = placements.cloned().collect();
            if !headroom.survives_move(from, to, &placements) {
                return false;
            }
        }
        let left = self.usage[&from].without(&movable.usage);
        let reached = self.usage[&to].with(&movable.usage);
        self.usage.extend([(from, left), (to, reached)]);
        let mut once = Added::one(&movable.group.request, movable.name());
        once.containers = movable.usage.running;
        self.added.entry(to).or_default().add(once);
        for other in self.movable.values_mut().flatten() {
            other.group.record_arrival(&movable.group.members, to);
        }
        self.moves.push(Relocation {
            from,
            to,
            containers: requests,
        });
        true
    }
}

/// Returns how much a move reduces the imbalance between two nodes, or `None` if it does not.
fn gain(gauge: Gauge, from: &Usage, to: &Usage, moved: &Usage) -> Option<u128> {
    let left = from.without(moved);
    let reached = to.with(moved);
    // `spread` would bring the next such container back otherwise.
    if gauge == Gauge::WithoutRequests && reached.spread_utilisation() > from.spread_utilisation() {
        return None;
    }
    let square = |usage: &Usage| u128::from(gauge.of(usage)).pow(2);
    let before = square(from) + square(to);
    let after = square(&left) + square(&reached);
    before.checked_sub(after).filter(|gain| *gain > 0)
}

/// Returns why containers should move, from the one of these nodes that is farthest from the average.
fn why(
    view: &View<'_>,
    strategy: Strategy,
    usage: &BTreeMap<NodeId, Usage>,
    nodes: &[NodeId],
) -> Option<String> {
    if strategy == Strategy::Binpack {
        let name = view.node_name(*nodes.first()?);
        return Some(format!(
            "the containers on node {name} fit on other nodes in use"
        ));
    }
    let all = sum(usage);
    [Gauge::Reserved, Gauge::WithoutRequests]
        .into_iter()
        .find_map(|gauge| {
            let is_far = |node| gauge.is_overloaded(node, &all) || gauge.is_underloaded(node, &all);
            let far = nodes.iter().filter(|id| is_far(&usage[*id]));
            let distance = |id: &NodeId| gauge.of(&usage[id]).abs_diff(gauge.of(&all));
            let farthest = far.max_by_key(|id| (distance(id), Reverse(**id)))?;
            let name = view.node_name(*farthest);
            Some(gauge.describe(&name, &usage[farthest], &all))
        })
}
