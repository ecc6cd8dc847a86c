//! Explains why containers of a lost node are not rescheduled.
//!
//! **Invariant**: every manager derives the reasons from the rule that rescheduling uses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_model::NodeId;
use flotilla_planner::view::moves;
use flotilla_runtime::clock;
use flotilla_state::{MoveReason, exclusive_conflict_message};

use super::Rescheduler;

/// How long the reasons are cached. Containers are often listed many times a second.
const CACHE_TTL: Duration = Duration::from_secs(2);

/// The containers that wait for their nodes, by name, with the reasons.
pub type Waiting = Arc<BTreeMap<String, String>>;

/// The cached reasons for each node, with their expiry times.
pub(crate) type Cache = parking_lot::Mutex<BTreeMap<NodeId, (Instant, Waiting)>>;

impl Rescheduler {
    /// Returns the containers that wait for these nodes. After a large outage, only the first nodes are explained.
    pub async fn waiting_for_all(
        &self,
        down: impl Iterator<Item = NodeId>,
    ) -> BTreeMap<NodeId, Waiting> {
        let mut waiting = BTreeMap::new();
        for node in self.core.view(|view| view.nodes_to_explain(down)) {
            waiting.insert(node, self.waiting_for(node).await);
        }
        waiting
    }

    /// Returns the containers that wait for a node that is down.
    pub async fn waiting_for(&self, node: NodeId) -> Waiting {
        let known = self.wait_reasons.lock().get(&node).cloned();
        if let Some((until, waiting)) = known
            && clock::instant() < until
        {
            return waiting;
        }
        let plan = self.node_loss_plan(node, MoveReason::Lost).await;
        let departures = self
            .core
            .schedule(|scheduler, view| scheduler.departures(view, &plan));
        let held = departures.map(|departures| departures.held);
        let held = held.unwrap_or_default().into_iter();
        let mut waiting: BTreeMap<_, _> = held.map(|one| (one.container, one.why)).collect();
        self.core.view(|view| {
            let why = exclusive_conflict_message("it", &view.node_name(node));
            let leaving = moves::waiting_for_former_on(view, node);
            waiting.extend(leaving.map(|one| (one.name.clone(), why.clone())));
        });
        let waiting = Arc::new(waiting);
        let mut cache = self.wait_reasons.lock();
        cache.retain(|_, (until, _)| clock::instant() < *until);
        cache.insert(node, (clock::deadline(CACHE_TTL), Arc::clone(&waiting)));
        waiting
    }
}
