//! Removes the kept logs and the histories that have expired.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flotilla_model::revision::ProjectKey;
use flotilla_runtime::clock;
use flotilla_state::Command;
use flotilla_state::projects::HistoryStep;

use crate::background::Periodic;
use crate::{Core, Error};

const INTERVAL: Duration = Duration::from_mins(1);
const LOG_LIFETIME: Duration = Duration::from_hours(24);
/// How long the history of a removed project waits for its next `up`. CI jobs leave many that never get one.
const REMOVED_LIFETIME: Duration = Duration::from_hours(1);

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
