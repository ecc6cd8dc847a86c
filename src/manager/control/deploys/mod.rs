//! Carries out the deploys that [`flotilla_planner::deploys`] decides: `requests` for clients, and `jobs` for the reconciler.
//!
//! **Invariant**: a request only commits a step and waits. The deploy ends in the same way if its client or its leader is gone.

mod jobs;
mod requests;

use std::sync::Arc;

use flotilla_model::{RequestId, TeamName};
use flotilla_state::{Command, DeployStep, Refusal};

use crate::{Cleanup, Core, Error, History, InProgress, Rescheduler, Services};

/// The name and the owner of a project.
type Project = (String, Option<TeamName>);

/// Replaces the containers of Compose projects.
#[derive(Debug)]
pub struct Deploys {
    core: Arc<Core>,
    history: Arc<History>,
    cleanup: Arc<Cleanup>,
    services: Arc<Services>,
    rescheduler: Arc<Rescheduler>,
    /// The projects in which a create is in progress that may begin a deploy.
    creating: InProgress<Project>,
    /// The projects in which Compose's stop of a container is being delayed or carried out.
    stopping: InProgress<Project>,
}

impl Deploys {
    pub(crate) fn new(
        core: &Arc<Core>,
        history: &Arc<History>,
        cleanup: &Arc<Cleanup>,
        services: &Arc<Services>,
        rescheduler: &Arc<Rescheduler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            history: Arc::clone(history),
            cleanup: Arc::clone(cleanup),
            services: Arc::clone(services),
            rescheduler: Arc::clone(rescheduler),
            creating: InProgress::default(),
            stopping: InProgress::default(),
        })
    }

    /// Commits a step, unless the deploy has ended meanwhile.
    pub async fn step_unless_ended(
        &self,
        request: RequestId,
        step: DeployStep,
    ) -> Result<(), Error> {
        match self
            .core
            .commit(Command::StepDeploy { request, step })
            .await
        {
            Ok(_)
            | Err(Error::Refused(
                Refusal::DeployChanged { .. } | Refusal::NoSuchPlacement { .. },
            )) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
