//! What projects have deployed: their revisions, and the logs of their replaced containers.
//!
//! **Invariant**: every blob that a step carries is either recorded or released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_model::TeamName;
use flotilla_model::files::Version;
use flotilla_model::revision::{FailedRollback, KeptLog, ProjectHistory, ProjectKey, Revision};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{Change, Cluster, Refusal, rotation};

/// The number of logs that are kept of one project, so that a busy one cannot evict the others'.
const MAX_PROJECT_LOGS: usize = 200;
const MAX_LOGS: usize = 2000;
/// How long a project that a failed rollback of 0.4.0 has left without containers can still be rolled back.
const RETRY_PERIOD: SignedDuration = SignedDuration::from_hours(24);

/// A change to the histories.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HistoryStep {
    /// Adds a project's next revision.
    Record(ProjectKey, Box<Revision>),
    /// Sets the completed services of the revision with this number.
    Complete(ProjectKey, u64, BTreeSet<String>),
    /// Adds to [`Revision::has_worked`] of the revision with this number.
    Evaluate(ProjectKey, u64, BTreeMap<String, bool>),
    /// Records that a client pushes this version of its files into a volume.
    Push(String, Version),
    /// Keeps a log.
    KeepLog(Box<KeptLog>),
    /// Removes old logs, and the revisions beyond the cluster's setting.
    Expire {
        /// The time of the oldest log to keep.
        logs_before: Timestamp,
        /// The projects that lose their whole history, unless they are deployed again.
        removed: Vec<ProjectKey>,
    },
}

impl Cluster {
    /// Returns the histories of all projects.
    pub fn histories(&self) -> impl Iterator<Item = (&ProjectKey, &Arc<ProjectHistory>)> {
        self.projects.histories.iter()
    }

    /// Returns the projects and stacks of this name that have a history.
    pub fn histories_named<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = (&'a ProjectKey, &'a Arc<ProjectHistory>)> {
        let first = ProjectKey {
            name: name.to_owned(),
            is_stack: false,
            team: None,
        };
        self.projects
            .histories
            .range(first..)
            .take_while(move |(project, _)| project.name == name)
    }

    /// Returns the revisions of a project, oldest first.
    pub fn revisions(&self, project: &ProjectKey) -> &[Revision] {
        self.projects
            .histories
            .get(project)
            .map_or(&[], |history| &history.revisions)
    }

    /// Returns the rollback of a project that has failed since its latest revision.
    pub fn failed_rollback(&self, project: &ProjectKey) -> Option<FailedRollback> {
        self.projects.histories.get(project)?.failed_rollback
    }

    /// Returns when the last rollout ended, if it was a deploy that has failed.
    pub fn failed_deploy(&self, project: &ProjectKey) -> Option<Timestamp> {
        self.projects.histories.get(project)?.failed_deploy
    }

    /// Returns the revisions whose images and uploads must stay: those of projects that have not been removed.
    pub fn protected_revisions(&self) -> impl Iterator<Item = &Revision> {
        let deployed = self
            .histories()
            .filter(|(project, _)| self.is_deployed(project));
        deployed.flat_map(|(_, history)| &history.revisions)
    }

    /// Returns true if a stack has services, or a project has one of the containers of its latest revision. A rollback may
    /// have replaced all of those, so it counts too.
    pub fn is_deployed(&self, project: &ProjectKey) -> bool {
        if project.is_stack {
            return self.services_in(project).next().is_some();
        }
        let revisions = self.revisions(project);
        let failed = self.failed_rollback(project);
        let target =
            failed.and_then(|failed| revisions.iter().find(|it| it.number == failed.target));
        let services = revisions
            .last()
            .into_iter()
            .chain(target)
            .flat_map(|it| it.services.values());
        let mut placements = services
            .flat_map(|service| &service.containers)
            .filter_map(|name| self.placement_named(name));
        placements.any(|placement| placement.team == project.team)
            || self.deploys_in(&project.name).next().is_some()
            || self.rollout(project).is_some()
            || (!self.deploys_whole_projects()
                && failed.is_some_and(|failed| self.now.duration_since(failed.at) < RETRY_PERIOD))
    }

    /// Returns the logs of replaced containers, oldest first.
    pub fn kept_logs(&self) -> impl Iterator<Item = &Arc<KeptLog>> {
        self.projects.logs.iter()
    }
}

pub(crate) fn step(cluster: &mut Cluster, step: HistoryStep) -> Result<Change, Refusal> {
    let limit = cluster.policy().keep_revisions.map_or(0, usize::from);
    match step {
        HistoryStep::Record(project, revision) => {
            record(cluster, &project, *revision)?;
            trim(cluster, &project, limit);
        }
        HistoryStep::Complete(project, number, services) => {
            edit(cluster, &project, number, |it| it.completed = services);
        }
        HistoryStep::Evaluate(project, number, results) => {
            edit(cluster, &project, number, |it| {
                it.has_worked.extend(results)
            });
        }
        HistoryStep::Push(volume, version) => super::pushes::record(cluster, volume, version),
        HistoryStep::KeepLog(log) => keep_log(cluster, *log),
        HistoryStep::Expire {
            logs_before,
            removed,
        } => {
            retain_logs(cluster, |log| log.at >= logs_before);
            for project in cluster.projects.histories.clone().keys() {
                trim(cluster, project, limit);
            }
            for project in &removed {
                if !cluster.is_deployed(project) {
                    forget(cluster, project);
                }
            }
        }
    }
    Ok(Change::Deploy)
}

/// Removes a team's histories, which a later team of that name would inherit.
pub(crate) fn forget_team(cluster: &mut Cluster, team: &TeamName) {
    for project in cluster
        .projects
        .histories
        .clone()
        .keys()
        .filter(|project| project.team.as_ref() == Some(team))
    {
        forget(cluster, project);
    }
    retain_logs(cluster, |log| log.project.team.as_ref() != Some(team));
}

fn record(cluster: &mut Cluster, project: &ProjectKey, revision: Revision) -> Result<(), Refusal> {
    let known = cluster.revisions(project);
    if known.iter().any(|earlier| earlier.specs == revision.specs) {
        return Ok(());
    }
    if revision.number != known.last().map_or(1, |latest| latest.number + 1) {
        cluster.released.push(revision.specs);
        return Err(Refusal::OutOfSequence);
    }
    let history = cluster.projects_mut().history_mut(project);
    history.revisions.push(revision);
    history.failed_rollback = None;
    Ok(())
}

fn edit(
    cluster: &mut Cluster,
    project: &ProjectKey,
    number: u64,
    change: impl FnOnce(&mut Revision),
) {
    if let Some(at) = cluster
        .revisions(project)
        .iter()
        .position(|it| it.number == number)
    {
        change(&mut cluster.projects_mut().history_mut(project).revisions[at]);
    }
}

fn trim(cluster: &mut Cluster, project: &ProjectKey, limit: usize) {
    let excess = cluster.revisions(project).len().saturating_sub(limit);
    if excess > 0 {
        let history = cluster.projects_mut().history_mut(project);
        let removed: Vec<_> = history.revisions.drain(..excess).collect();
        cluster
            .released
            .extend(removed.iter().map(|revision| revision.specs));
        if removed.iter().any(|revision| !revision.files.is_empty()) {
            rotation::forget_retired_files(cluster);
        }
    }
}

fn forget(cluster: &mut Cluster, project: &ProjectKey) {
    trim(cluster, project, 0);
    cluster.projects_mut().histories.remove(project);
}

fn keep_log(cluster: &mut Cluster, log: KeptLog) {
    let earlier = cluster
        .kept_logs()
        .find(|kept| kept.container == log.container)
        .map(|kept| kept.text);
    if let Some(earlier) = earlier {
        cluster
            .released
            .extend((earlier != log.text).then_some(log.text));
        return;
    }
    let own: Vec<_> = cluster
        .kept_logs()
        .filter(|kept| kept.project == log.project)
        .collect();
    let oldest = cluster
        .projects
        .logs
        .front()
        .filter(|_| cluster.projects.logs.len() >= MAX_LOGS);
    let evicted = own
        .first()
        .copied()
        .filter(|_| own.len() >= MAX_PROJECT_LOGS)
        .or(oldest);
    if let Some(evicted) = evicted.map(|kept| kept.container) {
        retain_logs(cluster, |kept| kept.container != evicted);
    }
    cluster.projects_mut().logs.push_back(Arc::new(log));
}

fn retain_logs(cluster: &mut Cluster, stays: impl Fn(&KeptLog) -> bool) {
    let (kept, removed): (Vec<_>, Vec<_>) =
        cluster.kept_logs().cloned().partition(|log| stays(log));
    cluster.released.extend(removed.iter().map(|log| log.text));
    cluster.projects_mut().logs = kept.into_iter().collect();
}
