//! Decides whether the services of a project's latest revision have worked.

use std::collections::BTreeMap;

use flotilla_model::revision::{ProjectKey, Revision};
use jiff::Timestamp;

use super::compose::{self, Replica};
use crate::deploys::was_stopped;
use crate::trial::{self, PERIOD};
use crate::view::{ExitCause, View, services};

/// Returns what is to be added to [`Revision::has_worked`]. A service that has worked once is not evaluated again.
pub fn new_results(
    view: &View<'_>,
    project: &ProjectKey,
    latest: &Revision,
) -> BTreeMap<String, bool> {
    let is_open = |name: &&String| latest.has_worked.get(*name) != Some(&true);
    let open = Vec::from_iter(latest.services.keys().filter(is_open));
    if open.is_empty() || !view.cluster.deploys_whole_projects() {
        return BTreeMap::new();
    }
    let replicas = match project.is_stack {
        true => Vec::new(),
        false => compose::replicas(view, project),
    };
    let result = |name: &String| {
        let has_worked = match latest.services[name].spec_version {
            Some(version) => of_service(view, name, version)?,
            None if latest.completed.contains(name) => true,
            None => of_replicas(
                view,
                latest,
                &Vec::from_iter(replicas.iter().filter(|it| it.service == *name)),
            )?,
        };
        (latest.has_worked.get(name) != Some(&has_worked)).then(|| (name.clone(), has_worked))
    };
    open.into_iter().filter_map(result).collect()
}

fn of_service(view: &View<'_>, name: &str, version: u64) -> Option<bool> {
    let service = view
        .cluster
        .service_named(name)
        .filter(|it| it.spec.version == version)?;
    let mut tasks = view
        .cluster
        .tasks_of(service.id)
        .filter(|it| service.is_current(it));
    let has_passed = tasks.any(|task| {
        let trial = trial::of_task(task, services::observe(view, task), PERIOD, false);
        task.is_live() && trial.has_passed(view.now)
    });
    (has_passed || view.why_failing(service).is_some()).then_some(has_passed)
}

fn of_replicas(view: &View<'_>, latest: &Revision, replicas: &[&Replica]) -> Option<bool> {
    let own = replicas
        .iter()
        .filter(|it| it.placement.at <= latest.at && view.is_observable(it.placement.node));
    let results = own.filter_map(|Replica { container, .. }| {
        let started = container
            .since
            .started
            .and_then(|it| Timestamp::from_nanosecond(it.into()).ok());
        let has_passed = trial::of_last_run(container, started).has_passed(view.now);
        let has_failed = trial::defect(container).is_some()
            && !was_stopped(container)
            && (container.state.is_up() || view.exit_cause(container) == ExitCause::Own);
        (has_passed || has_failed).then_some(has_passed)
    });
    results.max()
}
