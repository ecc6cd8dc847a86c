//! A manually driven store. It runs the same loop as the thread of [`Store::open`](crate::Store::open), one iteration
//! at a time, so that a simulation can inspect or drop the store between steps.
//!
//! **Invariant**: a stepper does nothing that the thread would not do.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use crate::disk::Disk;
use crate::driver::{Driver, Published, Work};
use crate::machine::Machine;
use crate::store::Ended;

/// Drives one store. Dropping it simulates a crash: unwritten data is lost, and callers receive no reason.
#[derive(derive_more::Debug)]
#[debug("Stepper {{ .. }}")]
pub struct Stepper<M: Machine, D> {
    driver: Driver<M, D>,
    queue: Receiver<Work>,
    published: Arc<Published<M::View>>,
}

impl<M: Machine, D: Disk> Stepper<M, D> {
    pub(crate) fn new(
        driver: Driver<M, D>,
        queue: Receiver<Work>,
        published: Arc<Published<M::View>>,
    ) -> Self {
        Self {
            driver,
            queue,
            published,
        }
    }

    /// Waits for a request, or until the next tick is due.
    pub async fn until_due(&mut self) {
        let timeout = self.driver.until_next_tick();
        // Waking early or late is harmless: a step only does the work that is due.
        let _ = tokio::time::timeout(timeout, self.published.enqueued.notified()).await;
    }

    /// Sets the tick interval, so that a simulation can pass idle time in few steps. All members should use the same
    /// one.
    pub fn set_tick(&mut self, tick: Duration) {
        self.driver.set_tick(tick);
    }

    /// Handles queued requests, and the tick if it is due. Returns the stepper, or an error once the store has stopped
    /// and notified all waiting callers.
    pub fn turn(mut self) -> Result<Self, Ended> {
        let ended = match self.driver.run_once_guarded(&self.queue) {
            Ok(ControlFlow::Continue(())) => return Ok(self),
            Ok(ControlFlow::Break(())) => Ended::Shutdown,
            Err(ended) => ended,
        };
        self.driver.end(ended.clone());
        Err(ended)
    }
}
