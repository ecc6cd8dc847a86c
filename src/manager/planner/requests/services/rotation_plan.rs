//! Decides how each service gets the new data of a secret or a config.
//!
//! **Invariant**: no job runs because of a rotation, and no task gets a signal for a file that cannot change.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::swarm::service_spec::ServiceSpec;
use api_compat::swarm::task_files::{self, TaskFile};
use api_compat::swarm::task_state::TaskState;
use flotilla_model::admin_api::{RotatedBy, RotatedService};
use flotilla_model::{ServiceId, Task, TeamName};
use flotilla_state::{Cluster, NewFile};

use crate::requests::Error;
use crate::requests::services::spec_change::read;
use crate::trial::{self, Trial};
use crate::view::{TaskObservation, View, services};

/// Chooses the rotation method for each service that uses the file. `team` is the client's.
pub fn plan(
    cluster: &Cluster,
    team: Option<&TeamName>,
    new: &NewFile,
    by_signal: bool,
) -> Result<BTreeMap<ServiceId, RotatedService>, Error> {
    let mut plan = BTreeMap::new();
    for service in cluster.users_of_file(new.kind, &new.name) {
        let spec = read(&service.spec.text)?;
        let by = if spec.mode.is_job() {
            RotatedBy::NextRun
        } else if by_signal {
            let checked = check_replaceable(cluster, new, &spec);
            if checked.is_err() && team.is_some() && service.team.as_ref() != team {
                return Err(Error::Conflict(
                    "another owner's service cannot get the data while its tasks run: rotate without a signal".to_owned(),
                ));
            }
            checked?;
            RotatedBy::Signal
        } else if service.spec.files.contains(&new.id) {
            RotatedBy::Nothing
        } else {
            RotatedBy::Update
        };
        let name = service.name.clone();
        plan.insert(service.id, RotatedService { name, by });
    }
    Ok(plan)
}

/// Returns true if a task's file is the rotated one, or a template, which may quote it.
pub fn may_change(cluster: &Cluster, new: &NewFile, file: &TaskFile<'_>) -> bool {
    let known = file
        .reference
        .id
        .parse()
        .ok()
        .and_then(|id| cluster.file(id));
    known.is_some_and(|known| {
        known.is_template || (known.kind == new.kind && known.name == new.name)
    })
}

/// The tasks of a service that are to get a signal.
#[derive(Debug)]
pub struct ReloadOrder {
    /// Those that run, the newest last. It may be the successor of one that the new data has ended, so it is tried first.
    pub running: Vec<Arc<Task>>,
    /// The other live ones.
    pub others: Vec<Arc<Task>>,
    /// A task has ended, and no successor runs yet.
    pub is_restarting: bool,
}

/// Returns the tasks of a service that are to get a signal.
pub fn reload_order(view: &View<'_>, service: ServiceId) -> ReloadOrder {
    let live = view.cluster.tasks_of(service).filter(|it| it.is_live());
    let (mut running, others): (Vec<_>, Vec<_>) = live
        .cloned()
        .partition(|it| services::observe(view, it).is_up());
    running.sort_by_key(|it| it.number);
    let is_away = |task: &Task| {
        matches!(
            services::observe(view, task),
            TaskObservation::Unreachable | TaskObservation::Lost
        )
    };
    let all = || view.cluster.tasks_of(service);
    let awaits_successor = |task: &Arc<Task>| {
        task.state == TaskState::Failed
            && task.is_wanted()
            && !all().any(|it| it.slot == task.slot && it.number > task.number)
    };
    let is_restarting =
        others.iter().any(|it| it.attempts.all > 0 && !is_away(it)) || all().any(awaits_successor);
    ReloadOrder {
        running,
        others,
        is_restarting,
    }
}

/// Evaluates a task that has got the new data before the others. Returns `None` if the cluster has stopped it for another reason, so
/// that it proves nothing.
pub fn trial(view: &View<'_>, task: &Task) -> Option<Trial> {
    let Some(task) = view.cluster.task(task.service, task.id) else {
        // Without a task history, the record of a failed task is removed at once.
        return (reload_order(view, task.service).is_restarting).then_some(Trial::Failed);
    };
    let trial = trial::of_task(task, services::observe(view, task), trial::PERIOD, false);
    (task.is_live() || trial == Trial::Failed).then_some(trial)
}

fn check_replaceable(cluster: &Cluster, new: &NewFile, spec: &ServiceSpec) -> Result<(), Error> {
    let mut files = task_files::files(&spec.task.container).into_iter();
    match files.find(|file| may_change(cluster, new, file) && !file.is_replaceable()) {
        None => Ok(()),
        Some(file) => Err(Error::Conflict(format!(
            "service {} has {} at {}, and only files in /run/secrets change while a task runs, if nothing else is mounted there: \
             rotate without a signal",
            spec.name, file.reference.name, file.target
        ))),
    }
}
