//! Moves containers so that nodes are as full as the strategy wants them: when an operator asks, or by itself.
//!
//! Each step begins a few moves in one commit, and only if none is under way. What follows is the same as when a node is
//! drained: the new container runs before the old one stops. The next step plans anew, here or on another manager.
//!
//! **Invariant**: nothing is remembered between two steps. Who stops asking stops what has not begun.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_model::RequestId;
use flotilla_model::admin_api::{self, GroupMove};
use flotilla_planner::scheduler::{
    NodeLossPlan, Rebalancing, at_most, first_moves, shown_rebalance,
};
use flotilla_planner::view::View;
use flotilla_runtime::clock;
use flotilla_state::MoveReason;

use super::Rescheduler;
use crate::Error;
use crate::containers::create_spec::Recipe;
use crate::leader::term::Term;

/// The time for which each node must have been ready when an operator asks.
const CALM: Duration = Duration::from_secs(60);
/// The same when containers move by themselves. A host that comes and goes gets none.
const CALM_FOR_LONG: Duration = Duration::from_secs(600);
/// The pause between two looks at the nodes.
const LOOK_AGAIN: Duration = Duration::from_secs(180);
/// The pause while containers move.
const NEXT_STEP: Duration = Duration::from_secs(10);
/// The time for which the same advice is given again.
const VALID: Duration = Duration::from_secs(30);

/// The latest advice, and the time until which it is valid.
pub(crate) type Advice = parking_lot::Mutex<Option<(Instant, Option<String>)>>;

/// The stored create bodies of the nodes that containers should leave.
struct Known {
    plans: Vec<NodeLossPlan>,
    recipes: BTreeMap<RequestId, Recipe>,
}

impl Rescheduler {
    /// Plans the moves that would bring the nodes closer to the goal. Moves nothing.
    pub async fn plan_rebalance(&self, limit: Option<u32>) -> admin_api::Rebalance {
        let known = self.read_crowded().await;
        self.core.schedule(|scheduler, view| {
            let planned = scheduler.rebalance(view, &known.plans, at_most(limit));
            shown_rebalance(view, &planned, CALM)
        })
    }

    /// Begins the first of these moves, unless some are under way.
    pub async fn rebalance(&self, limit: Option<u32>) -> Result<admin_api::Rebalance, Error> {
        self.begin_moves(&self.core.term(), limit, CALM).await
    }

    async fn begin_moves(
        &self,
        term: &Term,
        limit: Option<u32>,
        calm: Duration,
    ) -> Result<admin_api::Rebalance, Error> {
        let known = self.read_crowded().await;
        let mut answer = None;
        let begun = term.log.decide(|cluster| {
            let (planned, departures) = self.core.schedule_on(term, cluster, |scheduler, view| {
                let mut planned = match view.why_not_now(calm).is_none() && view.moving().is_empty()
                {
                    true => scheduler.rebalance(view, &known.plans, at_most(limit)),
                    false => Rebalancing::default(),
                };
                let is_outdated = |one| {
                    let placement = view.cluster.placement(one);
                    placement.is_some_and(|placement| placement.lacks_recipe())
                };
                let is_busy = |one: &RequestId| term.busy.contains(one) || is_outdated(*one);
                let departures = first_moves(view, &mut planned, is_busy);
                (shown_rebalance(view, &planned, calm), departures)
            });
            let proposal = self.moves(
                cluster,
                MoveReason::Planned,
                &departures,
                &known.recipes,
                None,
            );
            answer = Some(planned);
            let nothing = || Error::Conflict("nothing moves".to_owned());
            Ok::<_, Error>((proposal.ok_or_else(nothing)?, ()))
        });
        let begun = begun.await;
        if let Some(answer) = answer.take_if(|answer| answer.moves.is_empty()) {
            return Ok(answer);
        }
        begun?;
        let answer = answer.unwrap_or_default();
        *self.advice.lock() = None;
        for GroupMove {
            containers,
            from,
            to,
        } in &answer.moves
        {
            let containers = containers.join(", ");
            tracing::info!(containers, from, to, "containers move for a better balance");
        }
        Ok(answer)
    }

    /// Reads how the containers were made that run on the fullest nodes.
    async fn read_crowded(&self) -> Known {
        let (mut plans, mut recipes) = (Vec::new(), BTreeMap::new());
        for node in self.core.view(|view| view.nodes_to_relieve()) {
            let there = self.recipes_on(node).await;
            let bodies = there.iter();
            let bodies = bodies.map(|(request, recipe)| (*request, recipe.body.clone()));
            plans.push(NodeLossPlan::new(node, MoveReason::Planned, bodies));
            recipes.extend(there);
        }
        Known { plans, recipes }
    }

    /// Moves containers by itself, if the settings say so, until the term ends.
    pub(crate) async fn keep_balance(self: Arc<Self>, term: Arc<Term>) {
        let mut pause = LOOK_AGAIN;
        loop {
            tokio::time::sleep(pause).await;
            pause = LOOK_AGAIN;
            if self.core.cluster().policy().rebalance == flotilla_model::Rebalance::Off {
                continue;
            }
            match self.begin_moves(&term, None, CALM_FOR_LONG).await {
                Ok(step) if step.moves.is_empty() && step.moving.is_empty() => {}
                Ok(_) => pause = NEXT_STEP,
                Err(error) => tracing::warn!(%error, "containers do not move yet"),
            }
        }
    }

    /// A sentence that says why it would pay to move containers, if it would and they do not move by themselves.
    pub async fn rebalance_advice(&self) -> Option<String> {
        let known = self.advice.lock().clone();
        if let Some((until, advice)) = known
            && clock::instant() < until
        {
            return advice;
        }
        let is_asked = |view: &View<'_>| {
            view.policy().rebalance == flotilla_model::Rebalance::Off
                && view.why_not_now(CALM).is_none()
                && view.moving().is_empty()
        };
        let advice = match self.core.view(is_asked) {
            true => {
                let known = self.read_crowded().await;
                self.core
                    .schedule(|scheduler, view| scheduler.rebalance(view, &known.plans, 1).why)
            }
            false => None,
        };
        *self.advice.lock() = Some((clock::deadline(VALID), advice.clone()));
        advice
    }
}
