//! Runs the pre-deploy commands of services. [`flotilla_planner::rollouts::pre_deploy`] decides their steps.

use std::time::Duration;

use api_compat::swarm::pre_deploy::job_spec;
use flotilla_model::revision::ProjectKey;
use flotilla_model::{RequestId, Service, ServiceId};
use flotilla_planner::rollouts::pre_deploy::{self, Next};
use flotilla_runtime::clock;
use flotilla_state::projects::PreDeployStep;
use flotilla_state::{Cluster, Command};

use super::Projects;
use crate::Error;
use crate::background::Periodic;

const INTERVAL: Duration = Duration::from_millis(500);

/// The background task that follows the commands.
pub(super) struct PreDeploys<'a>(pub(super) &'a Projects);

impl Periodic for PreDeploys<'_> {
    const NAME: &'static str = "pre-deploy";
    type Error = Error;

    fn pause(&self) -> Duration {
        INTERVAL
    }

    async fn until_due(&mut self) {
        let has_work =
            |cluster: &Cluster| cluster.pre_deploys().any(|(_, it)| it.failure.is_none());
        self.0.core.until_state(has_work).await;
        tokio::time::sleep(self.pause()).await;
    }

    async fn run(&mut self) -> Result<(), Error> {
        let core = &self.0.core;
        let cluster = core.cluster();
        let mut outcome = Ok(());
        for (service, command) in cluster.pre_deploys() {
            if let Some(next) =
                core.view_of(&cluster, |view| pre_deploy::decide(view, *service, command))
            {
                let step = self.0.step_pre_deploy(&cluster, *service, next);
                outcome = step.await.and(outcome);
            }
        }
        outcome.inspect_err(
            |error| tracing::warn!(%error, "failed to commit a step of a pre-deploy command"),
        )
    }
}

impl Projects {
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
