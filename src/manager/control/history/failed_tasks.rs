//! Copies the end of each failed task's log into the state, where it outlasts the container and its node.

use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_model::history::FailedTask;
use flotilla_model::{ContainerId, Owner, Task, TaskId};
use flotilla_planner::history::failed_tasks::{MAX_LINES, is_wanted, last_lines};
use flotilla_runtime::clock;
use flotilla_state::monitoring::MonitoringStep;
use jiff::SignedDuration;

use super::History;
use crate::Error;
use crate::background::Periodic;

const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// The logs per round, which bounds what a crash loop of many replicas adds to the Raft log.
const LOGS_PER_ROUND: usize = 4;
/// Older failures are not copied. Their logs may have been evicted.
const MAX_AGE: SignedDuration = SignedDuration::from_mins(10);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The background task that copies the logs of new failures, newest first.
pub(super) struct FailedTaskLogs<'a> {
    history: &'a History,
    tried: BTreeSet<TaskId>,
}

impl<'a> FailedTaskLogs<'a> {
    pub(super) fn new(history: &'a History) -> Self {
        Self {
            history,
            tried: BTreeSet::new(),
        }
    }
}

impl Periodic for FailedTaskLogs<'_> {
    const NAME: &'static str = "failed-task-logs";
    type Error = Error;

    fn pause(&self) -> Duration {
        ROUND_INTERVAL
    }

    async fn run(&mut self) -> Result<(), Error> {
        let cluster = self.history.core.cluster();
        let now = clock::now();
        if self.history.core.monitoring_term().is_none() {
            return Ok(());
        }
        let recent = cluster
            .tasks()
            .filter(|task| now.duration_since(task.state_since) < MAX_AGE);
        let mut failed: Vec<_> = recent.filter(|task| is_wanted(&cluster, task)).collect();
        let ids: BTreeSet<_> = failed.iter().map(|task| task.id).collect();
        self.tried.retain(|id| ids.contains(id));
        failed.retain(|task| {
            !self.tried.contains(&task.id) && task.node.is_some_and(|node| cluster.is_ready(node))
        });
        failed.sort_by_key(|task| std::cmp::Reverse(task.state_since));
        let mut outcome = Ok(());
        for task in failed.into_iter().take(LOGS_PER_ROUND) {
            self.tried.insert(task.id);
            outcome = self.history.keep_log(task).await.and(outcome);
        }
        outcome
    }
}

impl History {
    /// Copies the log of a container that is about to be removed, if its task has failed.
    pub(crate) async fn keep_log_of(&self, container: ContainerId) {
        let cluster = self.core.cluster();
        let owner = cluster.placement_of(container).map(|it| &it.owner);
        if let Some(Owner::Task { service, task, .. }) = owner
            && let Some(task) = cluster.task(*service, *task)
            && clock::now().duration_since(task.state_since) < MAX_AGE
        {
            // A log that cannot be read must not prevent the removal.
            let _ = Box::pin(self.keep_log(task)).await;
        }
    }

    async fn keep_log(&self, task: &Task) -> Result<(), Error> {
        let container = self.core.view(|view| view.container_of_task(task).cloned());
        let container = container.filter(|_| is_wanted(&self.core.cluster(), task));
        let Some((container, term)) = container.zip(self.core.monitoring_term()) else {
            return Ok(());
        };
        let Some(host) = self.core.fleet.host(&container.host.id) else {
            return Ok(());
        };
        let read = async {
            match host.container_log(&container.id, MAX_LINES).await {
                // Long lines may exceed the size limit of a response.
                Err(_) => host.container_log(&container.id, MAX_LINES / 32).await,
                log => log,
            }
        };
        let kept = match host.within(READ_TIMEOUT, read).await {
            Ok(log) => {
                let failed = FailedTask {
                    task: Task {
                        error: self.core.view(|view| view.error_of(task)),
                        ..task.clone()
                    },
                    lines: last_lines(&log),
                };
                self.core
                    .step_monitoring(&term, MonitoringStep::KeepLog(Box::new(failed)))
                    .await
            }
            Err(error) => Err(error.into()),
        };
        kept.inspect_err(
            |error| tracing::debug!(task = %task.id, %error, "failed to keep a task's log"),
        )
    }
}
