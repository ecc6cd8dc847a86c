//! Copies the end of each failed task's log into the state, where it outlasts the container and its node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_model::history::FailedTask;
use flotilla_model::{ContainerId, Owner, Task};
use flotilla_planner::history::failed_tasks::{MAX_LINES, is_wanted, last_lines};
use flotilla_runtime::clock;
use flotilla_state::monitoring::MonitoringStep;
use jiff::SignedDuration;

use super::Core;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The logs per round, which bounds what a crash loop of many replicas adds to the Raft log.
const LOGS_PER_ROUND: usize = 4;
/// Older failures are not copied. Their logs may have been evicted.
const MAX_AGE: SignedDuration = SignedDuration::from_mins(10);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

impl Core {
    /// Copies the logs of new failures, newest first. Runs until it is cancelled.
    pub(super) async fn keep_failed_logs(self: Arc<Self>) {
        let mut tried = BTreeSet::new();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let (cluster, now) = (self.cluster(), clock::now());
            if self.monitoring_term().is_none() {
                continue;
            }
            let recent = cluster
                .tasks()
                .filter(|it| now.duration_since(it.state_since) < MAX_AGE);
            let mut failed: Vec<_> = recent.filter(|it| is_wanted(&cluster, it)).collect();
            let ids: BTreeSet<_> = failed.iter().map(|it| it.id).collect();
            tried.retain(|id| ids.contains(id));
            failed.retain(|it| {
                !tried.contains(&it.id) && it.node.is_some_and(|node| cluster.is_ready(node))
            });
            failed.sort_by_key(|it| std::cmp::Reverse(it.state_since));
            for task in failed.into_iter().take(LOGS_PER_ROUND) {
                tried.insert(task.id);
                self.keep_log(task).await;
            }
        }
    }

    /// Copies the log of a container that is about to be removed, if its task has failed.
    pub(crate) async fn keep_log_of(&self, container: ContainerId) {
        let cluster = self.cluster();
        let owner = cluster.placement_of(container).map(|it| &it.owner);
        if let Some(Owner::Task { service, task, .. }) = owner
            && let Some(task) = cluster.task(*service, *task)
            && clock::now().duration_since(task.state_since) < MAX_AGE
        {
            Box::pin(self.keep_log(task)).await;
        }
    }

    async fn keep_log(&self, task: &Task) {
        let container = self.view(|view| view.container_of_task(task).cloned());
        let container = container.filter(|_| is_wanted(&self.cluster(), task));
        let Some((container, term)) = container.zip(self.monitoring_term()) else {
            return;
        };
        let Some(host) = self.fleet.host(&container.host.id) else {
            return;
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
                        error: self.view(|view| view.error_of(task)),
                        ..task.clone()
                    },
                    lines: last_lines(&log),
                };
                self.step_monitoring(&term, MonitoringStep::KeepLog(Box::new(failed)))
                    .await
            }
            Err(error) => Err(error.into()),
        };
        if let Err(error) = kept {
            tracing::debug!(task = %task.id, %error, "failed to keep a task's log");
        }
    }
}
