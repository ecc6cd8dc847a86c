//! The pre-deploy commands of services. Each runs as a job, which is a service of its own.
//!
//! **Invariant**: a command is due from the commit of its spec, and one commit records its outcome and removes its job. So no
//! change of leader skips or repeats it.

use api_compat::extensions::labels;
use api_compat::swarm::stored_spec;
use flotilla_model::ServiceId;
use serde::{Deserialize, Serialize};

use super::NewService;
use crate::{Change, Cluster, REVISIONS, Refusal, ServiceChange, services};

/// The start of an update's message after a command has failed. The reason follows.
pub const ROLLBACK_PREFIX: &str = "update rolled back: ";

/// The state of a service's pre-deploy command, until it has succeeded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreDeploy {
    /// The run that the service's tasks wait for. Its number is the version that the service had when it became due.
    pub due: Option<u64>,
    /// Why that run has failed.
    pub failure: Option<String>,
    /// The job and its run, which may be an earlier one.
    pub job: Option<(ServiceId, u64)>,
}

/// A step of one run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PreDeployStep {
    /// Creates its job.
    Start(Box<NewService>),
    /// Removes the job. After a failure, the service is rolled back.
    Finish {
        /// The reason for a failure.
        failure: Option<String>,
    },
}

impl Cluster {
    /// Returns the commands that are due, are running or have failed, by service.
    pub fn pre_deploys(&self) -> impl Iterator<Item = (&ServiceId, &PreDeploy)> {
        self.projects.pre_deploys.iter()
    }

    /// Returns one of them.
    pub fn pre_deploy(&self, service: ServiceId) -> Option<&PreDeploy> {
        self.projects.pre_deploys.get(&service)
    }

    /// Returns true if no task may run a service's spec yet.
    pub fn awaits_pre_deploy(&self, service: ServiceId) -> bool {
        self.pre_deploy(service)
            .is_some_and(|command| command.due.is_some())
    }

    /// Returns true if a service only runs the command of another.
    pub fn is_pre_deploy_job(&self, service: ServiceId) -> bool {
        self.pre_deploy_owner(service).is_some()
    }

    /// Returns the service whose command a job runs. A failed deploy may have removed that service.
    pub fn pre_deploy_owner(&self, job: ServiceId) -> Option<ServiceId> {
        self.pre_deploys()
            .find(|(_, command)| command.job.is_some_and(|(id, _)| id == job))
            .map(|(owner, _)| *owner)
    }
}

/// Makes the command of a service due, if it has one.
pub(crate) fn require(cluster: &mut Cluster, id: ServiceId) {
    let service = cluster.service(id).filter(|service| {
        cluster.feature_level() >= REVISIONS
            && stored_spec::label(&service.spec.text, labels::PRE_DEPLOY).is_some()
    });
    set_due(cluster, id, service.map(|service| service.version));
}

/// Lets a service continue without its command. One that is running is not interrupted.
pub(crate) fn cancel(cluster: &mut Cluster, id: ServiceId) {
    set_due(cluster, id, None);
}

/// Makes a service wait for an earlier run again.
pub(super) fn reinstate(cluster: &mut Cluster, id: ServiceId, earlier: PreDeploy) {
    let job = cluster.pre_deploy(id).and_then(|command| command.job);
    store(cluster, id, PreDeploy { job, ..earlier });
}

/// Removes a service at a client's request, and the job of its command, which `docker stack rm` does not see.
pub(crate) fn remove_with_job(cluster: &mut Cluster, id: ServiceId) -> Change {
    if let Some((job, _)) = cluster.pre_deploy(id).and_then(|command| command.job) {
        services::remove_service(cluster, job);
    }
    services::remove_service(cluster, id)
}

pub(crate) fn has_failed(cluster: &Cluster, id: ServiceId) -> bool {
    cluster
        .pre_deploy(id)
        .is_some_and(|command| command.failure.is_some())
}

pub(crate) fn step(
    cluster: &mut Cluster,
    id: ServiceId,
    run: u64,
    step: PreDeployStep,
) -> Result<Change, Refusal> {
    let mut command = cluster.pre_deploy(id).cloned().unwrap_or_default();
    let is_due = command.due == Some(run) && command.failure.is_none();
    match step {
        PreDeployStep::Start(job) if is_due && command.job.is_none() => {
            let team = services::expect_service(cluster, id)?.team.clone();
            command.job = Some((job.id, run));
            job.add(cluster, team)?;
            store(cluster, id, command);
        }
        PreDeployStep::Start(_) => {}
        PreDeployStep::Finish { failure } => {
            if let Some((job, _)) = command.job.take_if(|(_, of)| *of == run) {
                // A superseded run that never began has no outcome.
                if failure.is_some() || cluster.tasks_of(job).any(|task| task.has_ended()) {
                    super::rollouts::note_outcome(cluster, id, run, failure.clone());
                }
                services::remove_service(cluster, job);
            }
            if is_due {
                command.due = failure.is_some().then_some(run);
                command.failure.clone_from(&failure);
            }
            store(cluster, id, command);
            let is_in_rollout = super::rollouts::restart_timeout(cluster, id);
            if let Some(reason) = failure.filter(|_| is_due && !is_in_rollout) {
                roll_back(cluster, id, &reason);
            }
        }
    }
    Ok(Change::Service(id))
}

/// Restores the previous spec. If there is none, or its ports are taken, the service's tasks keep waiting and show the failure.
fn roll_back(cluster: &mut Cluster, id: ServiceId, reason: &str) {
    let Some(service) = cluster.service(id) else {
        return;
    };
    if service
        .previous
        .as_ref()
        .is_some_and(|previous| previous.version != service.spec.version)
    {
        let change = ServiceChange::Rollback {
            why: format!("{ROLLBACK_PREFIX}{reason}"),
            is_automatic: true,
        };
        let _ = services::deploy(cluster, id, service.version, change);
    }
}

fn set_due(cluster: &mut Cluster, id: ServiceId, due: Option<u64>) {
    let job = cluster.pre_deploy(id).and_then(|command| command.job);
    store(
        cluster,
        id,
        PreDeploy {
            due,
            failure: None,
            job,
        },
    );
}

fn store(cluster: &mut Cluster, id: ServiceId, command: PreDeploy) {
    if command != PreDeploy::default() {
        cluster.projects_mut().pre_deploys.insert(id, command);
    } else if cluster.pre_deploy(id).is_some() {
        cluster.projects_mut().pre_deploys.remove(&id);
    }
}
