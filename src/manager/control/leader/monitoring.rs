//! Commits what the monitoring tasks find.

use std::sync::atomic::Ordering;

use flotilla_state::Command;
use flotilla_state::monitoring::MonitoringStep;
use futures_util::future::BoxFuture;

use super::Core;
use super::leadership::Leadership;
use crate::{Error, Leader};

impl Core {
    /// Returns the current term if this manager leads, and has started monitoring.
    pub fn monitoring_term(&self) -> Option<Leadership> {
        let term = self.term();
        let may_commit = self.is_monitoring.load(Ordering::Relaxed)
            && self.leader() == Leader::Me
            && !term.log.is_over();
        may_commit.then_some(Leadership(term))
    }

    /// Commits a step that was decided in this term.
    pub fn step_monitoring<'a>(
        &'a self,
        term: &'a Leadership,
        step: MonitoringStep,
    ) -> BoxFuture<'a, Result<(), Error>> {
        let command = Command::StepMonitoring { step };
        Box::pin(async move { self.commit_in(&term.0, command).await.map(drop) })
    }
}
