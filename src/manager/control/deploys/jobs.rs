//! The engine requests of a deploy. Each job checks first that its container still has the role for it.

use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::Host;
use flotilla_model::deploy::{DeployMember, Role};
use flotilla_model::inventory::{Container, RunState};
use flotilla_model::{ContainerId, Placement, RequestId};
use flotilla_planner::deploys::DeployJob;
use flotilla_planner::trial;
use flotilla_runtime::clock;
use flotilla_state::{Command, DeployStep};
use futures_util::future::BoxFuture;

use super::Deploys;
use crate::Error;
use crate::engine_calls::{STOP_TIMEOUT, rename, with_output};
use crate::job_error::JobError;
use crate::leader::term::Term;

/// The time for a client that has just looked up a container's name to finish its request.
const LOOKUP_GRACE: Duration = Duration::from_secs(1);

impl Deploys {
    /// Runs a job.
    pub(crate) fn perform<'a>(
        &'a self,
        term: &'a Arc<Term>,
        host: &'a Arc<Host>,
        job: DeployJob,
        id: ContainerId,
    ) -> BoxFuture<'a, Result<(), JobError>> {
        Box::pin(async move {
            let Some(container) = self.core.fleet.inventory.get(&id) else {
                return Ok(());
            };
            let is_idle = |request: &_| !term.containers.busy.contains(request);
            let Some(request) = container.request.filter(is_idle) else {
                return Ok(());
            };
            // Mark first: later decisions see the mark, and the state read below includes all earlier ones.
            let busy = term.busy_with(request);
            let cluster = term.log.expected();
            let Some(placement) = cluster.placement_of(id) else {
                return Ok(());
            };
            match (job, placement.deploy.as_deref()) {
                (DeployJob::Rename, _) if container.name() != placement.name => {
                    Ok(rename(host, id, &placement.name).await?)
                }
                (DeployJob::Stop, Some(member)) if member.must_stop() => {
                    self.stop(term, host, placement, &container).await
                }
                (DeployJob::Fail, Some(member)) if member.is_successor() => {
                    self.fail(host, placement, member, &container).await
                }
                (DeployJob::Start, Some(member))
                    if member.role == Role::Restored { must_start: true } =>
                {
                    self.start(term, host, request, id).await?;
                    if !member.may_stop_late(clock::now()) {
                        self.step_unless_ended(request, DeployStep::Leave).await?;
                    }
                    Ok(())
                }
                (DeployJob::Start, Some(member))
                    if member.is_successor() && container.state == RunState::Created =>
                {
                    self.until_startable(&container).await?;
                    match self.start(term, host, request, id).await {
                        Err(JobError::Container { source, .. })
                            if matches!(*source, Error::Conflict(_)) =>
                        {
                            // The reconciler may have to keep a service first.
                            drop(busy);
                            Ok(self
                                .fail_start(request, member, &source.to_string())
                                .await?)
                        }
                        outcome => outcome,
                    }
                }
                (DeployJob::Remove, Some(member)) if member.is_retired() => {
                    self.stop(term, host, placement, &container).await?;
                    self.history.keep_replaced_log(&container).await;
                    self.cleanup.remove_container(host, id, true).await?;
                    self.core.commit(Command::Remove { request }).await?;
                    Ok(())
                }
                _ => Ok(()),
            }
        })
    }

    async fn start(
        &self,
        term: &Term,
        host: &Arc<Host>,
        request: RequestId,
        id: ContainerId,
    ) -> Result<(), JobError> {
        let _start = term.containers.first_starts.mark(request);
        let running = false;
        self.core
            .commit(Command::AcquireResources { request, running })
            .await?;
        self.rescheduler.start_container(term, host, id).await
    }

    /// Lets a container's clients finish, and stops it.
    async fn stop(
        &self,
        term: &Term,
        host: &Host,
        placement: &Placement,
        container: &Container,
    ) -> Result<(), JobError> {
        if !container.state.is_up() {
            return Ok(());
        }
        let id = container.id;
        let began = clock::instant();
        if !container.overlay_memberships.is_empty() {
            self.services.deregister(term, id).await;
            tokio::time::sleep(LOOKUP_GRACE).await;
        }
        if let Some(ingress) = &placement.ingress {
            let drain = ingress.drain();
            self.services
                .until_unused(id, || clock::instant() - began < drain)
                .await;
        }
        let request = placement.request;
        let member = placement.deploy.as_deref();
        let may_be_restored = member.is_some_and(DeployMember::is_predecessor);
        if may_be_restored {
            // This is refused after a rollback.
            self.core
                .commit(Command::StepDeploy {
                    request,
                    step: DeployStep::SendStop,
                })
                .await?;
        } else {
            // The role may be one that was proposed and never committed.
            self.core.confirm_leadership().await?;
        }
        let change = host.change(id).await;
        let stopping = host.stop_container(&id, member.and_then(|member| member.stop_seconds));
        let stopped = host.within(STOP_TIMEOUT, stopping).await;
        change.finish(None).await;
        match stopped {
            Err(error) if !error.is_not_found() => return Err(error.into()),
            _ if may_be_restored => {
                self.step_unless_ended(request, DeployStep::StopAnswered)
                    .await?
            }
            _ => {}
        }
        let now = self.core.fleet.inventory.get(&id);
        let is_running = now.is_some_and(|container| container.state.is_up());
        JobError::pending_unless(!is_running, "the container is still running")
    }

    async fn fail(
        &self,
        host: &Host,
        placement: &Placement,
        member: &DeployMember,
        container: &Container,
    ) -> Result<(), JobError> {
        let Some(defect) = trial::defect(container) else {
            return Ok(());
        };
        tracing::warn!(name = member.replica, defect, "rolling back a deploy");
        let reason = with_output(
            host,
            container.id,
            format!("the new {} {defect}", member.replica),
        )
        .await;
        Ok(self
            .step_unless_ended(placement.request, DeployStep::Fail { reason })
            .await?)
    }
}
