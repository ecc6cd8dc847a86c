//! The history of a Compose project or a stack. See `docs/development/architecture/revisions.md`.

use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{BlobId, ContainerId, Digest, FileId, RequestId, TeamName};

/// A Compose project or a stack.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{} {}", self.kind(), self.name)]
pub struct ProjectKey {
    /// Its name.
    pub name: String,
    /// True for a stack.
    pub is_stack: bool,
    /// Its owner.
    pub team: Option<TeamName>,
}

/// What is kept of a project's past.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectHistory {
    /// The revisions, oldest first.
    pub revisions: Vec<Revision>,
    /// The last rollouts that have ended, each with the reason if it has failed.
    pub outcomes: Vec<(RequestId, Option<String>)>,
    /// The rollback of a Compose project that has failed since the latest revision. It may have restored a service with its own data.
    pub failed_rollback: Option<FailedRollback>,
    /// When the last rollout ended, if it was a deploy that has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_deploy: Option<Timestamp>,
}

/// A rollback that can be tried again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedRollback {
    /// The revision that it was to restore.
    pub target: u64,
    /// When it ended.
    pub at: Timestamp,
}

/// The services of a project at one time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// Counts the project's revisions, from 1.
    pub number: u64,
    /// The time of the last change that it includes.
    pub at: Timestamp,
    /// Who made that change.
    pub author: Author,
    /// What has changed in each service. It has no values that may be secret.
    pub changes: BTreeMap<String, String>,
    /// The services, by name.
    pub services: BTreeMap<String, ServiceVersion>,
    /// Identifies the objects that it was read from. While they are the same, their specs need not be read again.
    pub source: Digest,
    /// The encrypted specs.
    pub specs: BlobId,
    /// The images that the specs need.
    pub images: BTreeSet<String>,
    /// Their uploads.
    pub uploads: BTreeSet<Digest>,
    /// Their secrets and configs.
    pub files: BTreeSet<FileId>,
    /// The Compose services that have exited for good. A rollback does not run them again.
    pub completed: BTreeSet<String>,
    /// The services whose version has passed its trial at some time (true), or has only ever failed it (false).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub has_worked: BTreeMap<String, bool>,
}

/// The origin of a revision.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// The client's identity. Empty if it is unknown.
    pub identity: String,
    /// The revision to which the client has rolled back.
    pub restored: Option<u64>,
}

/// One service in a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceVersion {
    /// A hash of its configuration.
    pub hash: Digest,
    /// The names of a Compose service's containers.
    pub containers: Vec<String>,
    /// The version that the tasks of a stack's service have.
    pub spec_version: Option<u64>,
}

/// The end of the log of a container that a deploy has removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptLog {
    /// The container's project.
    pub project: ProjectKey,
    /// Its service.
    pub service: String,
    /// Its name.
    pub name: String,
    /// Its ID.
    pub container: ContainerId,
    /// The time of its removal.
    pub at: Timestamp,
    /// The encrypted lines.
    pub text: BlobId,
}

impl Revision {
    /// Returns the services that have failed, and have never worked.
    pub fn failed_services(&self) -> impl Iterator<Item = &String> {
        let all = self.has_worked.iter();
        all.filter_map(|(name, has_worked)| (!has_worked).then_some(name))
    }
}

impl ProjectKey {
    /// Returns `stack` or `project`.
    pub const fn kind(&self) -> &'static str {
        if self.is_stack { "stack" } else { "project" }
    }
}
