//! Starts the tasks that record what happens, and commits what they find.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flotilla_model::NodeId;
use flotilla_runtime::clock;
use flotilla_runtime::wait::either;
use flotilla_state::Command;
use flotilla_state::monitoring::MonitoringStep;
use futures_util::future::BoxFuture;
use tracing::info_span;

use super::Core;
use super::failed_tasks::FailedTaskLogs;
use super::history::HistoryBatches;
use super::leadership::Leadership;
use crate::{Error, Leader, Manager};

/// How long after a node has become ready a create waits for its first disk check. On a busy host that imports an
/// image and runs a container for several seconds, and a container that is created before has no log limit for good.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(15);

impl Manager {
    /// Starts the tasks that store the history and check disks.
    pub fn start_monitoring(&self) {
        let core = || Arc::clone(&self.core);
        let tasks = &self.core.tasks;
        self.core.is_monitoring.store(true, Ordering::Relaxed);
        tasks.spawn_until_stopped(info_span!("history"), core().derive_history());
        let core = core();
        tasks.spawn_until_stopped(info_span!("history"), async move {
            let history = core.background.repeat(HistoryBatches(&core));
            either(history, core.background.repeat(FailedTaskLogs::new(&core))).await;
        });
        tasks.spawn_until_stopped(info_span!("disks"), Arc::clone(&self.disks).maintain());
    }
}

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

    /// Waits for the first check of a node that has just joined, which shows whether its containers need a log limit.
    pub(crate) async fn until_log_options_known(&self, node: NodeId) {
        let cluster = self.cluster();
        let settings = &cluster.policy().monitoring;
        let is_awaited = settings
            .log_max_size
            .and(settings.disk_check_interval)
            .is_some()
            && cluster.disks(node).is_none()
            && self.monitoring_term().is_some();
        if let Some(node) = cluster.node(node).filter(|_| is_awaited) {
            let waited = clock::now().duration_since(node.since).unsigned_abs();
            let checked = self.until_state(|now| now.disks(node.id).is_some());
            let _ = Box::pin(tokio::time::timeout(
                FIRST_CHECK_TIMEOUT.saturating_sub(waited),
                checked,
            ))
            .await;
        }
    }
}
