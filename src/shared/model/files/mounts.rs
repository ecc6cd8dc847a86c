//! Binds that the cluster serves, and how they appear in a create body.
//!
//! The stored create spec has them only in a label, so it is valid on any node. They become mounts again, with that
//! node's paths, just before an engine gets the body.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::containers::create::{Body, Create};
use api_compat::extensions::client_files::{COPY_PREFIX, VOLUMES_DIRECTORY};
use api_compat::extensions::labels;
use api_compat::json::view::View;
use api_compat::protocol::error::ApiError;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Bind, Check, Hasher, Project, Version, paths};
use crate::{ClusterId, Digest, TeamName};

/// The prefix of the names of data volumes.
pub const DATA_PREFIX: &str = "flotilla-data-";

/// How a path from the client is stored on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Storage {
    /// A read-only copy of one upload.
    Config,
    /// The same, in memory.
    Secret,
    /// A writable file. It pins containers to its node only once it has been written.
    File,
    /// A volume of the cluster, which pins its containers like any other.
    Data,
}

/// A bind that the cluster serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileMount {
    /// See [`Bind::source`].
    pub source: String,
    /// See [`Bind::target`].
    pub target: String,
    /// See [`Bind::mode`].
    pub mode: String,
    /// The container cannot write to it.
    pub is_read_only: bool,
    /// How it is stored.
    pub storage: Storage,
    /// The path that the volume stands for: the source, or a data directory that contains it.
    pub origin: Origin,
    /// The volume. For a read-only copy, it is empty until the version is known.
    pub volume: String,
    /// The client's content, if any is used.
    pub version: Option<Version>,
    /// A container has written to the volume, so only the client's edits matter.
    pub is_written: bool,
    /// A change on the client makes the container outdated.
    pub follows_edits: bool,
    /// The client's content when it had no edits for a written volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unedited: Option<Version>,
    /// The client's content is merged into the volume even if a container has written to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pushes_edits: bool,
    /// For a copy: the volumes of the data inside or above it that existed when it was planned. Later data makes it stale.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub known_data: Vec<String>,
}

/// The client's path that a volume stands for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The absolute path.
    pub source: String,
    /// The Compose project, or empty.
    pub project: String,
    /// The path relative to the project directory, so that any checkout finds the data. Absolute without a project.
    pub path: String,
    /// The team that owns it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<TeamName>,
}

/// The part of [`labels::FILES`] that the cluster reads.
#[derive(Deserialize)]
struct Record {
    files: Vec<FileMount>,
}

impl Storage {
    /// Returns true if containers may write to it.
    pub fn is_writable(self) -> bool {
        matches!(self, Self::File | Self::Data)
    }

    /// Returns the kind of a volume, by its name.
    pub fn of_volume(name: &str) -> Option<Self> {
        let all = [Self::Config, Self::Secret, Self::File, Self::Data];
        all.into_iter().find(|it| name.starts_with(&it.prefix()))
    }

    /// Returns the name of the volume with this ID.
    pub fn volume(self, id: Digest) -> String {
        format!("{}{:.32}", self.prefix(), id.to_string())
    }

    fn prefix(self) -> String {
        match self {
            Self::Config => format!("{COPY_PREFIX}config-"),
            Self::Secret => format!("{COPY_PREFIX}secret-"),
            Self::File => format!("{COPY_PREFIX}file-"),
            Self::Data => DATA_PREFIX.to_owned(),
        }
    }
}

impl Origin {
    /// Describes a clean path.
    pub fn new(source: &str, project: Option<&Project>) -> Self {
        Self {
            source: source.to_owned(),
            project: project.map(|it| it.name.clone()).unwrap_or_default(),
            path: project.map_or_else(
                || source.to_owned(),
                |it| paths::relative(source, &it.directory),
            ),
            team: None,
        }
    }

    /// Returns the name of its data volume.
    pub fn data_volume(&self) -> String {
        let name = self.path.rsplit('/').next().unwrap_or_default();
        let words = format!("{:.40}-{name:.40}", self.project);
        let words = words.replace(|it: char| !it.is_ascii_alphanumeric(), "-");
        let hash = Hasher::of(self.key());
        format!(
            "{DATA_PREFIX}{}-{:.12}",
            words.trim_matches('-'),
            hash.to_string()
        )
    }

    /// Returns the name of its volumes as a writable file.
    pub fn file_volume(&self, cluster: ClusterId) -> String {
        Storage::File.volume(Hasher::of(format!("{cluster}\0{}", self.key())))
    }

    /// Returns the text that identifies the data. A team's is JSON, which has no NUL, so no other origin has the same.
    fn key(&self) -> String {
        match &self.team {
            Some(team) => json!([team, self.project, self.path]).to_string(),
            None => format!("{}\0{}", self.project, self.path),
        }
    }

    /// Returns the labels of its volume.
    pub fn labels(&self) -> BTreeMap<String, String> {
        BTreeMap::from([(labels::FILES.to_owned(), json!(self).to_string())])
    }
}

impl FileMount {
    /// Returns the mounts in a stored create spec.
    pub fn all(wanted: &Create<'_>) -> Vec<Self> {
        let label = wanted.labels.iter().find(|(key, _)| key == labels::FILES);
        let record = label.and_then(|(_, value)| serde_json::from_str::<Record>(value).ok());
        record.map(|record| record.files).unwrap_or_default()
    }

    /// Returns the check that shows whether the client's content has changed.
    pub fn check(&self) -> Check {
        Check {
            source: self.origin.source.clone(),
            version: self.version.or(self.unedited),
        }
    }

    /// Returns the part of the volume's content that is mounted. It is empty for all of it.
    pub fn subpath(&self) -> &str {
        paths::below(&self.source, &self.origin.source).unwrap_or_default()
    }

    /// Returns the path at which the container has the whole volume.
    pub fn volume_target(&self) -> String {
        format!("{VOLUMES_DIRECTORY}{}", self.volume)
    }
}

/// Returns the body to store: the binds move to a label, and their data volumes are mounted.
pub fn without_client_binds(body: &[u8], files: &[FileMount]) -> Result<Vec<u8>, ApiError> {
    let mut body = Body::parse(body)?;
    let host = body.edit().root().get_folded("HostConfig");
    let requested = |list| serde_json::from_str::<Value>(host?.get_folded(list)?.as_json()).ok();
    let record =
        json!({"files": files, "binds": requested("Binds"), "mounts": requested("Mounts")});
    body.add_labels(&[(labels::FILES, &record.to_string())]);
    let is_served = |bind: Bind| {
        files
            .iter()
            .any(|it| it.source == bind.source && it.target == bind.target)
    };
    let stays = |entry: &View<'_>| !Bind::read(*entry).is_some_and(is_served);
    edit_list(&mut body, "Binds", stays, &[]);
    edit_list(&mut body, "Mounts", stays, &volume_mounts(files, true));
    Ok(body.finish())
}

/// Returns the body for an engine. `roots` has each mount's path on the node.
pub fn with_node_paths(
    body: &[u8],
    files: &[FileMount],
    roots: &[String],
) -> Result<Vec<u8>, ApiError> {
    let mut binds = Vec::new();
    let mut mounts = volume_mounts(files, false);
    for (file, root) in files.iter().zip(roots) {
        if file.subpath().is_empty() {
            // If the source is gone, a start must fail instead of creating a directory.
            mounts.push(json!({"Type": "bind", "Source": root, "Target": file.target, "ReadOnly": file.is_read_only}));
            continue;
        }
        let access = if file.is_read_only { "ro" } else { "rw" };
        binds.push(json!(format!(
            "{root}/{}:{}:{access}",
            file.subpath(),
            file.target
        )));
        // Hides the rest of the directory. With a tmpfs mount, engines would reject `--volumes-from`.
        let cover = json!(format!("{root}.empty:{}/content:ro", file.volume_target()));
        if !binds.contains(&cover) {
            binds.push(cover);
        }
    }
    let mut body = Body::parse(body)?;
    edit_list(&mut body, "Binds", |_| true, &binds);
    edit_list(&mut body, "Mounts", |_| true, &mounts);
    Ok(body.finish())
}

/// Reverses [`with_node_paths`] for a body that was rebuilt from a container with this value of [`labels::FILES`]. Returns
/// `None` unless the cluster serves only data directories to it, because the uploads of other files may be unknown.
pub fn without_node_paths(body: &[u8], record: &str) -> Option<Vec<u8>> {
    let files = serde_json::from_str::<Record>(record).ok()?.files;
    let mut body = Body::parse(body).ok()?;
    let mounted = Vec::from_iter(
        body.read()
            .ok()?
            .volumes
            .iter()
            .map(|it| it.name.to_string()),
    );
    // The label may come from an image that was committed from another container.
    if !files
        .iter()
        .all(|it| it.storage == Storage::Data && mounted.contains(&it.volume))
    {
        return None;
    }
    body.add_labels(&[(labels::FILES, record)]);
    let is_added = |bind: Bind| {
        let is_own = |it: &FileMount| {
            bind.target == it.target || paths::below(&bind.target, &it.volume_target()).is_some()
        };
        files.iter().any(is_own)
    };
    for list in ["Binds", "Mounts"] {
        edit_list(
            &mut body,
            list,
            |entry| !Bind::read(*entry).is_some_and(is_added),
            &[],
        );
    }
    Some(body.finish())
}

/// Returns one mount for each data volume, or for each other volume.
fn volume_mounts(files: &[FileMount], of_data: bool) -> Vec<Value> {
    let mut seen = BTreeSet::new();
    let files = files
        .iter()
        .filter(|it| (it.storage == Storage::Data) == of_data && seen.insert(&it.volume));
    let mount = |file: &FileMount| {
        json!({
            "Type": "volume",
            "Source": file.volume,
            "Target": file.volume_target(),
            "ReadOnly": true,
            "VolumeOptions": {"NoCopy": true, "Labels": file.origin.labels()},
        })
    };
    files.map(mount).collect()
}

/// Filters and extends a list in `HostConfig`, such as `Binds`.
pub fn edit_list(
    body: &mut Body<'_>,
    name: &str,
    stays: impl Fn(&View<'_>) -> bool,
    added: &[Value],
) {
    let Some(host) = body.edit().root().get_folded("HostConfig") else {
        return;
    };
    let list = host.member_folded(name).map(|member| member.value);
    let kept = list.iter().flat_map(View::elements).filter(stays);
    let kept = kept.map(|entry| entry.as_json().to_owned());
    let entries: Vec<_> = kept.chain(added.iter().map(Value::to_string)).collect();
    let json = format!("[{}]", entries.join(","));
    match list {
        Some(list) => body.edit().replace(list, json),
        None => body.edit().add(host, name, &json),
    }
}
