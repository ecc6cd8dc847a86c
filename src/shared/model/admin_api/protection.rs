//! Backups and standby copies of volumes.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::parse::age;

/// Path of the repository for backups.
pub const REPOSITORY: &str = "/flotilla/v1/repository";
/// Path of the volumes in that repository.
pub const REPOSITORY_VOLUMES: &str = "/flotilla/v1/repository/volumes";
/// Path of the backups and restores in progress: `/flotilla/v1/volume-jobs/{job}`.
pub const VOLUME_JOBS: &str = "/flotilla/v1/volume-jobs";

/// A volume and its protection.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct VolumeStatus {
    /// The name.
    pub name: String,
    /// Its node, once it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The options that are set, named like its labels without `com.flotilla.`.
    pub options: BTreeMap<String, String>,
    /// The node that keeps a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<String>,
    /// The age of the last complete copy, as that node measures it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_age_seconds: Option<f64>,
    /// How long the writers were paused for that copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_seconds: Option<f64>,
    /// The bytes sent for that copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_bytes: Option<u64>,
    /// When the last successful backup began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<Timestamp>,
    /// When a trial restore last succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_verified: Option<Timestamp>,
    /// What is wrong.
    pub problems: Vec<String>,
}

impl VolumeStatus {
    /// Describes its standby copy: `host2, 4s old`.
    pub fn copy_text(&self) -> String {
        match (&self.standby, self.copy_age_seconds) {
            (None, _) => String::new(),
            (Some(node), None) => format!("{node}, not ready"),
            (Some(node), Some(seconds)) => format!("{node}, {} old", age(seconds as i64)),
        }
    }

    /// Describes its last backup: `3m ago`.
    pub fn backup_text(&self, now: Timestamp) -> String {
        let seconds = self.last_backup.map(|it| now.as_second() - it.as_second());
        seconds
            .map(|it| format!("{} ago", age(it)))
            .unwrap_or_default()
    }
}

/// The response to `POST /flotilla/v1/repository`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct OpenedRepository {
    /// The repository.
    #[serde(flatten)]
    pub repository: Repository,
    /// True if this request has created it.
    #[serde(default)]
    pub is_new: bool,
}

/// The body of `POST /flotilla/v1/repository`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
#[debug("RepositoryRequest")]
pub struct RepositoryRequest {
    /// `s3:https://HOST/BUCKET/PREFIX`, `s3:https://BUCKET.HOST/PREFIX` or `NODE:/PATH`.
    pub location: String,
    /// The repository's password. It is not stored.
    pub password: String,
    /// The ID of the S3 access key.
    pub access_key: Option<String>,
    /// The secret S3 access key.
    pub secret_key: Option<String>,
    /// The S3 region.
    pub region: Option<String>,
    /// Do not back up the cluster's state.
    pub no_state: bool,
    /// Create the repository and its bucket if they are missing.
    pub create: bool,
    /// The URL of the HTTP proxy through which nodes reach S3. It is not used if they reach only the server.
    pub proxy: Option<String>,
    /// The hosts that are reached without the proxy, as in `NO_PROXY`.
    pub no_proxy: Option<String>,
}

/// The repository for backups.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Repository {
    /// Where it is.
    pub location: String,
    /// True if the cluster's state is backed up too.
    pub has_state: bool,
    /// When that last happened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_state_backup: Option<Timestamp>,
}

/// A backup of a volume.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Snapshot {
    /// restic's ID.
    #[serde(rename = "ID")]
    pub id: String,
    /// The volume.
    pub volume: String,
    /// When the volume had this content.
    pub time: Timestamp,
    /// The size of its files.
    pub bytes: u64,
    /// The size that it added to the repository.
    pub added_bytes: u64,
}

/// A volume that has snapshots in the repository.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct BackedUpVolume {
    /// The name.
    pub name: String,
    /// For a data directory, its project and its path, as in `shop:./data`. Requests accept this in place of the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Its latest snapshot.
    pub latest: Snapshot,
}

/// The body of `POST /flotilla/v1/volumes/{volume}/backup`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", default)]
pub struct BackupRequest {
    /// Back up a volume whose directory was replaced on its node. The earlier snapshots then never expire.
    pub force: bool,
}

/// The body of `POST /flotilla/v1/volumes/{volume}/restore`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub struct RestoreRequest {
    /// The start of a snapshot's ID. Defaults to the latest snapshot.
    pub snapshot: Option<String>,
    /// The volume to create. Defaults to the original name if that is free, and to a new name otherwise.
    pub to: Option<String>,
    /// The name or ID of the new volume's node.
    pub node: Option<String>,
    /// Replace the data of an existing volume, which no running container may use.
    pub overwrite: bool,
}

/// A backup or a restore.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct VolumeJob {
    /// The ID.
    #[serde(rename = "ID")]
    pub id: String,
    /// False while it runs.
    pub is_done: bool,
    /// The snapshots that it has written or restored.
    pub snapshots: Vec<Snapshot>,
    /// The volume that it has filled, as `NODE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_to: Option<String>,
}

/// The body of `POST /flotilla/v1/volumes/{volume}/promote`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub struct PromoteRequest {
    /// Only report what would happen.
    pub dry_run: bool,
    /// Promote a copy that is known to be damaged.
    pub force: bool,
}

/// The promotion of standby copies.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Promotion {
    /// The volumes, each with the time at which it had the copy's content. Later writes are lost.
    pub volumes: BTreeMap<String, Timestamp>,
    /// The seconds from the oldest copy until the last sign of life from the former node.
    pub loss_seconds: f64,
    /// The former node.
    pub from: String,
    /// The standby.
    pub to: String,
    /// The containers and tasks that run there afterwards.
    pub containers: Vec<String>,
}
