//! The stored history: events, scheduling decisions, and the logs of failed tasks.

use std::sync::Arc;

use flotilla_model::history::{Entry, FailedTask, History, StoredDecision};
use flotilla_model::{RequestId, ServiceId};

use super::Monitoring;
use crate::Cluster;

/// The number of logs that are kept of each service.
pub const FAILED_TASKS_PER_SERVICE: usize = 5;
const MAX_DECISIONS: usize = 1000;
const MAX_LOGS: usize = 1000;
const MAX_LOG_BYTES: usize = 8 << 20;

impl Cluster {
    /// Returns the recorded events.
    pub fn history(&self) -> &History {
        &self.monitoring.history
    }

    /// Returns the ID of the last batch of events.
    pub fn last_history_batch(&self) -> Option<RequestId> {
        self.monitoring.last_batch
    }

    /// Returns the recorded scheduling decisions, newest first.
    pub fn decisions(&self) -> impl Iterator<Item = &StoredDecision> {
        self.monitoring.decisions.iter().rev().map(Arc::as_ref)
    }

    /// Returns the failed tasks whose logs are kept. They may have been forgotten otherwise.
    pub fn failed_tasks(&self) -> impl Iterator<Item = &Arc<FailedTask>> {
        let all = self.monitoring.failed_tasks.iter();
        all.filter(|it| self.services.contains_key(&it.task.service))
    }

    /// Returns those of one service.
    pub fn failed_tasks_of(&self, service: ServiceId) -> impl Iterator<Item = &Arc<FailedTask>> {
        let all = self.monitoring.failed_tasks.iter();
        all.filter(move |it| it.task.service == service)
    }
}

impl Monitoring {
    pub(super) fn record(
        &mut self,
        batch: RequestId,
        entries: Vec<Entry>,
        decisions: Vec<StoredDecision>,
    ) {
        if self.last_batch.replace(batch) == Some(batch) {
            return;
        }
        if !entries.is_empty() {
            Arc::make_mut(&mut self.history).extend(entries);
        }
        self.decisions.extend(decisions.into_iter().map(Arc::new));
        while self.decisions.len() > MAX_DECISIONS {
            self.decisions.pop_front();
        }
    }

    pub(super) fn retain_logs(&mut self, is_kept: impl Fn(&FailedTask) -> bool) {
        let kept = self.failed_tasks.iter().filter(|it| is_kept(it));
        self.failed_tasks = kept.cloned().collect();
    }

    pub(super) fn keep_log(&mut self, failed: FailedTask) {
        let service = failed.task.service;
        let id = failed.task.id;
        self.retain_logs(|it| it.task.id != id);
        self.failed_tasks.push_back(Arc::new(failed));
        let tasks = self.failed_tasks.iter().map(|it| &it.task);
        let numbers = tasks.filter(|it| it.service == service).map(|it| it.number);
        let mut numbers: Vec<_> = numbers.collect();
        numbers.sort_unstable();
        let expired = &numbers[..numbers.len().saturating_sub(FAILED_TASKS_PER_SERVICE)];
        self.retain_logs(|it| it.task.service != service || !expired.contains(&it.task.number));
        let mut bytes: usize = self.failed_tasks.iter().map(|it| it.bytes()).sum();
        while (bytes > MAX_LOG_BYTES || self.failed_tasks.len() > MAX_LOGS)
            && let Some(oldest) = self.failed_tasks.pop_front()
        {
            bytes -= oldest.bytes();
        }
    }
}
