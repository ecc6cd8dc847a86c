//! Decides when a service's pre-deploy command runs, and what waits for it.
//!
//! **Invariant**: a service has one such job at a time, and one that has a node is never interrupted.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::extensions::labels::PRE_DEPLOY;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Service, ServiceId};
use flotilla_state::Cluster;
use flotilla_state::projects::{PreDeploy, Rollout};

use super::RolloutFailure;
use crate::view::View;

/// The next step, with the number of its run.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// Create the job.
    Start(u64),
    /// Record its outcome.
    Finish(u64, Option<RolloutFailure>),
}

/// Returns the next step for a service's command.
pub fn decide(view: &View<'_>, service: ServiceId, command: &PreDeploy) -> Option<Next> {
    let Some((job, run)) = command.job else {
        return command
            .due
            .filter(|_| command.failure.is_none() && !awaits_update(view.cluster, service))
            .map(Next::Start);
    };
    let what = format!(
        "the pre-deploy command of {}",
        view.cluster
            .service(service)
            .map_or("a removed service", |found| &found.name)
    );
    if view.cluster.service(job).is_none() {
        return Some(Next::Finish(
            run,
            Some(RolloutFailure::new(format!("{what} was removed"))),
        ));
    }
    match view.cluster.tasks_of(job).find(|task| task.has_ended()) {
        Some(task) => Some(Next::Finish(
            run,
            (task.state != TaskState::Complete).then(|| RolloutFailure::of_task(view, &what, task)),
        )),
        None => (command.due != Some(run) && !is_running(view.cluster, command))
            .then_some(Next::Finish(run, None)),
    }
}

/// Returns the name of a service's job, within the limit of 63 characters.
pub fn job_name(service: &str, id: ServiceId) -> String {
    if service.len() <= 52 {
        format!("{service}-pre-deploy")
    } else {
        format!("{service:.43}-{:.8}-pre-deploy", id.to_string())
    }
}

/// Returns true if the command's job has got a node.
pub fn is_running(cluster: &Cluster, command: &PreDeploy) -> bool {
    command
        .job
        .is_some_and(|(job, _)| cluster.tasks_of(job).any(|task| task.node.is_some()))
}

/// Returns why no task may run a service's spec yet. In a rollout, all updates wait for all commands. New services do not, and
/// nor do the dependencies of any command, which are updated first.
pub fn wait_reason(cluster: &Cluster, service: &Service) -> Option<String> {
    let holds_update = |owner: &Service| {
        let Some((_, rollout)) = cluster.rollout_of(owner.id) else {
            return false;
        };
        let before = rollout
            .awaited
            .get(&service.id)
            .and_then(|awaited| awaited.before.as_ref());
        before.is_some_and(|before| before.version != service.spec.version)
            && !needed_by_commands(cluster, rollout).contains(&service.name)
    };
    let mut due = cluster
        .pre_deploys()
        .filter(|(_, command)| command.due.is_some());
    due.find_map(|(id, command)| {
        let owner = cluster
            .service(*id)
            .filter(|owner| owner.id == service.id || holds_update(owner))?;
        Some(command.failure.clone().unwrap_or_else(|| {
            format!(
                "waits for service {} to complete ({PRE_DEPLOY})",
                job_name(&owner.name, owner.id)
            )
        }))
    })
}

/// Returns true while a rollout updates a dependency of the service, which must not restart under the command.
fn awaits_update(cluster: &Cluster, service: ServiceId) -> bool {
    let Some(((_, rollout), service)) = cluster.rollout_of(service).zip(cluster.service(service))
    else {
        return false;
    };
    let needed = needed_by(cluster, vec![service]);
    needed
        .iter()
        .filter_map(|name| cluster.service_named(name))
        .any(|other| {
            let update = other.update.as_ref();
            other.id != service.id
                && rollout.awaited.contains_key(&other.id)
                && update.is_some_and(|it| it.state.is_in_progress() || it.state.is_paused())
        })
}

/// Returns the names of the dependencies of a rollout's commands that are due.
fn needed_by_commands(cluster: &Cluster, rollout: &Rollout) -> BTreeSet<String> {
    let ids = rollout.awaited.keys();
    let owners = ids.filter(|id| cluster.awaits_pre_deploy(**id));
    needed_by(
        cluster,
        owners.filter_map(|id| cluster.service(*id)).collect(),
    )
}

/// Returns the names of the direct and indirect dependencies of these services.
fn needed_by<'a>(cluster: &'a Cluster, mut open: Vec<&'a Arc<Service>>) -> BTreeSet<String> {
    let mut needed = BTreeSet::new();
    while let Some(service) = open.pop() {
        for name in dependencies(service) {
            let next = cluster
                .service_named(&name)
                .filter(|next| next.team == service.team);
            if needed.insert(name) {
                open.extend(next);
            }
        }
    }
    needed
}

fn dependencies(service: &Service) -> impl Iterator<Item = String> {
    let all = service.spec.read().map(|spec| spec.dependencies());
    all.into_iter().flatten().map(|needed| needed.service)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_names_are_valid_and_distinct() {
        let ids = [u128::MAX / 3, u128::MAX / 5].map(ServiceId::from_number);
        assert_eq!(job_name("web", ids[0]), "web-pre-deploy");
        for (length, is_shortened) in [(52, false), (53, true), (63, true)] {
            let [one, other] = ids.map(|id| job_name(&"a".repeat(length), id));
            assert_eq!((one.len(), one != other), (63, is_shortened), "{one}");
        }
    }
}
