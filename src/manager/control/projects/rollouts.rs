//! Commits the outcomes of rollouts. [`flotilla_planner::rollouts`] decides them.

use std::sync::Arc;

use flotilla_model::deploy::ComposeService;
use flotilla_model::revision::{Author, ProjectKey};
use flotilla_model::{RequestId, ServiceId};
use flotilla_planner::deploys::requests;
use flotilla_planner::rollouts::progress::{self, Verdict};
use flotilla_planner::rollouts::{RolloutFailure, images};
use flotilla_runtime::clock;
use flotilla_state::Command;
use flotilla_state::projects::{Rollout, RolloutStep};

use super::Projects;
use crate::Error;
use crate::engine_calls::with_output;
use crate::leader::passes::Pass;
use crate::leader::term::Term;

impl Projects {
    /// Acts on the verdict of a rollout in the background, since that may need a container's log.
    pub(crate) fn spawn_conclusion(self: &Arc<Self>, term: &Arc<Term>, id: RequestId) {
        let projects = Arc::clone(self);
        let term_age = clock::instant() - term.began;
        term.spawn_pass(Pass::Conclusion(id), async move {
            let core = &projects.core;
            let cluster = core.cluster();
            let (project, rollout) = cluster.rollout_with(id)?;
            let verdict = core.view_of(&cluster, |view| {
                progress::decide(view, project, rollout, term_age)
            })?;
            if let Err(error) = Box::pin(projects.conclude(project, rollout, verdict)).await {
                tracing::warn!(%error, "failed to commit a step of a rollout");
            }
            None
        });
    }

    /// Ends a rollout, and records the revision that it has led to.
    async fn finish(
        &self,
        project: &ProjectKey,
        rollout: &Rollout,
        failure: Option<String>,
    ) -> Result<(), Error> {
        let author = Author {
            identity: rollout.caller.identity.clone(),
            restored: rollout.restores.filter(|_| failure.is_none()),
        };
        if !author.identity.is_empty() {
            self.mark(project, author, None);
        }
        self.step(project, rollout, RolloutStep::Finish(failure))
            .await?;
        self.record(project).await.map(drop)
    }

    /// Returns the reason for a failure, with the end of its container's log.
    pub(super) async fn explain(&self, failure: RolloutFailure) -> String {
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
        project: &ProjectKey,
        rollout: &Rollout,
        verdict: Verdict,
    ) -> Result<(), Error> {
        let reason = match verdict {
            Verdict::Succeeded if !project.is_stack => {
                let service = ComposeService::any_of(project);
                self.deploys.until_cleaned_up(&service).await;
                self.deploys.until_renamed(&service).await;
                let undone = (rollout.failure.as_ref())
                    .map(|reason| format!("the rollback of {project} was undone: {reason}"));
                let unstarted = self.core.view(|view| requests::unstarted(view, &service));
                let failure =
                    undone.or(unstarted.map(|name| format!("{name} has not started again")));
                return self.finish(project, rollout, failure).await;
            }
            Verdict::Failed(failure) if !project.is_stack => {
                let failure = format!("the rollback of {project} has stopped: {}", failure.reason);
                return self.finish(project, rollout, Some(failure)).await;
            }
            Verdict::Succeeded => {
                let failure = rollout
                    .failure
                    .as_ref()
                    .map(|reason| format!("{project} was rolled back: {reason}"));
                return self.finish(project, rollout, failure).await;
            }
            Verdict::Failed(failure) => self.explain(failure).await,
            Verdict::TimedOut(services) => self.timeout_reason(rollout, &services),
        };
        if let Some(first) = &rollout.failure {
            let failure = format!(
                "{first}\nThe former specs of {project} were restored, but they do not run either: {reason}"
            );
            return self.finish(project, rollout, Some(failure)).await;
        }
        tracing::warn!(
            stack = project.name,
            reason = reason.lines().next(),
            "rolling back a stack"
        );
        // The update itself may have pulled a tag.
        for (service, text) in self.core.view(|view| images::pinned_specs(view, rollout)) {
            self.step(project, rollout, RolloutStep::Pin(service, text))
                .await?;
        }
        self.step(project, rollout, RolloutStep::Revert(reason))
            .await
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

    /// Commits a step of a rollout. It has no effect once that has ended.
    pub async fn step(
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
}
