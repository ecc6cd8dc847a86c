//! The steps that a client's requests commit during a deploy, and what their responses wait for.

use std::time::Duration;

use flotilla_model::deploy::ComposeService;
use flotilla_model::{Caller, RequestId};
use flotilla_planner::deploys::{observed, requests};
use flotilla_planner::view::View;
use flotilla_runtime::clock;
use flotilla_runtime::wait::poll_until;
use flotilla_state::{Command, DeployStep};

use super::Deploys;
use crate::Error;
use crate::agents::stops::keep_stopped;
use crate::engine_calls::STOP_TIMEOUT;

/// The interval at which a request checks on the containers of its deploy, which are on several nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a list waits. That is enough for the rollback of a client that was killed between a create and its rename.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a response waits until retired containers are gone, and restored ones run.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a start waits for the outcome. The reconciler decides it earlier.
const OUTCOME_TIMEOUT: Duration = Duration::from_hours(7);

impl Deploys {
    /// Waits until a project has one container for each replica. Every Compose command begins with a list, so the requests that
    /// follow are not those of a client whose deploy was rolled back. Returns the error for such a client, if it has had none yet.
    pub async fn before_list(&self, project: &str, caller: &Caller) -> Option<String> {
        let is_stable =
            || !requests::is_in_transition(&self.core.cluster(), caller, project, clock::now());
        let _ = tokio::time::timeout(LIST_TIMEOUT, poll_until(POLL_INTERVAL, is_stable)).await;
        let cluster = self.core.cluster();
        let mut failures = Vec::from_iter(requests::unnoticed_failures(&cluster, clock::now()));
        failures.retain(|failure| {
            failure.service.project == project && caller.sees(failure.service.team.as_ref())
        });
        for failure in &failures {
            let service = failure.service.clone();
            self.core
                .log_failure(self.core.commit(Command::NoticeRollback { service }).await);
        }
        failures
            .last()
            .map(|failure| requests::failure_message(failure))
    }

    /// Acknowledges the stop or the removal of a predecessor. Returns once it has stopped and given up its name, as far as the
    /// step requires that.
    pub async fn acknowledge(
        &self,
        request: RequestId,
        step: DeployStep,
        caller: &Caller,
    ) -> Result<(), Error> {
        self.core
            .commit_for(
                request,
                caller.clone(),
                Command::StepDeploy { request, step },
            )
            .await?;
        self.wait(STOP_TIMEOUT, |view| {
            let Some((placement, member)) = view.cluster.in_deploy(request) else {
                return true;
            };
            observed(view, placement).is_none_or(|container| {
                container.name() == placement.name
                    && !(member.must_stop() && container.state.is_up())
            })
        })
        .await
    }

    /// Waits until no predecessor runs that has to stop first.
    pub async fn until_startable(&self, service: &ComposeService) -> Result<(), Error> {
        self.wait(STOP_TIMEOUT, |view| {
            !requests::has_stopping_predecessor(view, service)
        })
        .await?;
        // A keeper that has stopped one for a copy of its volume would start it again.
        let cluster = self.core.cluster();
        let stopped = Vec::from_iter(
            cluster
                .deploy_of(service)
                .filter(|(_, member)| member.must_stop()),
        );
        for (placement, _) in stopped {
            if let Some((host, id)) = self
                .core
                .fleet
                .host(&placement.node)
                .zip(placement.container)
            {
                keep_stopped(&self.core, &host, id).await?;
            }
        }
        Ok(())
    }

    /// Waits for the outcome of a started successor's deploy, unless the client has more successors to start.
    pub async fn until_decided(
        &self,
        request: RequestId,
        service: &ComposeService,
    ) -> Result<(), Error> {
        let is_open = |view: &View<'_>| {
            view.cluster
                .in_deploy(request)
                .is_some_and(|(_, member)| member.is_successor())
        };
        let may_continue = |view: &View<'_>| {
            !is_open(view) || requests::has_unstarted_successor(view, service, request)
        };
        self.wait(OUTCOME_TIMEOUT, may_continue).await?;
        if !self.core.view(is_open) {
            self.until_cleaned_up(service).await;
        }
        Ok(())
    }

    /// Waits until the outcome of a service's deploy is carried out. It is final, so the client gets it after a timeout too.
    pub async fn until_cleaned_up(&self, service: &ComposeService) {
        let _ = self
            .wait(CLEANUP_TIMEOUT, |view| {
                !requests::is_cleaning_up(view, service)
            })
            .await;
    }

    /// Waits for a condition. Fails when the term ends, so that the request is repeated at the next leader.
    async fn wait(
        &self,
        timeout: Duration,
        condition: impl Fn(&View<'_>) -> bool,
    ) -> Result<(), Error> {
        let term = self.core.term();
        let is_over = || term.ensure_current().is_err() || self.core.view(&condition);
        let waited = tokio::time::timeout(timeout, poll_until(POLL_INTERVAL, is_over)).await;
        term.ensure_current()?;
        waited.map_err(|_| {
            Error::Conflict("the deploy is still waiting for an engine: try again".to_owned())
        })
    }
}
