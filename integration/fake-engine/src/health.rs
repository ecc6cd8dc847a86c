//! Container health checks. Nothing is executed: the command `true` passes, and any other fails.
//!
//! **Invariant**: a container's health is constant from its first check until it exits.

use std::time::Duration;

use serde_json::Value;

use crate::Engine;

/// The result of a health check and the delay before it first runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HealthCheck {
    passes: bool,
    after: Duration,
    is_done: bool,
}

impl HealthCheck {
    /// Parses the health check of a create request.
    pub(super) fn read(body: &Value) -> Option<Self> {
        let check = &body["Healthcheck"];
        let test = check["Test"].as_array()?.last()?;
        Some(Self {
            passes: test == "true",
            after: Duration::from_nanos(check["Interval"].as_u64()?),
            is_done: false,
        })
    }

    /// Resets the check for a new run.
    pub(super) const fn reset(self) -> Self {
        Self {
            is_done: false,
            ..self
        }
    }

    /// Returns Docker's name for the health status.
    pub(super) const fn health(self) -> &'static str {
        match (self.is_done, self.passes) {
            (false, _) => "starting",
            (true, true) => "healthy",
            (true, false) => "unhealthy",
        }
    }
}

impl Engine {
    /// Returns the ID, start time and first check delay of a container with a health check.
    pub fn scheduled_health_check(&self, reference: &str) -> Option<(String, i64, Duration)> {
        let state = self.lock();
        let container = state.find(reference)?;
        Some((
            container.id.clone(),
            container.started?,
            container.check?.after,
        ))
    }

    /// Runs the health check, unless the run that began at `started` is over.
    pub fn check_health(&self, id: &str, started: i64) {
        let mut state = self.lock();
        let container = state.containers.get_mut(id);
        let container = container
            .filter(|container| container.phase.is_up() && container.started == Some(started));
        let Some(check) = container.and_then(|container| container.check.as_mut()) else {
            return;
        };
        check.is_done = true;
        let action = format!("health_status: {}", check.health());
        state.container_event(id, &action, &[]);
    }
}
