//! Commits the outcomes of rollouts, and the steps of pre-deploy commands. [`flotilla_planner::rollouts`] decides them.

use std::time::Duration;

use api_compat::swarm::pre_deploy::job_spec;
use flotilla_model::revision::{Author, ProjectKey};
use flotilla_model::{RequestId, Service, ServiceId};
use flotilla_planner::rollouts::pre_deploy::{self, Next};
use flotilla_planner::rollouts::progress::{self, Verdict};
use flotilla_planner::rollouts::{RolloutFailure, images};
use flotilla_runtime::clock;
use flotilla_state::projects::{PreDeployStep, Rollout, RolloutStep};
use flotilla_state::{Cluster, Command};

use super::Projects;
use crate::Error;
use crate::background::Periodic;
use crate::engine_calls::with_output;
use crate::leader::term::Term;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// The background task that follows the rollouts of stacks and the pre-deploy commands.
pub(super) struct Rollouts<'a> {
    pub(super) projects: &'a Projects,
    pub(super) term: &'a Term,
}

impl Periodic for Rollouts<'_> {
    const NAME: &'static str = "rollouts";
    type Error = Error;

    fn pause(&self) -> Duration {
        PROGRESS_INTERVAL
    }

    async fn until_due(&mut self) {
        let has_work = |cluster: &Cluster| {
            cluster.rollouts().next().is_some()
                || cluster
                    .pre_deploys()
                    .any(|(_, command)| command.failure.is_none())
        };
        self.projects.core.until_state(has_work).await;
        tokio::time::sleep(self.pause()).await;
    }

    async fn run(&mut self) -> Result<(), Error> {
        let projects = self.projects;
        let core = &self.projects.core;
        let cluster = core.cluster();
        let mut outcome = Ok(());
        for (service, command) in cluster.pre_deploys() {
            if let Some(next) =
                core.view_of(&cluster, |view| pre_deploy::decide(view, *service, command))
            {
                outcome = projects
                    .step_pre_deploy(&cluster, *service, next)
                    .await
                    .and(outcome);
            }
        }
        for (stack, rollout) in cluster.rollouts().filter(|(project, _)| project.is_stack) {
            let term_age = clock::instant() - self.term.began;
            if let Some(verdict) =
                core.view_of(&cluster, |view| progress::decide(view, rollout, term_age))
            {
                outcome = projects
                    .conclude(stack, rollout, verdict)
                    .await
                    .and(outcome);
            }
        }
        outcome.inspect_err(|error| tracing::warn!(%error, "failed to commit a step of a rollout"))
    }
}

impl Projects {
    /// Ends a rollout, and records the revision that it has led to.
    pub async fn finish(
        &self,
        project: &ProjectKey,
        rollout: &Rollout,
        failure: Option<String>,
    ) -> Result<(), Error> {
        let restored = rollout.restores.filter(|_| failure.is_none());
        self.mark(
            project,
            Author {
                identity: rollout.caller.identity.clone(),
                restored,
            },
            None,
        );
        self.step(project, rollout, RolloutStep::Finish(failure))
            .await?;
        self.record(project).await.map(drop)
    }

    /// Returns the reason for a failure, with the end of its container's log.
    pub async fn explain(&self, failure: RolloutFailure) -> String {
        let fleet = &self.core.fleet;
        let found = failure
            .container
            .and_then(|id| Some((fleet.host(&fleet.inventory.get(&id)?.host.id)?, id)));
        match found {
            Some((host, id)) => with_output(&host, id, failure.reason).await,
            None => failure.reason,
        }
    }

    async fn conclude(
        &self,
        stack: &ProjectKey,
        rollout: &Rollout,
        verdict: Verdict,
    ) -> Result<(), Error> {
        let reason = match verdict {
            Verdict::Succeeded => {
                let failure = rollout
                    .failure
                    .as_ref()
                    .map(|reason| format!("{stack} was rolled back: {reason}"));
                return self.finish(stack, rollout, failure).await;
            }
            Verdict::Failed(failure) => self.explain(failure).await,
            Verdict::TimedOut(services) => self.timeout_reason(rollout, &services),
        };
        if let Some(first) = &rollout.failure {
            let failure = format!(
                "{first}\nThe former specs of {stack} were restored, but they do not run either: {reason}"
            );
            return self.finish(stack, rollout, Some(failure)).await;
        }
        tracing::warn!(
            stack = stack.name,
            reason = reason.lines().next(),
            "rolling back a stack"
        );
        // The update itself may have pulled a tag.
        for (service, text) in self.core.view(|view| images::pinned_specs(view, rollout)) {
            self.step(stack, rollout, RolloutStep::Pin(service, text))
                .await?;
        }
        self.step(stack, rollout, RolloutStep::Revert(reason)).await
    }

    fn timeout_reason(&self, rollout: &Rollout, services: &[ServiceId]) -> String {
        let cluster = self.core.cluster();
        let states = self.core.view(|view| progress::describe(view, rollout));
        let line = |id: &ServiceId| {
            let name = &cluster.service(*id)?.name;
            let job = cluster.pre_deploy(*id).and_then(|command| command.job);
            let waiting = cluster
                .tasks_of(job.map_or(*id, |(job, _)| job))
                .find(|task| task.is_waiting());
            let why = waiting
                .and_then(|task| self.services.why_task_waits(task))
                .or(states.get(name).cloned())?;
            Some(format!("\n  {name}: {why:.500}"))
        };
        format!(
            "there was no progress for {} seconds{}",
            rollout.timeout_seconds,
            String::from_iter(services.iter().filter_map(line))
        )
    }

    async fn step(
        &self,
        project: &ProjectKey,
        rollout: &Rollout,
        step: RolloutStep,
    ) -> Result<(), Error> {
        self.core
            .commit(Command::StepRollout {
                project: project.clone(),
                id: rollout.id,
                step,
            })
            .await
            .map(drop)
    }

    async fn step_pre_deploy(
        &self,
        cluster: &Cluster,
        service: ServiceId,
        next: Next,
    ) -> Result<(), Error> {
        let (run, failure) = match (next, cluster.service(service)) {
            (Next::Finish(run, Some(failure)), _) => (run, Some(self.explain(failure).await)),
            (Next::Finish(run, None), _) | (Next::Start(run), None) => (run, None),
            (Next::Start(run), Some(owner)) => match self.start_job(cluster, owner, run).await {
                Err(error @ (Error::Refused(_) | Error::Rejected(_) | Error::Conflict(_))) => (
                    run,
                    Some(format!(
                        "the pre-deploy command of {} cannot run: {error}",
                        owner.name
                    )),
                ),
                outcome => return outcome,
            },
        };
        self.core
            .commit(Command::StepPreDeploy {
                service,
                run,
                step: PreDeployStep::Finish { failure },
            })
            .await
            .map(drop)
    }

    async fn start_job(&self, cluster: &Cluster, owner: &Service, run: u64) -> Result<(), Error> {
        let name = pre_deploy::job_name(&owner.name, owner.id);
        let spec = job_spec(&owner.spec.text, &name).map_err(Error::Rejected)?;
        let request = RequestId::from_bytes(clock::random_bytes());
        let auth = self.services.registry_auth(owner);
        // The service need not be in a stack. Only the team matters for a new service.
        let scope = ProjectKey {
            name: owner.name.clone(),
            is_stack: true,
            team: owner.team.clone(),
        };
        let job = self.with_planner(&scope, |planner| {
            planner.new_service(cluster, request, &spec, auth.as_deref())
        })?;
        self.core
            .commit(Command::StepPreDeploy {
                service: owner.id,
                run,
                step: PreDeployStep::Start(Box::new(job)),
            })
            .await
            .map(drop)
    }
}
