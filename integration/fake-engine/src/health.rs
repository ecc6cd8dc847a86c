//! Health checks of simulated containers. Nothing runs in those, so a check is a word: `true` passes, anything else fails.
//!
//! **Invariant**: a container has one health from its first check until it ends.

use std::time::Duration;

use serde_json::Value;

use crate::Engine;

/// What a container's health check says, and when it says it first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Check {
    passes: bool,
    after: Duration,
    is_done: bool,
}

impl Check {
    /// The check that a create asks for.
    pub(super) fn read(body: &Value) -> Option<Self> {
        let check = &body["Healthcheck"];
        let test = check["Test"].as_array()?.last()?;
        Some(Self {
            passes: test == "true",
            after: Duration::from_nanos(check["Interval"].as_u64()?),
            is_done: false,
        })
    }

    /// The check of a container that has just started.
    pub(super) const fn again(self) -> Self {
        Self {
            is_done: false,
            ..self
        }
    }

    /// What the engine calls it.
    pub(super) const fn health(self) -> &'static str {
        match (self.is_done, self.passes) {
            (false, _) => "starting",
            (true, true) => "healthy",
            (true, false) => "unhealthy",
        }
    }
}

impl Engine {
    /// The container with a health check, since when it runs, and after how long it is checked first.
    pub fn checked_after(&self, reference: &str) -> Option<(String, i64, Duration)> {
        let state = self.lock();
        let made = state.find(reference)?;
        Some((made.id.clone(), made.started?, made.check?.after))
    }

    /// Checks the container that was started then, if it runs still.
    pub fn check_health(&self, id: &str, started: i64) {
        let mut state = self.lock();
        let made = state.containers.get_mut(id);
        let made = made.filter(|made| made.phase.is_up() && made.started == Some(started));
        let Some(check) = made.and_then(|made| made.check.as_mut()) else {
            return;
        };
        check.is_done = true;
        let action = format!("health_status: {}", check.health());
        state.container_event(id, &action, &[]);
    }
}
