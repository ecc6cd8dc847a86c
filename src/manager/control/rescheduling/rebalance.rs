//! Rebalances containers according to the placement strategy, on request or automatically.
//!
//! Each step starts a few moves in one commit, and only if none is in progress. As in a drain, the new container runs
//! before the old one stops. Each step is planned from scratch, possibly by another manager.
//!
//! **Invariant**: no state is kept between steps, so rebalancing stops when the requests stop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_model::RequestId;
use flotilla_model::admin_api::{self, GroupMove};
use flotilla_planner::scheduler::{
    self, NodeLossPlan, Rebalancing, at_most, first_moves, rebalance_report,
};
use flotilla_planner::view::View;
use flotilla_runtime::clock;
use flotilla_state::MoveReason;
use futures_util::future::BoxFuture;

use super::Rescheduler;
use crate::Error;
use crate::background::Periodic;
use crate::containers::create_spec::CreateSpec;
use crate::leader::term::Term;

/// How long every node must have been ready before a manual rebalance.
const QUIET_PERIOD: Duration = Duration::from_secs(60);
/// The same for automatic rebalancing, so that a flapping node receives no containers.
const AUTOMATIC_QUIET_PERIOD: Duration = Duration::from_secs(600);
/// The interval at which the balance of the nodes is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(180);
/// The pause while containers move.
const NEXT_STEP: Duration = Duration::from_secs(10);
/// How long a recommendation is cached.
const CACHE_TTL: Duration = Duration::from_secs(30);

/// The latest advice, and the time until which it is valid.
pub(crate) type Advice = parking_lot::Mutex<Option<(Instant, Option<String>)>>;

/// The stored create bodies of the nodes that containers should leave.
struct Candidates {
    plans: Vec<NodeLossPlan>,
    create_specs: BTreeMap<RequestId, CreateSpec>,
}

impl Rescheduler {
    /// Plans the moves that would bring the nodes closer to the goal. Moves nothing.
    pub async fn plan_rebalance(&self, limit: Option<u32>) -> admin_api::Rebalance {
        let known = self.load_candidates().await;
        self.core.schedule(|scheduler, view| {
            let planned = scheduler.rebalance(view, &known.plans, at_most(limit));
            rebalance_report(view, &planned, QUIET_PERIOD)
        })
    }

    /// Begins the first of these moves, unless some are in progress.
    pub fn rebalance(
        &self,
        limit: Option<u32>,
    ) -> BoxFuture<'_, Result<admin_api::Rebalance, Error>> {
        Box::pin(async move {
            self.begin_moves(&self.core.term(), limit, QUIET_PERIOD)
                .await
        })
    }

    async fn begin_moves(
        &self,
        term: &Term,
        limit: Option<u32>,
        quiet_period: Duration,
    ) -> Result<admin_api::Rebalance, Error> {
        let known = self.load_candidates().await;
        let mut response = None;
        let begun = term.log.decide(|cluster| {
            let (planned, departures) = self.core.schedule_on(term, cluster, |scheduler, view| {
                let mut planned = match view.rebalance_blocker(quiet_period).is_none()
                    && view.moving().is_empty()
                {
                    true => scheduler.rebalance(view, &known.plans, at_most(limit)),
                    false => Rebalancing::default(),
                };
                let is_outdated = |one| {
                    let placement = view.cluster.placement(one);
                    placement.is_some_and(|placement| placement.lacks_create_spec())
                };
                let is_busy =
                    |one: &RequestId| term.containers.busy.contains(one) || is_outdated(*one);
                let departures = first_moves(view, &mut planned, is_busy);
                (rebalance_report(view, &planned, quiet_period), departures)
            });
            let proposal = self.moves(
                cluster,
                MoveReason::Planned,
                &departures,
                &known.create_specs,
            );
            response = Some(planned);
            let nothing = || Error::Conflict("nothing moves".to_owned());
            Ok::<_, Error>((proposal.ok_or_else(nothing)?, ()))
        });
        let begun = begun.await;
        if let Some(response) = response.take_if(|response| response.moves.is_empty()) {
            return Ok(response);
        }
        begun?;
        let response = response.unwrap_or_default();
        *self.advice.lock() = None;
        for GroupMove {
            containers,
            from,
            to,
        } in &response.moves
        {
            let containers = containers.join(", ");
            tracing::info!(containers, from, to, "rebalancing containers");
        }
        Ok(response)
    }

    /// Loads the create specs of the containers on the most loaded nodes.
    fn load_candidates(&self) -> BoxFuture<'_, Candidates> {
        Box::pin(async move {
            let mut plans = Vec::new();
            let mut create_specs = BTreeMap::new();
            for node in self.core.view(scheduler::nodes_to_relieve) {
                let there = self.specs_on(node).await;
                let bodies = there.iter();
                let bodies = bodies.map(|(request, spec)| (*request, spec.body.clone()));
                plans.push(NodeLossPlan::new(node, MoveReason::Planned, bodies));
                create_specs.extend(there);
            }
            Candidates {
                plans,
                create_specs,
            }
        })
    }

    /// Returns the reason to rebalance, if there is one and automatic rebalancing is off.
    pub async fn rebalance_advice(&self) -> Option<String> {
        let known = self.advice.lock().clone();
        if let Some((until, advice)) = known
            && clock::instant() < until
        {
            return advice;
        }
        let is_applicable = |view: &View<'_>| {
            view.policy().rebalance == flotilla_model::Rebalance::Off
                && view.rebalance_blocker(QUIET_PERIOD).is_none()
                && view.moving().is_empty()
        };
        let advice = match self.core.view(is_applicable) {
            true => {
                let known = self.load_candidates().await;
                self.core
                    .schedule(|scheduler, view| scheduler.rebalance(view, &known.plans, 1).why)
            }
            false => None,
        };
        *self.advice.lock() = Some((clock::deadline(CACHE_TTL), advice.clone()));
        advice
    }
}

/// The background task that rebalances, if the settings enable that.
pub(crate) struct AutoRebalance<'a> {
    rescheduler: &'a Arc<Rescheduler>,
    term: &'a Arc<Term>,
    /// True if the last pass has found moves that are in progress or has begun some.
    is_moving: bool,
}

impl<'a> AutoRebalance<'a> {
    pub(crate) fn new(rescheduler: &'a Arc<Rescheduler>, term: &'a Arc<Term>) -> Self {
        Self {
            rescheduler,
            term,
            is_moving: false,
        }
    }
}

impl Periodic for AutoRebalance<'_> {
    const NAME: &'static str = "rebalancing";
    type Error = Error;

    fn pause(&self) -> Duration {
        if self.is_moving {
            NEXT_STEP
        } else {
            CHECK_INTERVAL
        }
    }

    async fn run(&mut self) -> Result<(), Error> {
        self.is_moving = false;
        if self.rescheduler.core.cluster().policy().rebalance == flotilla_model::Rebalance::Off {
            return Ok(());
        }
        let step = self
            .rescheduler
            .begin_moves(self.term, None, AUTOMATIC_QUIET_PERIOD)
            .await;
        let step =
            step.inspect_err(|error| tracing::warn!(%error, "automatic rebalancing failed"))?;
        self.is_moving = !step.moves.is_empty() || !step.moving.is_empty();
        Ok(())
    }
}
