//! Commands for secrets and configs.
//!
//! **Invariant**: data is stored exactly as long as its object. Objects in use by a service cannot be removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::swarm::file_spec::Kind;
use flotilla_model::{BlobId, FileId, ServiceFile};
use serde::{Deserialize, Serialize};

use crate::refusal::{Change, Refusal};
use crate::{Cluster, SAFE_MOVES, removals};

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

/// Queries.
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
}

/// Mutations.
impl Cluster {
    pub(super) fn add_file(&mut self, new: NewFile) -> Result<Change, Refusal> {
        self.with_new_data(new, |cluster, new| {
            if cluster.removed_files.contains_key(&new.id) {
                return Ok(Change::File(new.id));
            }
            cluster.add_new_file(new)
        })
    }

    /// Applies a change that carries a blob, and releases the blob if the change did not store it.
    pub(super) fn with_new_data(
        &mut self,
        new: NewFile,
        change: impl FnOnce(&mut Self, NewFile) -> Result<Change, Refusal>,
    ) -> Result<Change, Refusal> {
        let (id, data) = (new.id, new.data);
        let outcome = change(self, new);
        if self.files.get(&id).is_none_or(|kept| kept.data != data) {
            self.released.push(data);
        }
        outcome
    }

    pub(super) fn add_new_file(&mut self, new: NewFile) -> Result<Change, Refusal> {
        let id = new.id;
        if self.swarm.is_none() {
            return Err(Refusal::NoSwarm);
        }
        if self.files.contains_key(&id) {
            return Ok(Change::File(id));
        }
        if self.file_named(new.kind, &new.name).is_some() {
            let (kind, name) = (new.kind, new.name);
            return Err(Refusal::FileNameTaken { kind, name });
        }
        let version = self.next_change();
        self.put_file(ServiceFile {
            id,
            kind: new.kind,
            version,
            created_at: self.now,
            updated_at: self.now,
            name: new.name,
            labels: new.labels,
            is_template: new.is_template,
            data: new.data,
            is_retired: false,
        });
        Ok(Change::File(id))
    }

    pub(super) fn label_file(
        &mut self,
        id: FileId,
        version: u64,
        labels: BTreeMap<String, String>,
    ) -> Result<Change, Refusal> {
        let known = self.files.get(&id).cloned();
        let known = known.ok_or(Refusal::NoSuchFile { file: id })?;
        if known.version != version {
            return Err(Refusal::OutOfSequence);
        }
        let version = self.next_change();
        self.put_file(ServiceFile {
            version,
            updated_at: self.now,
            labels,
            ..ServiceFile::clone(&known)
        });
        Ok(Change::File(id))
    }

    pub(super) fn remove_file(&mut self, id: FileId) -> Result<Change, Refusal> {
        let Some(known) = self.files.get(&id) else {
            return Ok(Change::File(id));
        };
        let users = self.users_of_file(known.kind, &known.name);
        let mut services: Vec<_> = users.map(|service| service.name.clone()).collect();
        if !services.is_empty() {
            services.sort();
            return Err(Refusal::FileInUse {
                kind: known.kind,
                name: known.name.clone(),
                services,
            });
        }
        for id in self.file_generations(known.kind, &known.name) {
            self.take_file(id);
        }
        Ok(Change::File(id))
    }

    /// Removes all secrets and configs.
    pub(super) fn remove_files(&mut self) {
        for id in self.files.keys().copied().collect::<Vec<_>>() {
            self.take_file(id);
        }
    }

    /// Returns an error if one of these was removed since the leader decided.
    pub(super) fn check_files(&self, files: &BTreeSet<FileId>) -> Result<(), Refusal> {
        let mut missing = files.iter().filter(|id| !self.files.contains_key(*id));
        match missing.next() {
            Some(file) => Err(Refusal::NoSuchFile { file: *file }),
            None => Ok(()),
        }
    }

    pub(super) fn put_file(&mut self, file: ServiceFile) {
        self.index.add_file(&file);
        self.files.insert(file.id, Arc::new(file));
    }

    pub(super) fn take_file(&mut self, id: FileId) {
        if let Some(file) = self.files.remove(&id) {
            if self.feature_level() >= SAFE_MOVES {
                removals::record(&mut self.removed_files, id, self.now);
            }
            self.index.remove_file(&file);
            self.released.push(file.data);
        }
    }
}

/// Snapshots.
impl Cluster {
    pub(super) fn restore_files(&mut self, files: Vec<ServiceFile>) {
        files.into_iter().for_each(|file| self.put_file(file));
    }
}
