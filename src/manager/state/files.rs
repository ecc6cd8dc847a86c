//! Commands for secrets and configs.
//!
//! **Invariant**: data is stored exactly as long as its object. Objects in use by a service cannot be removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::swarm::file_spec::Kind;
use flotilla_model::{BlobId, FileId, Service, ServiceFile, TeamName};
use serde::{Deserialize, Serialize};

use crate::refusal::{Change, Refusal};
use crate::{Cluster, SAFE_MOVES, removals, rotation, services};

/// A secret or a config that a client creates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewFile {
    /// The ID.
    pub id: FileId,
    /// A secret or a config.
    pub kind: Kind,
    /// The name.
    pub name: String,
    /// The labels.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The data is a template.
    #[serde(default)]
    pub is_template: bool,
    /// The encrypted data.
    pub data: BlobId,
}

impl Cluster {
    /// Returns all secrets and configs, by ID.
    pub fn files(&self) -> impl Iterator<Item = &Arc<ServiceFile>> {
        self.files.values()
    }

    /// Returns the secrets or the configs that clients see.
    pub fn files_of_kind(&self, kind: Kind) -> impl Iterator<Item = &Arc<ServiceFile>> {
        self.files()
            .filter(move |file| file.kind == kind && !file.is_retired)
    }

    /// Returns the secrets or configs whose names begin with `prefix`.
    pub fn files_by_prefix(&self, kind: Kind, prefix: &str) -> Vec<Arc<ServiceFile>> {
        let from = self.index.file_names.range((kind, prefix.to_owned())..);
        let found = from.take_while(|((of, name), _)| *of == kind && name.starts_with(prefix));
        found
            .filter_map(|(_, id)| self.files.get(id).cloned())
            .collect()
    }

    /// Returns the secret or config with this ID.
    pub fn file(&self, id: FileId) -> Option<&Arc<ServiceFile>> {
        self.files.get(&id)
    }

    /// Returns the secret or config with this name.
    pub fn file_named(&self, kind: Kind, name: &str) -> Option<&Arc<ServiceFile>> {
        let id = self.index.file_names.get(&(kind, name.to_owned()))?;
        self.files.get(id)
    }

    /// Returns the secrets and configs that a service's tasks get, and the secret that it serves as a TLS certificate.
    pub fn files_used_by<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = &'a Arc<ServiceFile>> {
        let mounted = service.spec.files.iter().filter_map(|id| self.file(*id));
        let certificate = service.spec.certificate_secret();
        mounted.chain(certificate.and_then(|name| self.file_named(Kind::Secret, &name)))
    }
}

pub(super) fn add_file(
    cluster: &mut Cluster,
    new: NewFile,
    team: Option<TeamName>,
) -> Result<Change, Refusal> {
    with_new_data(cluster, new, |cluster, new| {
        if cluster.removed_files.contains_key(&new.id) {
            return Ok(Change::File(new.id));
        }
        // A revision may keep the name's former data. A rotation would give the new owner's data to the users of that.
        let kept = rotation::file_generations(cluster, new.kind, &new.name);
        if !kept.contains(&new.id)
            && kept
                .iter()
                .filter_map(|id| cluster.file(*id))
                .any(|file| file.team != team)
        {
            let kind = new.kind;
            let name = new.name;
            return Err(Refusal::FileNameTaken { kind, name });
        }
        add_new_file(cluster, new, team)
    })
}

/// Applies a change that carries a blob, and releases the blob if the change did not store it.
pub(super) fn with_new_data(
    cluster: &mut Cluster,
    new: NewFile,
    change: impl FnOnce(&mut Cluster, NewFile) -> Result<Change, Refusal>,
) -> Result<Change, Refusal> {
    let id = new.id;
    let data = new.data;
    let outcome = change(cluster, new);
    if cluster.files.get(&id).is_none_or(|kept| kept.data != data) {
        cluster.released.push(data);
    }
    outcome
}

pub(super) fn add_new_file(
    cluster: &mut Cluster,
    new: NewFile,
    team: Option<TeamName>,
) -> Result<Change, Refusal> {
    let id = new.id;
    // The certificates of routed containers are secrets too. Clients cannot create any without swarm mode.
    if cluster.swarm.is_none() && cluster.routed_containers().next().is_none() {
        return Err(Refusal::NoSwarm);
    }
    if cluster.files.contains_key(&id) {
        return Ok(Change::File(id));
    }
    if cluster.file_named(new.kind, &new.name).is_some() {
        let kind = new.kind;
        let name = new.name;
        return Err(Refusal::FileNameTaken { kind, name });
    }
    let version = services::next_change(cluster);
    put_file(
        cluster,
        ServiceFile {
            id,
            kind: new.kind,
            version,
            created_at: cluster.now,
            updated_at: cluster.now,
            name: new.name,
            labels: new.labels,
            is_template: new.is_template,
            data: new.data,
            is_retired: false,
            team,
        },
    );
    Ok(Change::File(id))
}

pub(super) fn label_file(
    cluster: &mut Cluster,
    id: FileId,
    version: u64,
    labels: BTreeMap<String, String>,
) -> Result<Change, Refusal> {
    let known = cluster.files.get(&id).cloned();
    let known = known.ok_or(Refusal::NoSuchFile { file: id })?;
    if known.version != version {
        return Err(Refusal::OutOfSequence);
    }
    let version = services::next_change(cluster);
    put_file(
        cluster,
        ServiceFile {
            version,
            updated_at: cluster.now,
            labels,
            ..ServiceFile::clone(&known)
        },
    );
    Ok(Change::File(id))
}

pub(super) fn remove_file(cluster: &mut Cluster, id: FileId) -> Result<Change, Refusal> {
    let Some(known) = cluster.files.get(&id) else {
        return Ok(Change::File(id));
    };
    let users = cluster.users_of_file(known.kind, &known.name);
    let mut services: Vec<_> = users.map(|service| service.name.clone()).collect();
    if !services.is_empty() {
        services.sort();
        return Err(Refusal::FileInUse {
            kind: known.kind,
            name: known.name.clone(),
            services,
        });
    }
    for id in rotation::file_generations(cluster, known.kind, &known.name) {
        match cluster
            .file(id)
            .filter(|file| crate::projects::keeps_file(cluster, file))
            .cloned()
        {
            Some(kept) => rotation::retire_file(cluster, &kept),
            None => take_file(cluster, id),
        }
    }
    Ok(Change::File(id))
}

/// Removes all secrets and configs, except the certificates that routed containers may use.
pub(super) fn remove_files(cluster: &mut Cluster) {
    let has_routed = cluster.routed_containers().next().is_some();
    let is_certificate = |file: &ServiceFile| {
        let mut users = cluster.containers_with_certificate(&file.name);
        file.kind == Kind::Secret && (file.name.starts_with("acme-") || users.next().is_some())
    };
    let unused = cluster
        .files
        .values()
        .filter(|file| !(has_routed && is_certificate(file)));
    for id in Vec::from_iter(unused.map(|file| file.id)) {
        take_file(cluster, id);
    }
}

/// Returns an error if one of these was removed since the leader decided.
pub(super) fn check_files(cluster: &Cluster, files: &BTreeSet<FileId>) -> Result<(), Refusal> {
    let mut missing = files.iter().filter(|id| !cluster.files.contains_key(*id));
    match missing.next() {
        Some(file) => Err(Refusal::NoSuchFile { file: *file }),
        None => Ok(()),
    }
}

pub(super) fn put_file(cluster: &mut Cluster, file: ServiceFile) {
    cluster.index.add_file(&file);
    cluster.files.insert(file.id, Arc::new(file));
}

pub(super) fn take_file(cluster: &mut Cluster, id: FileId) {
    if let Some(file) = cluster.files.remove(&id) {
        if cluster.feature_level() >= SAFE_MOVES {
            removals::record(&mut cluster.removed_files, id, cluster.now);
        }
        cluster.index.remove_file(&file);
        cluster.released.push(file.data);
    }
}

pub(super) fn restore_files(cluster: &mut Cluster, files: Vec<ServiceFile>) {
    files.into_iter().for_each(|file| put_file(cluster, file));
}
