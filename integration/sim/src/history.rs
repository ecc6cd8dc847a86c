//! Records client operations and their outcomes in logical time.

use std::sync::{Mutex, MutexGuard, PoisonError};

use fake_engine::checker::{Action, Operation, Outcome};

/// The operations of all clients.
#[derive(Debug, Default)]
pub(super) struct History(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    next: u64,
    operations: Vec<Operation>,
}

impl History {
    /// Records the start of an operation and returns its index. The outcome is unknown until [`Self::end`].
    pub(super) fn begin(&self, action: Action) -> usize {
        let mut state = self.lock();
        let begun = state.tick();
        state.operations.push(Operation {
            begun,
            ended: u64::MAX,
            action,
            outcome: Outcome::Unknown,
        });
        state.operations.len() - 1
    }

    /// Records the outcome of an operation.
    pub(super) fn end(&self, index: usize, outcome: Outcome) {
        let mut state = self.lock();
        let ended = state.tick();
        if let Some(operation) = state.operations.get_mut(index) {
            operation.ended = ended;
            operation.outcome = outcome;
        }
    }

    /// Returns the current logical time.
    pub(super) fn position(&self) -> u64 {
        self.lock().next
    }

    /// Returns all operations.
    pub(super) fn all(&self) -> Vec<Operation> {
        self.lock().operations.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn tick(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}
