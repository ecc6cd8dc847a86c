//! Gives a secret or a config new data under the same name.
//!
//! The data of an object never changes. A new object takes the name, and the specs of services get its ID. The retired
//! one stays for as long as a rollback or a task could need it.
//!
//! **Invariant**: one command changes the name and all services, so no crash leaves a service out.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::swarm::file_spec::Kind;
use flotilla_model::{FileId, Service, ServiceFile, ServiceId, VersionedSpec};

use crate::refusal::{Change, Refusal};
use crate::{Cluster, DesiredService, NewFile, ServiceChange, files, projects, services};

impl Cluster {
    /// Returns the services that use any generation of a secret or config.
    pub fn users_of_file(&self, kind: Kind, name: &str) -> impl Iterator<Item = &Arc<Service>> {
        let ids = file_generations(self, kind, name);
        self.services()
            .filter(move |one| !one.spec.files.is_disjoint(&ids))
    }
}

/// Returns the current and retired objects with this name.
pub(super) fn file_generations(cluster: &Cluster, kind: Kind, name: &str) -> BTreeSet<FileId> {
    let named = cluster
        .files()
        .filter(|one| one.kind == kind && one.name == name);
    named.map(|one| one.id).collect()
}

pub(super) fn rotate_file(
    cluster: &mut Cluster,
    from: FileId,
    new: NewFile,
    rolling: &BTreeSet<ServiceId>,
) -> Result<Change, Refusal> {
    let known = cluster
        .file(from)
        .filter(|known| !known.is_retired)
        .cloned();
    let known = known.ok_or(Refusal::OutOfSequence)?;
    let mut old = file_generations(cluster, known.kind, &known.name);
    old.remove(&new.id);
    let swap = Swap { old, new: new.id };
    let users = cluster.services().filter(|one| swap.changes(&one.spec));
    let (updated, others): (Vec<_>, Vec<_>) =
        users.cloned().partition(|one| rolling.contains(&one.id));
    // Nothing after this check can be rejected.
    updated
        .iter()
        .try_for_each(|one| files::check_files(cluster, &one.spec.files))?;
    if new.id != from {
        retire_file(cluster, &known);
        files::add_new_file(cluster, new, known.team.clone())?;
    }
    for service in updated {
        services::update_service(cluster, service.id, service.version, swap.update(&service))?;
    }
    for service in others {
        swap_in_place(cluster, service.id, &swap);
    }
    forget_retired_files(cluster);
    Ok(Change::File(swap.new))
}

/// Completes the rotation of a retired object for the services that still have it. A job gets the data with its next run.
pub(super) fn update_other_users(cluster: &mut Cluster, retired: FileId) {
    let Some(current) = cluster
        .file(retired)
        .and_then(|file| cluster.file_named(file.kind, &file.name))
    else {
        return;
    };
    let swap = Swap {
        old: BTreeSet::from([retired]),
        new: current.id,
    };
    for service in Vec::from_iter(
        cluster
            .services()
            .filter(|service| swap.changes(&service.spec))
            .cloned(),
    ) {
        let is_job = service.spec.read().is_ok_and(|spec| spec.mode.is_job());
        if is_job
            || services::update_service(cluster, service.id, service.version, swap.update(&service))
                .is_err()
        {
            swap_in_place(cluster, service.id, &swap);
        }
    }
}

pub(super) fn retire_file(cluster: &mut Cluster, file: &ServiceFile) {
    cluster.index.remove_file(file);
    files::put_file(
        cluster,
        ServiceFile {
            is_retired: true,
            ..file.clone()
        },
    );
}

/// Changes all specs of a service, and keeps its tasks.
fn swap_in_place(cluster: &mut Cluster, id: ServiceId, swap: &Swap) {
    let version = services::next_change(cluster);
    let now = cluster.now;
    services::edit_service(cluster, id, |service| {
        service.version = version;
        service.updated_at = now;
        service.spec = swap.spec(&service.spec);
        service.previous = service.previous.as_ref().map(|spec| swap.spec(spec));
    });
    let old = cluster.old_specs.range((id, 0)..=(id, u64::MAX));
    let old: Vec<_> = old.map(|(key, text)| (*key, swap.text(text))).collect();
    for (key, text) in old {
        cluster.old_specs.insert(key, Arc::new(text));
    }
}

/// Removes retired objects that no service, rollback or task still needs.
pub(super) fn forget_retired_files(cluster: &mut Cluster) {
    let is_needed = |id: &FileId| {
        let mut specs = cluster
            .services()
            .flat_map(|one| one.previous.iter().chain([&one.spec]));
        specs.any(|spec| spec.files.contains(id)) || is_of_old_task(cluster, *id)
    };
    let retired = cluster
        .files()
        .filter(|one| one.is_retired && !projects::keeps_file(cluster, one))
        .map(|one| one.id);
    let unused: Vec<_> = retired.filter(|id| !is_needed(id)).collect();
    unused
        .into_iter()
        .for_each(|id| files::take_file(cluster, id));
}

/// Returns true if a task that no update has replaced yet has the file. It may have yet to start, and a reload reads all its files.
fn is_of_old_task(cluster: &Cluster, file: FileId) -> bool {
    let id = quoted(file);
    cluster.old_specs.iter().any(|((service, version), text)| {
        let mut tasks = cluster.tasks_of(*service);
        text.contains(&id) && tasks.any(|task| task.spec_version == *version && task.is_live())
    })
}

/// The replacement of IDs in specs.
struct Swap {
    old: BTreeSet<FileId>,
    new: FileId,
}

impl Swap {
    fn changes(&self, spec: &VersionedSpec) -> bool {
        !spec.files.is_disjoint(&self.old)
    }

    fn text(&self, text: &str) -> String {
        let new = quoted(self.new);
        let swapped = |text: String, old: &FileId| text.replace(&quoted(*old), &new);
        self.old.iter().fold(text.to_owned(), swapped)
    }

    fn spec(&self, spec: &VersionedSpec) -> VersionedSpec {
        let mut files = &spec.files - &self.old;
        files.extend(self.changes(spec).then_some(self.new));
        VersionedSpec {
            text: self.text(&spec.text),
            files,
            ..spec.clone()
        }
    }

    fn update(&self, service: &Service) -> ServiceChange {
        let spec = self.spec(&service.spec);
        ServiceChange::Tasks(DesiredService {
            spec: spec.text,
            ports: spec.ports,
            registry_auth: spec.registry_auth,
            files: spec.files,
            networks: spec.networks,
            scaling: spec.scaling,
        })
    }
}

/// Returns an ID as it appears in a spec. IDs are long and random, so a text search finds them without parsing,
/// identically in all manager versions.
fn quoted(id: FileId) -> String {
    format!("\"{id}\"")
}
