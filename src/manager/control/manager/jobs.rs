//! Dispatches background jobs to the components that run them.
//!
//! **Invariant**: every job is idempotent, and checks the current state before it calls an engine.

use std::sync::Arc;

use flotilla_engine::Host;
use flotilla_model::ContainerId;
use flotilla_planner::reconcile::Job;
use flotilla_state::DeferredJob;

use super::Manager;
use crate::cleanup::presence::Presence;
use crate::job_error::JobError;
use crate::leader::term::Term;
use crate::services::secret_upload::remove_files;

impl Manager {
    /// Runs a job.
    pub(super) async fn perform(
        &self,
        term: &Arc<Term>,
        host: &Arc<Host>,
        job: &Job,
    ) -> Result<(), JobError> {
        match job {
            Job::Deferred(job) => self.perform_deferred(host, job).await,
            Job::ConfirmContainer(id) => {
                let is_settled = self.core.fleet.inventory.get(id).is_some()
                    || self.core.cluster().placement_of(*id).is_none()
                    || self.cleanup.confirm(host.info.id, *id).await == Presence::Gone;
                JobError::pending_unless(is_settled, "the container is neither listed nor gone")
            }
            Job::Recreate(request) => self.rescheduler.recreate(term, host, *request).await,
            Job::CheckReplacement(id) => self.rescheduler.check_replacement(term, *id).await,
            Job::Start(id) => {
                host.starts
                    .take(Box::pin(self.start(term, host, *id)))
                    .await
            }
            Job::Restart { container, run } => {
                Box::pin(self.rescheduler.restart(term, host, *container, *run)).await
            }
            Job::RestartUnhealthy(id) => {
                Box::pin(self.containers.restart_unhealthy(term, host, *id)).await
            }
            Job::Deploy(job, id) => self.deploys.perform(term, host, *job, *id).await,
            Job::RemoveOrphan(id) => self.cleanup.remove_container(host, *id, false).await,
            Job::RevertRename(id) => self.containers.revert_rename(host, *id).await,
            Job::RevertStart(id) => self.containers.revert_start(host, *id).await,
            Job::RenameSuperseded(id) => self.cleanup.name_superseded(host, *id).await,
            Job::StopSuperseded(id) => self.cleanup.stop_superseded(host, *id).await,
            Job::CheckReplaced(request) => self.cleanup.check_replaced(host, *request).await,
            Job::StopTask(id) => self.services.stop_task(term, host, *id).await,
            Job::RemoveTask(id) => self.services.remove_task(host, *id).await,
            Job::RemoveFiles(task) => Ok(remove_files(host, *task).await?),
            Job::RemoveNetwork(id) => {
                self.networks
                    .remove_orphaned_network(host, *id, false)
                    .await
            }
            Job::EnsureOverlay(id) => self.networks.complete_segment(host, *id).await,
            Job::ReplaceSwitch(id, switch) => {
                self.networks.replace_switch(host, *id, *switch).await
            }
            Job::RemoveSwitchImage => self.networks.remove_switch_image(host).await,
            Job::ConfirmVolumes => self.volumes.confirm_volumes(host).await,
            Job::RemoveStrayVolume(name) => self.volumes.remove_stray_volume(host, name).await,
            Job::KeepStrayVolume(name) => self.volumes.keep_stray_volume(host, name).await,
            Job::Untag(stale) => self.images.untag(term, host, stale).await,
            Job::MoveVolumes(id) => self.rescheduler.move_volumes(term, host, *id).await,
        }
    }

    async fn start(
        &self,
        term: &Arc<Term>,
        host: &Arc<Host>,
        id: ContainerId,
    ) -> Result<(), JobError> {
        // While this job waited for a commit or for other starts, its task may have ended and released its resources.
        let cluster = term.log.expected();
        let placement = cluster.placement_of(id);
        let Some(placement) = placement.filter(|one| one.should_be_running()) else {
            return Ok(());
        };
        let request = placement.request;
        // Mark first: a later stop sees the mark, and an earlier one has made the container busy.
        let _first_start = term.containers.first_starts.mark(request);
        if !placement.belongs_to_task() && term.containers.busy.contains(&request) {
            return Ok(());
        }
        let _starting = term.containers.starting.mark(request);
        // A starting task may already be running, so its service is reconciled only once the result is known.
        let _busy = placement.belongs_to_task().then(|| term.busy_with(request));
        self.rescheduler.start_container(term, host, id).await
    }

    async fn perform_deferred(&self, host: &Arc<Host>, job: &DeferredJob) -> Result<(), JobError> {
        match job {
            DeferredJob::RemoveContainer { request } => {
                self.services.drain_moved(*request).await;
                return self.cleanup.complete_deferred_removal(host, *request).await;
            }
            DeferredJob::Disconnect { request, network } => {
                return Ok(self
                    .networks
                    .complete_disconnect(host, *request, *network)
                    .await?);
            }
            DeferredJob::RemoveHelpers => self.rescheduler.remove_helpers(host).await,
            DeferredJob::RemoveVolume { name } => {
                let removed = self.volumes.remove_deferred_volume(host, name).await;
                if removed.is_err() && host.is_up() {
                    // A late create may have added a helper with this volume after its move was cleaned up.
                    self.rescheduler.remove_helpers(host).await?;
                }
                removed
            }
            DeferredJob::RemoveImage { image, removal } => {
                self.images
                    .remove_deferred_image(host, image, removal)
                    .await
            }
        }?;
        self.core.finish_deferred(host.info.id, job.clone()).await
    }
}
