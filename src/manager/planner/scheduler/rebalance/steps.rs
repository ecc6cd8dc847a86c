//! Selects the rebalancing moves to start now, and reports them to the operator.
//!
//! **Invariant**: a response lists only moves that start, or that would start on request.

use std::time::Duration;

use flotilla_model::RequestId;
use flotilla_model::admin_api::{self, Balance, GroupMove};

use crate::scheduler::{self, Departures, Rebalancing, Relocation, Usage, goal};
use crate::view::View;

/// Maximum number of moves started at once.
const MAX_CONCURRENT_MOVES: usize = 4;

/// Maximum number of moves in a plan.
const MAX_MOVES: usize = 200;

/// Returns the number of moves to plan, given the operator's limit.
pub fn at_most(limit: Option<u32>) -> usize {
    let limit = limit.and_then(|limit| usize::try_from(limit).ok());
    limit.map_or(MAX_MOVES, |limit| limit.min(MAX_MOVES))
}

/// Keeps the moves that can start now, and returns them as departures. Only one container per service moves at a time.
/// Containers that a client is modifying are skipped.
pub fn first_moves(
    view: &View<'_>,
    planned: &mut Rebalancing,
    is_busy: impl Fn(&RequestId) -> bool,
) -> Departures {
    let is_free = |one: &Relocation| !one.containers.iter().any(&is_busy);
    planned.moves.retain(is_free);
    planned.moves.truncate(MAX_CONCURRENT_MOVES);
    let Some(first) = planned.moves.first() else {
        return Departures::default();
    };
    let leaving = planned.moves.iter().map(Relocation::departures);
    let departures = Departures {
        leaving: leaving.collect(),
        ..Departures::default()
    };
    let departures = scheduler::next_to_leave(view, first.from, departures);
    let moves = std::mem::take(&mut planned.moves).into_iter();
    let leaves = |one: &Relocation| departures.leaving.contains(&one.departures());
    planned.moves = moves.filter(leaves).collect();
    departures
}

/// Converts a plan to its API form. Nothing moves until every node has been ready for `quiet_period`.
pub fn rebalance_report(
    view: &View<'_>,
    planned: &Rebalancing,
    quiet_period: Duration,
) -> admin_api::Rebalance {
    let name = |request: &RequestId| Some(view.cluster.placement(*request)?.name.clone());
    let moves = planned.moves.iter().map(|one| GroupMove {
        containers: one.containers.iter().filter_map(name).collect(),
        from: view.node_name(one.from),
        to: view.node_name(one.to),
    });
    let usage = |usage: &Usage| admin_api::Usage {
        reserved_per_mille: usage.reserved_per_mille(),
        running: usage.running,
    };
    let nodes = planned.before.iter().filter_map(|(id, before)| {
        let after = planned.after.get(id).filter(|after| *after != before)?;
        Some(Balance {
            node: view.node_name(*id),
            before: usage(before),
            after: usage(after),
        })
    });
    let mut nodes: Vec<_> = nodes.collect();
    nodes.sort_by(|one, other| one.node.cmp(&other.node));
    let not_now = view.rebalance_blocker(quiet_period);
    admin_api::Rebalance {
        goal: goal(view.policy().strategy).to_owned(),
        wait_seconds: not_now.as_ref().and_then(|why| Some(why.wait?.as_secs())),
        not_now: not_now.map(|not_now| not_now.why),
        why: planned.why.clone(),
        moves: moves.collect(),
        moving: view.moving(),
        left: planned.left.clone(),
        stay: planned.stay.clone(),
        nodes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::testing::{World, node};

    #[test]
    fn moves_are_limited_and_skip_busy_containers() {
        let mut world = World::new(2);
        let requests: Vec<_> = (1..=6)
            .map(|number| {
                let name = format!("web{number}");
                world.reserves(number, &name, &[], &[]).request
            })
            .collect();
        let check = |busy: &[usize], expected: &str| {
            let moves = requests.iter().map(|request| Relocation {
                from: node(1),
                to: node(2),
                containers: vec![*request],
            });
            let mut planned = Rebalancing {
                moves: moves.collect(),
                ..Rebalancing::default()
            };
            let response = world.view(|view| {
                let is_busy = |one: &RequestId| busy.iter().any(|at| requests[*at] == *one);
                let departures = first_moves(view, &mut planned, is_busy);
                assert_eq!(departures.leaving.len(), planned.moves.len());
                rebalance_report(view, &planned, Duration::ZERO)
            });
            let names = response.moves.iter().flat_map(|one| one.containers.clone());
            assert_eq!(names.collect::<Vec<_>>().join(" "), expected);
        };
        check(&[], "web1 web2 web3 web4");
        check(&[0, 2], "web2 web4 web5 web6");
        check(&[0, 1, 2, 3, 4, 5], "");
    }

    #[test]
    fn operator_can_only_lower_the_limit() {
        let check = |limit, expected| assert_eq!(at_most(limit), expected);
        check(None, MAX_MOVES);
        check(Some(3), 3);
        check(Some(1_000_000), MAX_MOVES);
    }
}
