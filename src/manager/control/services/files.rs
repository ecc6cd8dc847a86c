//! Secrets and configs: keeps their data encrypted in the blob store, and reads it back.
//!
//! **Invariant**: data is in memory only while it is written or read, and nowhere in plain text on a disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::swarm::file_spec::{FileSpec, Kind};
use bytes::Bytes;
use flotilla_model::{BlobId, Caller, FileId, RequestId, ServiceFile, TeamName};
use flotilla_planner::access::conflicts::describe;
use flotilla_runtime::clock;
use flotilla_state::{Cluster, Command, NewFile, Refusal};
use raft_store::{Blob, BlobError};

use super::Services;
use crate::leader::log::{COMMIT_TIMEOUT, Proposal};
use crate::{Core, Error};

/// Refuses the removal of a secret that a label names as a TLS certificate. The state checks those that tasks mount.
fn check_not_served(cluster: &Cluster, id: FileId, reader: Option<&TeamName>) -> Result<(), Error> {
    let Some(secret) = cluster.file(id).filter(|file| file.kind == Kind::Secret) else {
        return Ok(());
    };
    let mut services: Vec<_> = cluster
        .services_with_certificate(&secret.name)
        .filter(|service| service.team.is_none() || service.team == secret.team)
        .map(|service| service.name.clone())
        .collect();
    let mut containers = cluster.containers_with_certificate(&secret.name);
    if let Some(user) = containers.find(|user| user.team.is_none() || user.team == secret.team) {
        let user = describe(reader, user.team.as_ref(), "container", &user.name);
        return Err(Error::Conflict(format!(
            "secret '{}' is the TLS certificate of {user}",
            secret.name
        )));
    }
    if services.is_empty() {
        return Ok(());
    }
    services.sort();
    Err(Error::Refused(Refusal::FileInUse {
        kind: Kind::Secret,
        name: secret.name.clone(),
        services,
    }))
}

/// Refuses a team's secret whose name an admin's service or container has in its TLS label, and would serve.
fn check_no_admin_awaits(cluster: &Cluster, new: &NewFile, caller: &Caller) -> Result<(), Error> {
    let is_repeated = cluster.file(new.id).is_some();
    if caller.team.is_none() || new.kind != Kind::Secret || is_repeated {
        return Ok(());
    }
    let mut services = cluster.services_with_certificate(&new.name);
    let mut containers = cluster.containers_with_certificate(&new.name);
    if services.any(|service| service.team.is_none())
        || containers.any(|container| container.team.is_none())
    {
        return Err(Error::Refused(Refusal::FileNameTaken {
            kind: new.kind,
            name: new.name.clone(),
        }));
    }
    Ok(())
}

impl Services {
    /// Creates a secret or a config. A repeated request finds the one that it has created.
    pub async fn create_file(
        &self,
        kind: Kind,
        spec: FileSpec,
        request: RequestId,
        caller: &Caller,
    ) -> Result<FileId, Error> {
        let id = FileId::from_number(u128::from_be_bytes(*request.as_bytes()));
        let (new, blob) = self.sealed_file(id, kind, spec);
        let command = Command::AddFile(new.clone());
        let proposal = Proposal {
            blobs: vec![blob],
            ..Proposal::new(request, caller.clone(), command)
        };
        let decide = |cluster: &Arc<Cluster>| {
            check_no_admin_awaits(cluster, &new, caller)?;
            Ok::<_, Error>((proposal.clone(), ()))
        };
        self.core.term().log.decide(decide).await?;
        Ok(id)
    }

    /// Returns the record of a secret or a config, and its encrypted data.
    pub(super) fn sealed_file(&self, id: FileId, kind: Kind, spec: FileSpec) -> (NewFile, Blob) {
        let sealed = self
            .core
            .seal
            .seal(&context(id), clock::random_bytes(), &spec.data);
        let blob = Blob {
            id: raft_store::BlobId(clock::random_bytes()),
            bytes: Bytes::from(sealed),
        };
        let new = NewFile {
            id,
            kind,
            name: spec.name,
            labels: spec.labels,
            is_template: spec.is_template,
            data: BlobId::from_bytes(blob.id.0),
        };
        (new, blob)
    }

    /// Replaces the labels of a secret or config, if `version` is current.
    pub async fn label_file(
        &self,
        file: FileId,
        version: u64,
        labels: BTreeMap<String, String>,
        caller: &Caller,
    ) -> Result<(), Error> {
        let command = Command::LabelFile {
            file,
            version,
            labels,
        };
        self.commit_as(command, caller).await
    }

    /// Removes a secret or a config that no service uses.
    pub async fn remove_file(&self, file: FileId, caller: &Caller) -> Result<(), Error> {
        let request = RequestId::from_bytes(clock::random_bytes());
        let decide = |cluster: &Arc<Cluster>| {
            check_not_served(cluster, file, caller.team.as_ref())?;
            let proposal = Proposal::new(request, caller.clone(), Command::RemoveFile { file });
            Ok::<_, Error>((proposal, ()))
        };
        self.core.term().log.decide(decide).await.map(drop)
    }
}

impl Core {
    /// Returns the data of a secret or a config.
    pub async fn file_data(&self, file: &ServiceFile) -> Result<Vec<u8>, Error> {
        let unreadable = |why: &dyn std::fmt::Display| Error::Unreadable {
            kind: file.kind,
            name: file.name.clone(),
            why: why.to_string(),
        };
        let id = raft_store::BlobId(*file.data.as_bytes());
        let read = self.store.blob(id, clock::deadline(COMMIT_TIMEOUT)).await;
        let sealed = read.map_err(|error| match error {
            BlobError::Unreadable { .. } => unreadable(&error),
            BlobError::Late | BlobError::Stopped(_) => Error::Late(error),
        })?;
        let sealed = sealed.ok_or_else(|| unreadable(&"it is not on the disk of the log"))?;
        let opened = self.seal.open(&context(file.id), &sealed);
        opened.map_err(|error| unreadable(&error))
    }
}

/// Binds the encrypted data to its object.
fn context(id: FileId) -> Vec<u8> {
    format!("file {id}").into_bytes()
}
