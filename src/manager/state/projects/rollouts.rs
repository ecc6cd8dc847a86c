//! A *rollout* changes all services of a stack or project: it is a `flotilla stack deploy`, a `flotilla rollback`, or a Compose `up` that
//! replaces containers which start first. The containers of a project have [roles](crate::deploys) in it.
//!
//! **Invariant**: one command changes all specs, secrets and configs of a stack, and one command restores them.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::deploy::ComposeService;
use flotilla_model::revision::{FailedRollback, ProjectKey};
use flotilla_model::{Caller, FileId, RequestId, ServiceFile, ServiceId, VersionedSpec};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{NewService, PreDeploy, pre_deploy};
use crate::{Change, Cluster, NewFile, Refusal, ServiceChange, deploys, files, rotation, services};

/// The number of outcomes that a project keeps for the clients that wait for them.
const MAX_OUTCOMES: usize = 4;

/// A rollout in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The ID.
    pub id: RequestId,
    /// The client that has begun it. Its identity is empty for Compose.
    pub caller: Caller,
    /// The revision that it restores.
    pub restores: Option<u64>,
    /// How long it may go without progress.
    pub timeout_seconds: u32,
    /// When it began, was reverted, or finished a pre-deploy command.
    pub since: Timestamp,
    /// The reason why it is being reverted.
    pub failure: Option<String>,
    /// True once no more containers will join the rollout of a project. Compose creates none after it has listed the project.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_complete: bool,
    /// The services of a project whose new version stays even after a failure.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub kept: BTreeSet<String>,
    /// The services of a stack that it waits for.
    pub awaited: BTreeMap<ServiceId, Awaited>,
    /// The services that a success removes.
    obsolete: BTreeSet<ServiceId>,
    /// The services that a failure creates again.
    removed: Vec<NewService>,
    /// The secrets and configs that it has replaced.
    former_files: BTreeSet<FileId>,
}

/// A service in a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Awaited {
    /// Its name.
    pub name: String,
    /// The version of the spec that the rollout has given it.
    pub version: u64,
    /// The spec that a failure restores. `None` for a new service.
    pub before: Option<VersionedSpec>,
    /// The pre-deploy command of that spec, if it has never succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    command: Option<PreDeploy>,
}

/// A step of a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutStep {
    /// Begins it with all these changes, or with none if one is refused.
    Begin(Box<Rollout>, Vec<StackChange>),
    /// See [`StackChange::Pin`].
    Pin(ServiceId, String),
    /// Sets [`Rollout::is_complete`].
    Complete,
    /// Undoes what a former leader has done for the rollback of a project, which then begins again.
    Retry,
    /// Undoes the changes, for this reason.
    Revert(String),
    /// Ends it, with the reason if it has failed.
    Finish(Option<String>),
}

/// One of the changes with which the rollout of a stack begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StackChange {
    /// Gives a secret or config new data.
    Rotate(NewFile),
    /// Gives it former data again.
    Reinstate(FileId),
    /// Creates a service.
    Add(NewService),
    /// Updates a service.
    Update(ServiceId, ServiceChange),
    /// Replaces the text of the spec that a failure restores by one that names the image by its ID, because the tag has moved.
    Pin(ServiceId, String),
    /// Removes a service once the rollout has succeeded.
    RemoveLater(ServiceId),
    /// Removes a service now. A failure creates the other one in its place.
    Remove(ServiceId, NewService),
}

/// A rollout that is being planned. Each change is decided on the state after the earlier ones.
#[derive(Debug)]
pub struct Draft {
    /// The state after the changes.
    pub cluster: Cluster,
    /// The changes.
    pub changes: Vec<StackChange>,
    project: ProjectKey,
}

impl Cluster {
    /// Returns the rollouts in progress.
    pub fn rollouts(&self) -> impl Iterator<Item = (&ProjectKey, &Rollout)> {
        self.projects.rollouts.iter()
    }

    /// Returns that of a project.
    pub fn rollout(&self, project: &ProjectKey) -> Option<&Rollout> {
        self.projects.rollouts.get(project)
    }

    /// Returns true if a rollout is in progress, or is one of the last that have ended.
    pub fn has_begun(&self, project: &ProjectKey, id: RequestId) -> bool {
        let history = self.projects.histories.get(project);
        self.rollout(project).is_some_and(|it| it.id == id)
            || history.is_some_and(|it| it.outcomes.iter().any(|(ended, _)| *ended == id))
    }

    /// Returns the one with this ID.
    pub fn rollout_with(&self, id: RequestId) -> Option<(&ProjectKey, &Rollout)> {
        self.rollouts().find(|(_, rollout)| rollout.id == id)
    }

    /// Returns the one that waits for a service.
    pub fn rollout_of(&self, service: ServiceId) -> Option<(&ProjectKey, &Rollout)> {
        self.rollouts()
            .find(|(_, rollout)| rollout.awaited.contains_key(&service))
    }
}

impl Rollout {
    /// Describes a rollout that has not begun.
    pub fn new(id: RequestId, caller: Caller, restores: Option<u64>, timeout_seconds: u32) -> Self {
        Self {
            id,
            caller,
            restores,
            timeout_seconds,
            since: Timestamp::UNIX_EPOCH,
            failure: None,
            is_complete: false,
            kept: BTreeSet::new(),
            awaited: BTreeMap::new(),
            obsolete: BTreeSet::new(),
            removed: Vec::new(),
            former_files: BTreeSet::new(),
        }
    }

    /// Returns the specs that a failure restores, each with its secrets and configs.
    pub fn former_specs(&self) -> impl Iterator<Item = (&str, &BTreeSet<FileId>)> {
        let updated = self
            .awaited
            .values()
            .flat_map(|awaited| &awaited.before)
            .map(|spec| (&*spec.text, &spec.files));
        updated.chain(
            self.removed
                .iter()
                .map(|service| (&*service.wanted.spec, &service.wanted.files)),
        )
    }

    pub(super) fn keeps_file(&self, id: FileId) -> bool {
        self.former_files.contains(&id) || self.former_specs().any(|(_, files)| files.contains(&id))
    }
}

impl Draft {
    /// Begins a rollout in a copy of the state.
    pub fn new(cluster: &Cluster, project: &ProjectKey, rollout: Rollout) -> Result<Self, Refusal> {
        if cluster.rollout(project).is_some() {
            return Err(Refusal::RolloutInProgress {
                project: project.to_string(),
            });
        }
        let since = cluster.now;
        let mut cluster = cluster.clone();
        cluster
            .projects_mut()
            .rollouts
            .insert(project.clone(), Rollout { since, ..rollout });
        Ok(Self {
            cluster,
            changes: Vec::new(),
            project: project.clone(),
        })
    }

    /// Applies a change. After an error, the draft must be discarded.
    pub fn push(&mut self, change: StackChange) -> Result<(), Refusal> {
        self.changes.push(change.clone());
        let cluster = &mut self.cluster;
        let project = &self.project;
        match change {
            StackChange::Rotate(new) => {
                let former = cluster
                    .file_named(new.kind, &new.name)
                    .cloned()
                    .ok_or(Refusal::OutOfSequence)?;
                edit(cluster, project, |rollout| {
                    rollout.former_files.insert(former.id)
                });
                rotation::retire_file(cluster, &former);
                files::add_new_file(cluster, new, former.team.clone())?;
            }
            StackChange::Reinstate(id) => {
                let former = reinstate(cluster, id)?;
                edit(cluster, project, |rollout| {
                    rollout.former_files.extend(former)
                });
            }
            StackChange::Add(new) => {
                let id = new.id;
                new.add(cluster, project.team.clone())?;
                await_service(cluster, project, id, None, None);
            }
            StackChange::Update(id, change) => {
                let service = services::expect_service(cluster, id)?;
                let is_unchanged = matches!(change, ServiceChange::Unchanged(_));
                let is_broken = match cluster.deploys_whole_projects() {
                    true => services::has_broken_spec(cluster, service),
                    false => service.fallback().is_some() || cluster.awaits_pre_deploy(id),
                };
                let proven = service.previous.as_ref().filter(|_| is_broken);
                let before = proven.unwrap_or(&service.spec).clone();
                let command = cluster
                    .pre_deploy(id)
                    .filter(|it| proven.is_none() && it.due.is_some())
                    .cloned();
                services::deploy(cluster, id, service.version, change)?;
                if !is_unchanged
                    || services::expect_service(cluster, id)?.update.is_some()
                    || cluster.awaits_pre_deploy(id)
                {
                    await_service(cluster, project, id, Some(before), command);
                }
            }
            StackChange::Pin(id, text) => pin(cluster, project, id, &text),
            StackChange::RemoveLater(id) => {
                edit(cluster, project, |rollout| rollout.obsolete.insert(id))
            }
            StackChange::Remove(id, again) => {
                edit(cluster, project, |rollout| rollout.removed.push(again));
                services::remove_service(cluster, id);
            }
        }
        Ok(())
    }
}

pub(crate) fn step(
    cluster: &mut Cluster,
    project: &ProjectKey,
    id: RequestId,
    step: RolloutStep,
) -> Result<Change, Refusal> {
    let current = cluster
        .rollout(project)
        .filter(|rollout| rollout.id == id)
        .cloned();
    match (step, current) {
        (RolloutStep::Begin(rollout, changes), _) => {
            let outcome = if cluster.has_begun(project, id) {
                Ok(())
            } else {
                begin(cluster, project, *rollout, &changes)
            };
            for change in changes {
                if let StackChange::Rotate(new) = change
                    && cluster.file(new.id).is_none()
                {
                    cluster.released.push(new.data);
                }
            }
            outcome?;
        }
        (RolloutStep::Pin(service, text), Some(_)) => pin(cluster, project, service, &text),
        (RolloutStep::Complete, Some(_)) => edit(cluster, project, |it| it.is_complete = true),
        (RolloutStep::Retry, Some(rollout)) if !rollout.is_complete => {
            deploys::outcome::undo(cluster, &ComposeService::any_of(project));
        }
        (RolloutStep::Revert(reason), Some(rollout))
            if !project.is_stack
                && cluster.deploys_whole_projects()
                && rollout.failure.is_none() =>
        {
            deploys::outcome::fail(cluster, &ComposeService::any_of(project), reason);
        }
        // A container may have joined since the decision.
        (RolloutStep::Finish(_), Some(_)) if has_undecided(cluster, project) => {}
        (RolloutStep::Revert(reason), Some(rollout)) if rollout.failure.is_none() => {
            revert(cluster, project, rollout, reason)
        }
        (RolloutStep::Finish(failure), Some(rollout)) => finish(
            cluster,
            project,
            &rollout,
            failure.or(rollout.failure.clone()),
        ),
        _ => {}
    }
    Ok(Change::Deploy)
}

/// Begins the rollout of a project for a container of Compose, or lets more containers join the one in progress. It takes over from a
/// rollback.
pub(crate) fn grow(cluster: &mut Cluster, project: &ProjectKey, id: RequestId) {
    let mut kept = BTreeSet::new();
    if let Some(rollback) = cluster
        .rollout(project)
        .filter(|it| it.restores.is_some())
        .cloned()
    {
        let mut failure = rollback.failure.clone();
        if !rollback.is_complete || has_undecided(cluster, project) {
            failure = Some(format!(
                "the rollback of {project} has stopped: another client is deploying it"
            ));
            kept.clone_from(&rollback.kept);
        }
        finish(cluster, project, &rollback, failure);
    }
    let new = Rollout {
        kept,
        since: cluster.now,
        ..Rollout::new(id, Caller::admin(String::new()), None, 0)
    };
    let rollouts = &mut cluster.projects_mut().rollouts;
    rollouts.entry(project.clone()).or_insert(new).is_complete = false;
}

fn has_undecided(cluster: &Cluster, project: &ProjectKey) -> bool {
    let service = ComposeService::any_of(project);
    !project.is_stack
        && cluster.deploys_whole_projects()
        && cluster.undecided_with(&service).next().is_some()
}

/// Records progress in the rollout that waits for a service. Returns false if there is none.
pub(super) fn restart_timeout(cluster: &mut Cluster, service: ServiceId) -> bool {
    let Some(project) = cluster
        .rollout_of(service)
        .map(|(project, _)| project.clone())
    else {
        return false;
    };
    let now = cluster.now;
    edit(cluster, &project, |rollout| rollout.since = now);
    true
}

/// Records the outcome of a run that began before the rollout, so that a reversal does not repeat it.
pub(super) fn note_outcome(
    cluster: &mut Cluster,
    service: ServiceId,
    run: u64,
    failure: Option<String>,
) {
    let Some((project, _)) = cluster.rollout_of(service) else {
        return;
    };
    edit(cluster, &project.clone(), |rollout| {
        let stored = &mut rollout.awaited.get_mut(&service)?.command;
        let command = stored.take_if(|command| command.due == Some(run))?;
        *stored = failure
            .is_some()
            .then_some(PreDeploy { failure, ..command });
        Some(())
    });
}

fn begin(
    cluster: &mut Cluster,
    project: &ProjectKey,
    rollout: Rollout,
    changes: &[StackChange],
) -> Result<(), Refusal> {
    let mut draft = Draft::new(cluster, project, rollout)?;
    changes
        .iter()
        .try_for_each(|change| draft.push(change.clone()))?;
    *cluster = draft.cluster;
    Ok(())
}

/// The spec keeps its version, so its tasks stay. The service's own copies change too, because it may roll back by itself.
fn pin(cluster: &mut Cluster, project: &ProjectKey, id: ServiceId, text: &str) {
    let awaited = cluster
        .rollout(project)
        .and_then(|rollout| rollout.awaited.get(&id));
    let Some(before) = awaited.and_then(|awaited| awaited.before.clone()) else {
        return;
    };
    let replace = |spec: &mut VersionedSpec| {
        if (spec.version, &spec.text) == (before.version, &before.text) {
            text.clone_into(&mut spec.text);
        }
    };
    edit(cluster, project, |rollout| {
        rollout.awaited.get_mut(&id)?.before.as_mut().map(replace)
    });
    let version = services::next_change(cluster);
    services::edit_service(cluster, id, |service| {
        service.version = version;
        service
            .previous
            .iter_mut()
            .chain([&mut service.spec])
            .for_each(replace);
    });
    if let Some(old) = cluster
        .old_specs
        .get_mut(&(id, before.version))
        .filter(|old| ***old == before.text)
    {
        *old = text.to_owned().into();
    }
}

/// Restores all that can be restored, and adds the rest to the reason.
fn revert(cluster: &mut Cluster, project: &ProjectKey, rollout: Rollout, mut reason: String) {
    edit(cluster, project, |stored| {
        stored.failure = Some(reason.clone())
    });
    let mut refusals = Vec::from_iter(
        rollout
            .former_files
            .iter()
            .filter_map(|id| reinstate(cluster, *id).err()),
    );
    // After a `docker stack rm`, no service may return.
    let removed = match cluster.is_deployed(project) {
        true => rollout.removed,
        false => Vec::new(),
    };
    let (added, updated): (Vec<_>, Vec<_>) = rollout
        .awaited
        .iter()
        .partition(|(_, awaited)| awaited.before.is_none());
    for (id, _) in added {
        services::remove_service(cluster, *id);
    }
    // A service may need a port that another one has yet to give back.
    let delayed = Vec::from_iter(
        updated
            .into_iter()
            .filter(|(id, awaited)| restore(cluster, **id, awaited).is_err()),
    );
    refusals.extend(
        delayed
            .into_iter()
            .filter_map(|(id, awaited)| restore(cluster, *id, awaited).err()),
    );
    for service in removed {
        let id = service.id;
        refusals.extend(service.add(cluster, project.team.clone()).err());
        await_service(cluster, project, id, None, None);
    }
    for refusal in refusals {
        reason = format!("{reason}\nNot everything was restored: {refusal}");
    }
    let now = cluster.now;
    edit(cluster, project, |stored| {
        stored.since = now;
        stored.failure = Some(reason);
    });
}

/// Gives a service its former spec with the former version, so that the tasks that still have it stay.
fn restore(cluster: &mut Cluster, id: ServiceId, awaited: &Awaited) -> Result<(), Refusal> {
    let (Some(service), Some(before)) = (cluster.service(id), &awaited.before) else {
        return Ok(());
    };
    // It may have rolled back by itself, or got a user's update.
    if service.spec.version != awaited.version || service.spec == *before {
        return Ok(());
    }
    // With its former spec a job would run again, and with the new one it would run for the failed release.
    if before.read().is_ok_and(|spec| spec.runs_once()) {
        services::edit_service(cluster, id, |job| job.is_cancelled = true);
        return Ok(());
    }
    let version = service.version;
    services::edit_service(cluster, id, |service| {
        service.previous = Some(before.clone())
    });
    let change = ServiceChange::Rollback {
        why: "rolled back with its stack".to_owned(),
        is_automatic: true,
    };
    services::deploy(cluster, id, version, change)?;
    if let Some(command) = &awaited.command {
        pre_deploy::reinstate(cluster, id, command.clone());
    }
    Ok(())
}

pub(crate) fn finish(
    cluster: &mut Cluster,
    project: &ProjectKey,
    rollout: &Rollout,
    failure: Option<String>,
) {
    if failure.is_none() {
        for id in &rollout.obsolete {
            services::remove_service(cluster, *id);
        }
        for former in &rollout.former_files {
            rotation::update_other_users(cluster, *former);
        }
    }
    let at = cluster.now;
    let is_failed_deploy =
        failure.is_some() && rollout.restores.is_none() && cluster.deploys_whole_projects();
    let projects = cluster.projects_mut();
    projects.rollouts.remove(project);
    let history = projects.history_mut(project);
    let target = rollout
        .restores
        .filter(|_| failure.is_some() && !project.is_stack);
    history.failed_rollback = target.map(|target| FailedRollback { target, at });
    history.failed_deploy = is_failed_deploy.then_some(at);
    let outcomes = &mut history.outcomes;
    outcomes.push((rollout.id, failure));
    outcomes.drain(..outcomes.len().saturating_sub(MAX_OUTCOMES));
    rotation::forget_retired_files(cluster);
}

/// Gives a retired secret or config its name back, and returns the one that had it.
fn reinstate(cluster: &mut Cluster, id: FileId) -> Result<Option<FileId>, Refusal> {
    let file = ServiceFile::clone(cluster.file(id).ok_or(Refusal::NoSuchFile { file: id })?);
    let holder = cluster
        .file_named(file.kind, &file.name)
        .filter(|holder| holder.id != id)
        .cloned();
    if let Some(holder) = &holder {
        if holder.team != file.team {
            return Err(Refusal::FileNameTaken {
                kind: file.kind,
                name: file.name,
            });
        }
        rotation::retire_file(cluster, holder);
    }
    files::put_file(
        cluster,
        ServiceFile {
            is_retired: false,
            ..file
        },
    );
    Ok(holder.map(|holder| holder.id))
}

fn await_service(
    cluster: &mut Cluster,
    project: &ProjectKey,
    id: ServiceId,
    before: Option<VersionedSpec>,
    command: Option<PreDeploy>,
) {
    let Some(service) = cluster.service(id) else {
        return;
    };
    let awaited = Awaited {
        name: service.name.clone(),
        version: service.spec.version,
        before,
        command,
    };
    edit(cluster, project, |rollout| {
        rollout.awaited.insert(id, awaited)
    });
    // A former spec has run its command already.
    if cluster
        .rollout(project)
        .is_some_and(|rollout| rollout.restores.is_some() || rollout.failure.is_some())
    {
        pre_deploy::cancel(cluster, id);
    }
}

pub(crate) fn edit<T>(
    cluster: &mut Cluster,
    project: &ProjectKey,
    change: impl FnOnce(&mut Rollout) -> T,
) {
    if let Some(rollout) = cluster.projects_mut().rollouts.get_mut(project) {
        change(rollout);
    }
}
