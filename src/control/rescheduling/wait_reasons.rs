//! Says why containers of a lost node wait for it.
//!
//! **Invariant**: the answer follows the same rule by which containers move, on each manager.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_model::NodeId;
use flotilla_runtime::clock;
use flotilla_state::{MoveReason, why_not_twice};

use super::Rescheduler;

/// The time for which an answer is given again. Lists of containers are often read many times a second.
const VALID: Duration = Duration::from_secs(2);

/// The containers that wait for their nodes, by name, with the reasons.
pub type Waiting = Arc<BTreeMap<String, String>>;

/// The latest answers.
pub(crate) type Answers = parking_lot::Mutex<BTreeMap<NodeId, (Instant, Waiting)>>;

impl Rescheduler {
    /// The containers that wait for a node that is down.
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
            let why = why_not_twice("it", &view.node_name(node));
            let leaving = view.waiting_for_former_on(node);
            waiting.extend(leaving.map(|one| (one.name.clone(), why.clone())));
        });
        let waiting = Arc::new(waiting);
        let mut answers = self.wait_reasons.lock();
        answers.retain(|_, (until, _)| clock::instant() < *until);
        answers.insert(node, (clock::deadline(VALID), Arc::clone(&waiting)));
        waiting
    }
}
