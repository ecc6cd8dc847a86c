//! The exchange between a manager and a program that can read the client's files.
//!
//! That program adds a [`Report`] to a create or list request, at first an empty one. A manager that needs more responds
//! with error 428, whose message is a [`Challenge`], and the request is repeated with a longer report.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use api_compat::extensions::labels;
use api_compat::json::view::View;
use api_compat::protocol::route::Operation;
use serde::{Deserialize, Serialize};

use super::{DeployKeys, Edits, Totals};
use crate::{Digest, NodeId};

/// The request header that carries a [`Report`].
pub const HEADER: &str = "flotilla-files";
/// Limits the challenges for one request. A create needs up to five, unless nodes or uploads change meanwhile.
pub const MAX_ROUNDS: usize = 8;
/// The argument with which a manager starts its own program for a [`LocalRead`].
pub const READER_COMMAND: &str = "read-client-files";

/// Returns true for the requests that take a report: creates, restarts, service updates, and the requests by which Compose
/// finds outdated containers and volumes.
pub fn concerns_files(operation: Operation, query: &str) -> bool {
    matches!(
        operation,
        Operation::ContainerCreate
            | Operation::ContainerRestart
            | Operation::ServiceCreate
            | Operation::ServiceUpdate
            | Operation::VolumeInspect
    ) || (matches!(operation, Operation::ContainerList | Operation::VolumeList)
        && query.contains(labels::COMPOSE_PROJECT))
}

/// What is known about the client's files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The response to [`Need::Description`].
    pub description: Option<Description>,
    /// The paths that were uploaded.
    pub uploads: BTreeMap<String, Version>,
    /// The [contents](super::Manifest::contents) of the compared paths. `None` if they are large or unreadable.
    pub contents: BTreeMap<String, Option<Digest>>,
    /// The response to [`Need::Changes`]: the checks that found a change.
    pub changed: Option<Vec<Check>>,
    /// The responses to [`Need::Edits`], by path. `None` if the program is too old to give them.
    pub edits: Option<BTreeMap<String, Edits>>,
    /// The response to [`Need::Volumes`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volumes: Option<BTreeMap<String, DeclaredVolumes>>,
    /// False for a program of version 0.4, which fails if it is asked for [`Need::Volumes`].
    pub reads_volumes: bool,
}

impl Report {
    /// Returns the report of a request's first attempt.
    pub fn first() -> Self {
        Self {
            reads_volumes: true,
            ..Self::default()
        }
    }
}

/// The volumes of a Compose project by their keys. Lacks those about which nothing is known.
pub type DeclaredVolumes = BTreeMap<String, DeclaredVolume>;

/// What Compose files say about a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredVolume {
    /// Its [protection labels](labels::PROTECTION), in which variables are not replaced.
    pub labels: BTreeMap<String, String>,
    /// It has driver options, or a driver other than `local`.
    pub has_driver: bool,
}

/// The paths that a create binds, on the client's machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// Lacks the paths about which nothing is known.
    pub sources: BTreeMap<String, Source>,
    /// The binds of the whole project.
    pub layout: Layout,
    /// The `deploy:` section of the container's service, unless it is unknown.
    pub deploy: Option<DeployKeys>,
    /// For a container without a project: the names and directories of the projects that contain its sources.
    #[serde(default)]
    pub checkouts: BTreeSet<(String, String)>,
    /// The volumes of the whole project.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: DeclaredVolumes,
}

/// A path on the client's machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// What is there.
    pub kind: SourceKind,
    /// The path is a symbolic link, or leads through one inside the project directory.
    pub is_linked: bool,
}

/// What is at a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SourceKind {
    /// Nothing. Has the nearest directory above it that exists.
    Missing(String),
    /// The client may not search a directory above it.
    Inaccessible,
    /// A directory without entries.
    EmptyDirectory,
    /// Any other directory.
    Directory,
    /// A file without content.
    EmptyFile,
    /// Any other regular file.
    File,
    /// It cannot be uploaded, for this reason.
    Unusable(String),
}

/// The paths in a project's Compose files. A create shows only those of one service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// All bound paths.
    pub bound: BTreeSet<String>,
    /// Those that are relative to the project directory.
    pub relative: BTreeSet<String>,
    /// Those that a service may write to.
    pub writable: BTreeSet<String>,
    /// The files of secrets.
    pub secrets: BTreeSet<String>,
    /// False if the project may bind other paths too.
    pub is_complete: bool,
}

/// The state of a path when it was uploaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The upload.
    pub id: Digest,
    /// The size.
    pub totals: Totals,
    /// A hash of the files' metadata. While it stays the same, they need not be read again.
    pub stamp: Option<Digest>,
}

/// A manager's request for more information.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// See [`Manifest::id`](super::Manifest::id).
    pub salt: Digest,
    /// The limits for one bound path.
    pub limits: Limits,
    /// What the report lacks.
    pub need: Need,
}

/// What a report lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Need {
    /// A [`Description`].
    Description,
    /// The content of paths that the description has.
    Content {
        /// The paths to upload.
        upload: Vec<Wanted>,
        /// The paths to hash, because a node has them too.
        compare: Vec<String>,
    },
    /// Which of these paths have changed.
    Changes(Vec<Check>),
    /// How these paths differ from what the client last wrote into their volumes, which are the values.
    Edits(BTreeMap<String, String>),
    /// The volumes of the projects with these values of [`labels::COMPOSE_FILES`].
    Volumes(BTreeSet<String>),
    /// A [`Description`] of the writable binds inside a project's directory. It is for a restart, which names no paths.
    WritablePaths {
        /// See [`Project::directory`](super::Project::directory).
        directory: String,
        /// See [`Project::files`](super::Project::files).
        files: Vec<String>,
    },
}

/// A path to upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    /// The path.
    pub source: String,
    /// Its latest upload.
    pub base: Option<Digest>,
    /// The node that is likely to run the container.
    pub node: Option<NodeId>,
    /// Only managers may store it.
    pub is_secret: bool,
}

/// A path, and the version of it that a container has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The path.
    pub source: String,
    /// `None` if the path did not exist.
    pub version: Option<Version>,
}

/// The limits for one upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The sum of the files' sizes.
    pub bytes: u64,
    /// The number of files and links. It applies to directories too, which are counted separately.
    pub files: u64,
}

/// The peer of a Unix socket.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Process {
    /// The process ID.
    pub pid: i32,
    /// The effective user ID.
    pub uid: u32,
    /// The effective group ID.
    pub gid: u32,
}

/// The input of the child process that responds to a challenge for a local client.
#[derive(Debug, Serialize, Deserialize)]
pub struct LocalRead {
    /// The client.
    pub process: Process,
    /// The manager's socket, for uploads.
    pub socket: PathBuf,
    /// The body of the client's request.
    pub body: String,
    /// The challenge.
    pub challenge: Challenge,
    /// The report so far.
    pub report: Report,
}

impl Description {
    /// Returns true if the client has something to upload at a path.
    pub fn has(&self, path: &str) -> bool {
        use SourceKind::{Directory, EmptyDirectory, EmptyFile, File};
        let kind = self.sources.get(path).map(|source| &source.kind);
        matches!(kind, Some(Directory | EmptyDirectory | EmptyFile | File))
    }
}

impl Challenge {
    /// Reads the body of an error response.
    pub fn from_error(body: &[u8]) -> Option<Self> {
        serde_json::from_str(&View::parse(body).ok()?.text_of("message")).ok()
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            bytes: 1 << 30,
            files: 100_000,
        }
    }
}

impl Limits {
    /// Describes the limit that a tree with this many entries exceeds.
    pub fn exceeded_by(self, totals: Totals, entries: usize) -> Option<String> {
        let directories = (entries as u64).saturating_sub(totals.files + 1);
        if totals.bytes > self.bytes {
            let limit = crate::resources::Memory(self.bytes);
            return Some(format!("the limit of {limit} (upload-max-size)"));
        }
        (totals.files.max(directories) > self.files)
            .then(|| format!("the limit of {} files (upload-max-files)", self.files))
    }
}

impl Report {
    /// Returns the value of [`HEADER`]: JSON without control characters.
    pub fn to_header(&self) -> String {
        let json = serde_json::to_string(self).expect("a report is plain data");
        json.replace('\x7f', "\\u007f")
    }
}
