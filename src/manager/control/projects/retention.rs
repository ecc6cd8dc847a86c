//! Keeps the logs of replaced containers, and removes logs and histories that have expired.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flotilla_engine::Host;
use flotilla_model::ContainerId;
use flotilla_model::history::LogLine;
use flotilla_model::inventory::Container;
use flotilla_model::revision::{KeptLog, ProjectKey};
use flotilla_planner::history::failed_tasks::{MAX_LINES, last_lines};
use flotilla_planner::revisions::logs::log_owner;
use flotilla_runtime::clock;
use flotilla_state::Command;
use flotilla_state::projects::HistoryStep;
use futures_util::future::BoxFuture;

use crate::background::Periodic;
use crate::{Core, Error};

const INTERVAL: Duration = Duration::from_mins(1);
const LOG_LIFETIME: Duration = Duration::from_hours(24);
/// How long the history of a removed project waits for its next `up`. CI jobs leave many that never get one.
const REMOVED_LIFETIME: Duration = Duration::from_hours(1);
const READ_TIMEOUT: Duration = Duration::from_secs(3);

impl Core {
    /// Copies the end of the log of a container that a deploy is about to remove. A failure does not stop the removal.
    pub fn keep_replaced_log<'a>(&'a self, container: &'a Container) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let owner = self.view(|view| log_owner(view, container));
            let Some(((project, service), host)) = owner.zip(self.fleet.host(&container.host.id))
            else {
                return;
            };
            let text = read_log(&host, container.id).await.unwrap_or_else(|error| {
                format!(
                    "(the engine did not return the log: {:.500})\n",
                    error.to_string()
                )
            });
            let name = container.name();
            let at = clock::now();
            let step = |text| {
                HistoryStep::KeepLog(Box::new(KeptLog {
                    project,
                    service,
                    name,
                    container: container.id,
                    at,
                    text,
                }))
            };
            if !text.is_empty() {
                self.log_failure(self.commit_history(text.as_bytes(), step).await);
            }
        })
    }

    /// Returns the end of the log of a project's replaced container, or `None` if the project has no such container.
    pub async fn replaced_log(
        &self,
        project: &ProjectKey,
        id: ContainerId,
    ) -> Result<Option<String>, Error> {
        let cluster = self.cluster();
        if let Some(kept) = cluster
            .kept_logs()
            .find(|log| log.container == id && log.project == *project)
        {
            return Ok(Some(
                String::from_utf8_lossy(&self.history_data(kept.text).await?).into_owned(),
            ));
        }
        let container = self.fleet.inventory.get(&id).filter(|container| {
            self.view(|view| log_owner(view, container))
                .is_some_and(|(owner, _)| owner == *project)
        });
        match container.and_then(|container| self.fleet.host(&container.host.id)) {
            Some(host) => Ok(Some(read_log(&host, id).await?)),
            None => Ok(None),
        }
    }
}

/// Returns the last lines, each after its time.
async fn read_log(host: &Host, id: ContainerId) -> Result<String, Error> {
    let log = host
        .within(READ_TIMEOUT, host.container_log(&id, MAX_LINES))
        .await?;
    let with_time = |line: &LogLine| {
        format!(
            "{} {}",
            line.raw.split(' ').next().unwrap_or_default(),
            line.text()
        )
    };
    Ok(last_lines(&log).iter().map(with_time).collect())
}

/// The background task that removes what has expired.
pub(super) struct Expiry<'a> {
    core: &'a Core,
    /// When this leader first found each removed project.
    removed: BTreeMap<ProjectKey, Instant>,
}

impl<'a> Expiry<'a> {
    pub(super) fn new(core: &'a Core) -> Self {
        Self {
            core,
            removed: BTreeMap::new(),
        }
    }
}

impl Periodic for Expiry<'_> {
    const NAME: &'static str = "revision-expiry";
    type Error = Error;

    fn pause(&self) -> Duration {
        INTERVAL
    }

    async fn run(&mut self) -> Result<(), Error> {
        let cluster = self.core.cluster();
        let now = clock::instant();
        let gone = cluster
            .histories()
            .filter(|(project, _)| !cluster.is_deployed(project));
        self.removed = gone
            .map(|(project, _)| {
                (
                    project.clone(),
                    self.removed.get(project).copied().unwrap_or(now),
                )
            })
            .collect();
        let expired = self.removed.iter().filter(|(project, since)| {
            now - **since > REMOVED_LIFETIME
                && cluster.kept_logs().all(|log| log.project != **project)
        });
        let removed: Vec<_> = expired.map(|(project, _)| project.clone()).collect();
        let logs_before = clock::now()
            .saturating_sub(LOG_LIFETIME)
            .unwrap_or_default();
        let limit = cluster.policy().keep_revisions.map_or(0, usize::from);
        if !removed.is_empty()
            || cluster.kept_logs().any(|log| log.at < logs_before)
            || cluster
                .histories()
                .any(|(_, history)| history.revisions.len() > limit)
        {
            let step = HistoryStep::Expire {
                logs_before,
                removed,
            };
            self.core.commit(Command::StepHistory { step }).await?;
        }
        Ok(())
    }
}
