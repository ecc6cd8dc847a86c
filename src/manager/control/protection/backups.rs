//! Backs up and restores volumes.
//!
//! **Invariant**: a restored volume gets its data only after all of it has been read and checked.

use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::ListKind;
use flotilla_model::admin_api::{BackupRequest, Snapshot, VolumeJob};
use flotilla_model::{Caller, Findings, NodeId, RequestId, Sealed};
use flotilla_planner::protection::backups::{self, Restore, Target, has_passed};
use flotilla_protocol::keeper::{
    self, Content, INBOX, Installation, Job, Outcome, Repository, own_volume,
};
use flotilla_runtime::clock;
use flotilla_state::protection::{ProtectionStep, RepositoryStep};
use futures_util::{StreamExt as _, TryStreamExt as _};
use jiff::Timestamp;

use super::repository::unexpected;
use super::{Protector, primary_of, record};
use crate::Error;
use crate::agents::jobs::KeeperJob;
use crate::agents::stops::record_backup_directory;
use crate::leader::term::Term;

/// The shortest interval at which scheduled backups include the cluster's state.
const STATE_INTERVAL: Duration = Duration::from_hours(1);
const PRUNE_INTERVAL: Duration = Duration::from_hours(24);
/// The number of chunks of the state that are sent to a node at once. Each has 1 MiB at most.
const STATE_CHUNKS: usize = 32;

/// A failure of the work that follows a backup. It is shown with the volume.
#[derive(Debug, thiserror::Error)]
enum MaintenanceError {
    #[error(transparent)]
    Repository(Error),
    #[error("the backup of the cluster's state has failed: {0}")]
    State(#[source] Error),
    #[error("pruning the repository has failed: {0}")]
    Prune(#[source] Error),
}

impl Protector {
    /// Begins to back up a volume.
    pub async fn back_up(
        self: &Arc<Self>,
        name: String,
        request: BackupRequest,
        caller: &Caller,
    ) -> Result<VolumeJob, Error> {
        self.ensure_recorded(&name, caller).await?;
        let this = Arc::clone(self);
        let term = self.core.term();
        self.begin_operation(async move {
            let snapshots = this.back_up_now(&term, &name, Some(request)).await?;
            Ok((snapshots, None))
        })
        .await
    }

    /// Begins to restore a snapshot.
    pub async fn restore(
        self: &Arc<Self>,
        request: Restore,
        caller: Caller,
    ) -> Result<VolumeJob, Error> {
        let target = self
            .core
            .view(|view| request.target(view))
            .map_err(Error::conflict)?;
        self.volumes.check_copy_given_up(&target.name).await?;
        let this = Arc::clone(self);
        let term = self.core.term();
        self.begin_operation(async move {
            let snapshot = this.restore_now(&term, &request, &target, &caller).await?;
            let node = this.core.view(|view| view.node_name(target.node));
            Ok((vec![snapshot], Some(format!("{node}/{}", target.name))))
        })
        .await
    }

    /// Backs up a volume with those that share its pause. Trial restores and the repository's maintenance follow when they
    /// are due. Their failures are shown with the volume. A scheduled backup has no `request`.
    pub(super) async fn back_up_now(
        &self,
        term: &Term,
        name: &str,
        request: Option<BackupRequest>,
    ) -> Result<Vec<Snapshot>, Error> {
        let is_manual = request.is_some();
        let shared = term.protection.repository.read().await;
        let volume = record(&self.core.cluster(), name)?;
        let repository = self.open_repository()?;
        volume.checked_options().map_err(Error::conflict)?;
        let node = primary_of(&self.core.cluster(), &volume)?;
        let began = clock::now();
        let mut sources = self.core.view(|view| backups::sources(view, &volume));
        if let Some(own) = sources.get_mut(name) {
            own.accepts_new_directory = request.is_some_and(|it| it.force);
        }
        let job = Job::Backup(repository.clone(), sources);
        // It keeps the keeper on the node for the later steps.
        let backup = KeeperJob::start(&self.core, term, node, job)?;
        let outcome = backup.outcome().await;
        drop(shared);
        if outcome.is_err() && !is_manual {
            self.free_space(term, node, &repository).await;
        }
        let snapshots = snapshots_in(outcome?)?;
        self.check_current(&repository)?;
        for snapshot in &snapshots {
            // The steps below can take hours, and the next leader would not repeat them.
            let volume = &snapshot.volume;
            let known = record(&self.core.cluster(), volume)?;
            let findings = backups::with_warnings(&known.protection.findings, snapshot);
            self.record_findings(term, volume, findings).await?;
            self.commit_step(term, volume, ProtectionStep::BackedUp(began))
                .await?;
            record_backup_directory(&self.core, term, volume).await?;
        }
        let maintenance = self
            .maintain_repository(term, node, &repository, is_manual)
            .await;
        let mut failure = None;
        for snapshot in &snapshots {
            let volume = &snapshot.volume;
            let trial = self.verify_if_due(term, node, &repository, snapshot).await;
            let trial = trial
                .err()
                .map(|why| format!("the trial restore has failed: {why}"));
            let mut findings = Findings {
                has_failed_trial: trial.is_some(),
                problems: (snapshot.warnings.iter().cloned())
                    .chain(trial)
                    .chain(maintenance.as_ref().err().map(ToString::to_string))
                    .collect(),
            };
            if volume == name {
                failure = findings.problems.first().cloned();
            }
            findings
                .problems
                .extend(snapshot.repository_problem.clone());
            for problem in &findings.problems {
                tracing::warn!(volume, problem, "a backup has a problem");
            }
            self.record_findings(term, volume, findings).await?;
        }
        match failure.filter(|_| is_manual) {
            Some(why) => Err(Error::Conflict(format!(
                "the volume was backed up, but {why}"
            ))),
            None => Ok(snapshots.into_iter().map(describe).collect()),
        }
    }

    /// Fails if the cluster has another repository by now, about which a job's result says nothing.
    fn check_current(&self, repository: &Repository) -> Result<(), Error> {
        match self.open_repository()? == *repository {
            true => Ok(()),
            false => Err(Error::Conflict(
                "the repository was changed meanwhile".to_owned(),
            )),
        }
    }

    async fn record_findings(
        &self,
        term: &Term,
        volume: &str,
        findings: Findings,
    ) -> Result<(), Error> {
        let cluster = self.core.cluster();
        if record(&cluster, volume)?.protection.findings == findings {
            return Ok(());
        }
        self.commit_step(term, volume, ProtectionStep::Found(findings))
            .await
    }

    async fn verify_if_due(
        &self,
        term: &Term,
        node: NodeId,
        repository: &Repository,
        snapshot: &keeper::Snapshot,
    ) -> Result<(), Error> {
        let name = &snapshot.volume;
        let volume = record(&self.core.cluster(), name)?;
        let is_due = |interval| has_passed(clock::now(), volume.protection.verified, interval);
        let has_failed = volume.protection.findings.has_failed_trial;
        if !(snapshot.needs_trial || has_failed || volume.options().verify.is_some_and(is_due)) {
            return Ok(());
        }
        KeeperJob::run(
            &self.core,
            term,
            node,
            Job::Verify(repository.clone(), name.to_owned()),
        )
        .await?;
        self.check_current(repository)?;
        self.commit_step(term, name, ProtectionStep::Verified).await
    }

    /// Saves the cluster's state and prunes the repository, if either is due.
    async fn maintain_repository(
        &self,
        term: &Term,
        node: NodeId,
        repository: &Repository,
        is_manual: bool,
    ) -> Result<(), MaintenanceError> {
        let _guard = term.protection.maintenance.lock().await;
        let stored = self
            .stored_repository()
            .map_err(MaintenanceError::Repository)?;
        let now = clock::now();
        if let Some(key) = &stored.state_key
            && (is_manual || has_passed(now, stored.state_saved, STATE_INTERVAL))
        {
            let saved = self.save_state(term, node, repository, key).await;
            saved.map_err(MaintenanceError::State)?;
        }
        // While other backups run, this is left to the last of them.
        if has_passed(now, stored.pruned, PRUNE_INTERVAL)
            && let Ok(_exclusive) = term.protection.repository.try_write()
        {
            let pruned = async {
                KeeperJob::run(&self.core, term, node, Job::Prune(repository.clone())).await?;
                self.step_repository(term, RepositoryStep::Pruned).await
            };
            pruned.await.map_err(MaintenanceError::Prune)?;
        }
        Ok(())
    }

    /// Prunes after a failed backup, since the repository may be full. That does not replace the regular prune.
    async fn free_space(&self, term: &Term, node: NodeId, repository: &Repository) {
        let mut freed = term.protection.maintenance.lock().await;
        let pruned = self.stored_repository().ok().and_then(|it| it.pruned);
        if has_passed(clock::now(), pruned.max(*freed), PRUNE_INTERVAL)
            && let Ok(_alone) = term.protection.repository.try_write()
        {
            let job = Job::PruneInPlace(repository.clone());
            // If the repository has another problem, the backup reports that.
            if KeeperJob::run(&self.core, term, node, job).await.is_ok() {
                *freed = Some(clock::now());
            }
        }
    }

    async fn save_state(
        &self,
        term: &Term,
        node: NodeId,
        repository: &Repository,
        key: &Sealed,
    ) -> Result<(), Error> {
        let Some(source) = &self.state_source else {
            return Ok(());
        };
        let prefix = RequestId::from_bytes(clock::random_bytes()).to_string();
        let parts = source.0(self.open_state_key(key)?)
            .try_chunks(STATE_CHUNKS)
            .enumerate()
            .map(|(number, chunks)| {
                let chunks = chunks.map_err(|error| Error::Conflict(error.1.to_string()))?;
                Ok((format!("{INBOX}/{prefix}-{number:08}"), chunks.concat()))
            });
        let host = self.rescheduler.host_of(node)?;
        let volume = own_volume(&self.core.cluster_id().to_string());
        self.files.write_to_volume(&host, &volume, parts).await?;
        let job = Job::SaveState(repository.clone(), prefix, backups::state_retention());
        KeeperJob::run(&self.core, term, node, job).await?;
        self.check_current(repository)?;
        self.step_repository(term, RepositoryStep::StateSaved).await
    }

    async fn restore_now(
        &self,
        term: &Term,
        request: &Restore,
        target: &Target,
        caller: &Caller,
    ) -> Result<Snapshot, Error> {
        let job = Job::Restore(
            self.open_repository()?,
            request.volume.clone(),
            request.snapshot.clone(),
        );
        let restored = KeeperJob::start(&self.core, term, target.node, job)?;
        let Outcome::Restored(snapshot, labels) = restored.outcome().await? else {
            return Err(unexpected());
        };
        // The volume may have been lost during the download.
        self.volumes.check_copy_given_up(&target.name).await?;
        // No container gets the volume between its creation and its data.
        let _guard = self.volumes.lock_for_removal(target.node).await;
        let again = Restore {
            to: Some(target.name.clone()),
            node: Some(target.node),
            overwrite: target.overwrite,
            ..request.clone()
        };
        self.core
            .view(|view| again.target(view))
            .map_err(Error::conflict)?;
        let owner = self
            .core
            .view(|view| request.owner(view, target, snapshot.time_millis, &labels));
        let on_behalf = Caller {
            team: owner.map_err(Error::conflict)?,
            ..caller.clone()
        };
        let spec = self
            .core
            .view(|view| request.spec(view, &target.name, labels));
        let installation = Installation {
            volume: target.name.clone(),
            labels: spec.labels.clone().unwrap_or_default(),
            content: Content::Restored {
                job: restored.id.clone(),
                overwrite: target.overwrite,
            },
        };
        if record(&self.core.cluster(), &target.name).is_ok_and(|it| it.protection.hold.is_some()) {
            self.commit_step(term, &target.name, ProtectionStep::BeginRestore)
                .await?;
        }
        KeeperJob::run(&self.core, term, target.node, Job::Install(installation)).await?;
        self.rescheduler
            .host_of(target.node)?
            .reread(ListKind::Volumes)
            .await;
        self.volumes
            .add_volume(spec, Some(target.node), &on_behalf)
            .await?;
        match snapshot.warnings.first() {
            Some(why) => Err(Error::Conflict(format!(
                "volume {} was restored, but {why}",
                target.name
            ))),
            None => Ok(describe(snapshot)),
        }
    }
}

pub(super) fn snapshots_in(outcome: Outcome) -> Result<Vec<keeper::Snapshot>, Error> {
    match outcome {
        Outcome::Snapshots(snapshots) => Ok(snapshots),
        _ => Err(unexpected()),
    }
}

pub(super) fn describe(snapshot: keeper::Snapshot) -> Snapshot {
    Snapshot {
        id: snapshot.id,
        volume: snapshot.volume,
        time: Timestamp::from_millisecond(snapshot.time_millis).unwrap_or_default(),
        bytes: snapshot.bytes,
        added_bytes: snapshot.added_bytes,
    }
}
