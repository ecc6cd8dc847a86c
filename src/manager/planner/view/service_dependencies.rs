//! Decides whether a service still waits for the services that it depends on.
//!
//! **Invariant**: only the first tasks of a spec wait. A restart, or the loss of a node, does not depend on other
//! services.

use std::collections::BTreeMap;

use api_compat::extensions::labels::DEPENDS_ON;
use api_compat::swarm::depends_on::{Condition, Dependency};
use api_compat::swarm::service_spec::{Mode, ServiceSpec};
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Service, Slot, Task, VersionedSpec};

use super::{TaskObservation, View};
use crate::rollouts::pre_deploy;
use crate::view::services;

impl View<'_> {
    /// Returns the spec with which a service's old tasks are replaced, while its update is paused or waits for a pre-deploy command.
    pub fn fallback<'a>(&self, service: &'a Service) -> Option<&'a VersionedSpec> {
        service.fallback().or_else(|| {
            pre_deploy::wait_reason(self.cluster, service)?;
            // A job's former run is over.
            service
                .spec
                .read()
                .ok()
                .filter(|spec| !spec.mode.is_job())?;
            let previous = service
                .previous
                .as_ref()
                .filter(|previous| previous.version != service.spec.version)?;
            // A spec that has never run may have been waiting for a command too.
            let has_run = |task: &Task| {
                task.ran_at.is_some() || task.attempts.all > 0 || task.moved.is_some()
            };
            let mut tasks = self.cluster.tasks_of(service.id);
            tasks
                .any(|task| task.spec_version == previous.version && has_run(task))
                .then_some(previous)
        })
    }

    /// Returns why a task gets no node yet, or `None` if it waits for no other service.
    pub fn unmet_dependency_of(
        &self,
        service: &Service,
        spec: &ServiceSpec,
        task: &Task,
    ) -> Option<String> {
        let is_old = || {
            self.fallback(service)
                .is_some_and(|previous| previous.version == task.spec_version)
        };
        self.unmet_dependency(service, spec).filter(|_| !is_old())
    }

    /// Returns why the tasks of a service get no nodes yet, or `None` if it waits for no other service.
    pub fn unmet_dependency(&self, service: &Service, spec: &ServiceSpec) -> Option<String> {
        if let Some(reason) = pre_deploy::wait_reason(self.cluster, service) {
            return Some(reason);
        }
        let dependencies = spec.dependencies();
        if dependencies.is_empty() || was_ever_placed(self, service) {
            return None;
        }
        dependencies.iter().find_map(|dependency| {
            let name = &dependency.service;
            let missing = missing_of(self, service, dependency)?;
            Some(format!(
                "waits for service {name} to {missing} ({DEPENDS_ON})"
            ))
        })
    }
}

/// Returns true once a task of the current spec has had a node.
fn was_ever_placed(view: &View<'_>, service: &Service) -> bool {
    let mut tasks = view.cluster.tasks_of(service.id);
    tasks.any(|task| service.is_current(task) && (task.request.is_some() || task.attempts.all > 0))
}

/// Returns the step that a dependency has yet to take, as a verb. For a team, other owners' services do not exist.
fn missing_of(view: &View<'_>, waiting: &Service, dependency: &Dependency) -> Option<&'static str> {
    let named = view.cluster.service_named(&dependency.service);
    let Some(service) = named.filter(|named| waiting.team.is_none() || named.team == waiting.team)
    else {
        return Some("be created");
    };
    let mut tasks = view.cluster.tasks_of(service.id);
    let has_started =
        |task: &Task| task.state == TaskState::Complete || services::observe(view, task).is_up();
    let is_healthy =
        |task: &Task| task.is_live() && services::observe(view, task) == TaskObservation::Running;
    let (is_met, missing) = match dependency.condition {
        Condition::Started => (tasks.any(|task| has_started(task)), "start"),
        Condition::Healthy => (tasks.any(|task| is_healthy(task)), "be healthy"),
        Condition::Completed => (has_completed(view, service), "complete"),
    };
    (!is_met && !service.is_cancelled).then_some(missing)
}

/// Returns true if a job has all its completions, or if the last task of each slot has ended with 0.
fn has_completed(view: &View<'_>, service: &Service) -> bool {
    let mode = service.spec.read().map(|spec| spec.mode);
    if let Ok(Mode::ReplicatedJob { total, .. }) = mode {
        return services::service_status(view, service, None).completed >= total;
    }
    let mut last: BTreeMap<Slot, (u64, TaskState)> = BTreeMap::new();
    let tasks = view.cluster.tasks_of(service.id);
    for task in tasks
        .filter(|task| service.is_current(task) && !services::is_global_on_down_node(view, task))
    {
        let this = (task.number, task.state);
        let known = last.entry(task.slot).or_insert(this);
        *known = this.max(*known);
    }
    !last.is_empty()
        && last
            .values()
            .all(|(_, state)| *state == TaskState::Complete)
}
