//! The steps that a client's requests commit during a deploy, and what their responses wait for.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::hidden::without_values;
use flotilla_model::deploy::{ComposeService, DeployMember};
use flotilla_model::inventory::{Container, RunState};
use flotilla_model::{Caller, Placement, RequestId};
use flotilla_planner::deploys::{
    membership, must_stop_for, observed, own_data, requests, service_of,
};
use flotilla_planner::view::View;
use flotilla_runtime::clock;
use flotilla_runtime::wait::poll_until;
use flotilla_state::projects::RolloutStep;
use flotilla_state::{Command, DeployStep};

use super::{Deploys, Project};
use crate::agents::stops::keep_stopped;
use crate::engine_calls::STOP_TIMEOUT;
use crate::{Error, Mark};

/// The interval at which a request checks on the containers of its deploy, which are on several nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a list waits. That is enough for the rollback of a client that was killed between a create and its rename.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a response waits until retired containers are gone, and restored ones run.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a start waits for the outcome. The reconciler decides it earlier.
const OUTCOME_TIMEOUT: Duration = Duration::from_hours(7);
/// The time in which Compose notices that a job has ended.
const JOB_POLL_TIME: Duration = Duration::from_secs(1);
/// How long the stop of a container waits for a create, which would show that it is part of an `up`.
const CREATE_DELAY: Duration = Duration::from_millis(500);
/// How long a start waits until all hosts send clients to the new version.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(3);

impl Deploys {
    /// Waits until a project has one container for each replica. Every Compose command begins with a list, so the requests that
    /// follow are not those of a client whose deploy was rolled back. Returns the error for such a client, if it has had none yet,
    /// or for one that would miss a new container.
    pub async fn before_list(&self, project: &str, caller: &Caller) -> Option<String> {
        self.core
            .schedule(|scheduler, _| scheduler.plans.forget(project));
        self.notice(project, caller).await;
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
        let rollback = failures.last().map(|it| requests::failure_message(it));
        rollback.or_else(|| {
            let name = self
                .core
                .view(|view| requests::unseen_successor(view, caller, project))?;
            Some(format!(
                "this manager cannot reach the node of {name}: try again"
            ))
        })
    }

    /// Tells a project's deploy that no more containers will join it, and waits until it has ended if it only waited for those.
    async fn notice(&self, project: &str, caller: &Caller) {
        let noticed = async {
            loop {
                let cluster = self.core.cluster();
                let growing = requests::completed_by_list(&cluster, caller, project);
                if let Some((project, rollout)) = growing {
                    let command = Command::StepRollout {
                        project: project.clone(),
                        id: rollout.id,
                        step: RolloutStep::Complete,
                    };
                    if let Err(error) = self.core.commit(command).await {
                        return self.core.log_failure::<()>(Err(error));
                    }
                }
                if !self
                    .core
                    .view(|view| requests::is_in_transition(view, caller, project))
                {
                    return;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(LIST_TIMEOUT, noticed).await;
    }

    /// Ends a project's deploy now if it has passed, because a client has begun something else.
    pub async fn conclude(&self, project: &str, caller: &Caller) {
        let cluster = self.core.cluster();
        let first = cluster.deploys_in(project).find(|(placement, member)| {
            member.is_undecided() && caller.sees(placement.team.as_ref())
        });
        if first.is_some_and(|(_, member)| requests::has_passed(&cluster, &member.service)) {
            self.notice(project, caller).await;
        }
    }

    /// Waits until a container with this name can be created without harm to an earlier deploy. While the result is kept, the stop
    /// of a container in that project waits to see whether a deploy begins.
    pub async fn before_create(
        &self,
        service: &ComposeService,
        name: &str,
    ) -> Result<Mark<Project>, Error> {
        let mark = self.creating.mark(project_of(service));
        if self.core.view(|view| requests::would_kill_job(view, name)) {
            self.wait(OUTCOME_TIMEOUT, |view| {
                !requests::would_kill_job(view, name)
            })
            .await?;
            tokio::time::sleep(JOB_POLL_TIME).await;
        }
        let is_released = |view: &View<'_>| !requests::is_releasing(view, service);
        let _ = self.wait(CLEANUP_TIMEOUT, is_released).await;
        Ok(mark)
    }

    /// Makes a container that Compose is stopping a predecessor, if that belongs to an `up` which begins a deploy. While the result
    /// is kept, no new container of the project starts: it may need the data, and this delay must not make them overlap.
    pub async fn spare(&self, placement: &Placement) -> Result<Option<Mark<Project>>, Error> {
        let step = || self.core.view(|view| membership::spare(view, placement));
        let Some(DeployStep::Spare { service, .. }) = &step() else {
            return Ok(None);
        };
        let mark = self.stopping.mark(project_of(service));
        let mut last_create = clock::instant();
        let expects_create = || {
            self.core.schedule(|scheduler, view| {
                observed(view, placement).is_some_and(|it| {
                    scheduler
                        .plans
                        .expects_create(&service.project, it, view.now)
                })
            })
        };
        let is_known = || {
            if self.creating.contains(&project_of(service))
                || self.core.view(|view| requests::is_replacing(view, service))
            {
                last_create = clock::instant();
            }
            self.core.cluster().is_deploy_growing(service)
                || (clock::instant() - last_create > CREATE_DELAY && !expects_create())
        };
        let _ = tokio::time::timeout(LIST_TIMEOUT, poll_until(POLL_INTERVAL, is_known)).await;
        if let Some(step) = step().filter(|_| self.core.cluster().is_deploy_growing(service)) {
            self.step_unless_ended(placement.request, step).await?;
        }
        Ok(Some(mark))
    }

    /// Fails the deploy of a successor that has not started. A service with its own data is kept first, if it is about to be.
    pub async fn fail_start(
        &self,
        request: RequestId,
        member: &DeployMember,
        error: &str,
    ) -> Result<(), Error> {
        let replica = &member.replica;
        let reason = format!(
            "the new {replica} did not start: {:.2000}",
            without_values(error)
        );
        let is_kept = |view: &View<'_>| !own_data::is_keeping(view, &member.service);
        let _ = self.wait(LIST_TIMEOUT, is_kept).await;
        self.step_unless_ended(request, DeployStep::Fail { reason })
            .await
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

    /// Stops the predecessors that must not run beside a container, and waits for that.
    pub async fn until_startable(&self, container: &Container) -> Result<(), Error> {
        let service = self.core.view(|view| service_of(view, container));
        if let Some(service) = service.filter(|_| container.state == RunState::Created) {
            let project = project_of(&service);
            let _ =
                tokio::time::timeout(STOP_TIMEOUT, self.stopping.until_unmarked(&project)).await;
        }
        let must_give_up = |view: &View<'_>| requests::must_give_up_name(view, container);
        if let Some(request) = container.request.filter(|_| self.core.view(must_give_up)) {
            self.step_and_rename(request, DeployStep::Withhold).await?;
        }
        let blockers = |view: &View<'_>| {
            let all = must_stop_for(view, container).into_iter();
            Vec::from_iter(
                all.map(|(placement, member)| (Arc::clone(placement), member.stops_late)),
            )
        };
        let is_serving = |view: &View<'_>| blockers(view).iter().any(|(_, is_serving)| *is_serving);
        // Another predecessor may join meanwhile.
        loop {
            for (placement, is_serving) in self.core.view(blockers) {
                if is_serving {
                    self.step_unless_ended(placement.request, DeployStep::Yield)
                        .await?;
                }
            }
            self.wait(STOP_TIMEOUT, |view| {
                let has_stopped =
                    |it: &Placement| observed(view, it).is_some_and(|it| !it.state.is_up());
                is_serving(view) || blockers(view).iter().all(|(it, _)| has_stopped(it))
            })
            .await?;
            if !self.core.view(is_serving) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // A keeper that has stopped one for a copy of its volume would start it again.
        for (placement, _) in self.core.view(blockers) {
            let host = self.core.fleet.host(&placement.node);
            if let Some((host, id)) = host.zip(placement.container) {
                keep_stopped(&self.core, &host, id).await?;
            }
        }
        Ok(())
    }

    /// Waits for the outcome of a started successor's deploy, unless the client has more successors to start. After a success, it
    /// waits until new clients reach the successors, but not for the old containers to go.
    pub async fn until_decided(
        &self,
        request: RequestId,
        service: &ComposeService,
    ) -> Result<(), Error> {
        self.wait(OUTCOME_TIMEOUT, |view| {
            !requests::is_start_pending(view, service, request)
        })
        .await?;
        let cluster = self.core.cluster();
        let members = Vec::from_iter(cluster.deploy_of(service));
        if members
            .iter()
            .any(|(_, it)| it.is_undecided() && !it.is_switched)
        {
            return Ok(());
        }
        let term = self.core.term();
        let networks = members.iter().flat_map(|(it, _)| &it.networks);
        let overlays =
            networks.filter(|id| cluster.network(**id).is_some_and(|it| it.is_overlay()));
        let overlays = Vec::from_iter(BTreeSet::from_iter(overlays.copied()));
        let switched = async {
            if members.iter().any(|(it, _)| it.ingress.is_some()) {
                term.agents.until_updated().await;
            }
            if !overlays.is_empty() {
                term.networks.switches.until_updated(&overlays).await;
            }
        };
        let _ = tokio::time::timeout(SWITCH_TIMEOUT, switched).await;
        self.until_renamed(service).await;
        Ok(())
    }

    /// Waits until a project's containers have the names that its deploy has chosen.
    pub(crate) async fn until_renamed(&self, service: &ComposeService) {
        let is_renamed = |view: &View<'_>| !requests::is_renaming(view, service);
        let _ = self.wait(LIST_TIMEOUT, is_renamed).await;
    }

    /// Waits until the outcome of a deploy is carried out. It is final, so the client gets it after a timeout too.
    pub async fn until_cleaned_up(&self, service: &ComposeService) {
        let _ = self
            .wait(CLEANUP_TIMEOUT, |view| {
                !requests::is_cleaning_up(view, service)
            })
            .await;
    }

    /// Commits a step that renames a container, and waits until its engine has followed.
    pub async fn step_and_rename(&self, request: RequestId, step: DeployStep) -> Result<(), Error> {
        self.step_unless_ended(request, step).await?;
        self.wait(STOP_TIMEOUT, |view| {
            let placement = view.cluster.placement(request);
            placement.is_none_or(|it| observed(view, it).is_none_or(|own| own.name() == it.name))
        })
        .await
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

fn project_of(service: &ComposeService) -> Project {
    (service.project.clone(), service.team.clone())
}
