//! Decides how each service gets the new data of a secret or a config.
//!
//! **Invariant**: no job runs because of a rotation, and no task gets a signal for a file that cannot change.

use std::collections::BTreeMap;

use api_compat::swarm::service_spec::ServiceSpec;
use api_compat::swarm::task_files::{self, TaskFile};
use flotilla_model::ServiceId;
use flotilla_model::admin_api::{RotatedBy, RotatedService};
use flotilla_state::{Cluster, NewFile};

use crate::requests::Error;
use crate::requests::services::spec_change::read;

/// Chooses the rotation method for each service that uses the file.
pub fn plan(
    cluster: &Cluster,
    new: &NewFile,
    by_signal: bool,
) -> Result<BTreeMap<ServiceId, RotatedService>, Error> {
    let mut plan = BTreeMap::new();
    for service in cluster.users_of_file(new.kind, &new.name) {
        let spec = read(&service.spec.text)?;
        let by = if spec.mode.is_job() {
            RotatedBy::NextRun
        } else if by_signal {
            check_replaceable(cluster, new, &spec)?;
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
