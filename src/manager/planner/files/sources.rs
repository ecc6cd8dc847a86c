//! Decides what the source of a bind mount refers to: stored data, a node's path, or the client's files.
//!
//! **Invariant**: an empty directory is mounted only if neither the client nor any node may have files at that path. A
//! single node is an exception: it behaves like its engine unless the client's files can be uploaded. The other is an
//! unreachable node that the project has never used.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::protocol::error::ApiError;
use api_compat::swarm::task_files::is_within;
use flotilla_model::files::paths::{self, below};
use flotilla_model::files::{
    Bind, Description, FileMount, Origin, Project, Report, SourceKind, Storage,
};
use flotilla_model::{ClusterId, MissingBind, NodeId, Team};

use super::copies::is_copy;
use super::stored::Data;
use crate::access::binds;
use crate::scheduler::Pin;

/// What is known about a create before nodes are asked for its paths.
#[derive(Debug)]
pub struct Facts<'a> {
    /// The container's binds.
    pub binds: &'a [Bind],
    /// Its project.
    pub project: Option<&'a Project>,
    /// The client's files. Empty if they cannot be read.
    pub client: &'a Description,
    /// See [`data_for`](super::stored::data_for).
    pub data: &'a [Data],
    /// The sources that the data directory above them lacks, and will never get from the client.
    pub detached: BTreeSet<String>,
    /// The cluster's setting.
    pub setting: MissingBind,
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The cluster has one node.
    pub is_single_node: bool,
    /// The client's team.
    pub team: Option<&'a Team>,
}

/// The nodes that have certain paths.
#[derive(Debug, Default)]
pub struct Survey {
    /// The IDs and names of the nodes with each path.
    pub holders: BTreeMap<String, BTreeMap<NodeId, String>>,
    /// The names of the nodes that did not respond.
    pub unreachable: BTreeSet<String>,
    /// The create's project has never used those nodes.
    pub are_unrelated: bool,
}

/// The outcome for all binds of a container.
#[derive(Debug, Default)]
pub struct BindPlan {
    /// The binds that the cluster serves, still without their versions.
    pub mounts: Vec<FileMount>,
    /// The binds whose sources the engine creates.
    pub created: Vec<Bind>,
    /// The project's paths that both a node and the client have.
    pub compared: Vec<String>,
    /// The nodes that have the container's paths.
    pub pins: Vec<Pin>,
    /// Warnings for the client.
    pub warnings: Vec<String>,
}

impl Survey {
    /// Returns the pin to the nodes that have a path, if any do.
    pub fn pin(&self, path: &str) -> Option<Pin> {
        let holders = self.holders.get(path)?;
        let names: Vec<_> = holders.values().map(String::as_str).collect();
        Some(Pin {
            nodes: holders.keys().copied().collect(),
            why: format!("the path {path}, which is on {}", names.join(", ")),
        })
    }

    /// Returns the warning about an upload of a path that not all nodes were asked for.
    pub fn upload_warning(&self, path: &str) -> Option<String> {
        let nodes = self.unreachable_nodes()?;
        Some(format!(
            "{path} is uploaded from the client; an unreachable node ({nodes}) may have its own copy"
        ))
    }

    fn unreachable_nodes(&self) -> Option<String> {
        let names: Vec<_> = self.unreachable.iter().map(String::as_str).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }
}

impl Facts<'_> {
    /// Returns the sources that are not stored data.
    pub fn open_sources(&self) -> BTreeSet<String> {
        let open = self.binds.iter().filter(|bind| self.stored(bind).is_none());
        open.map(|bind| bind.source.clone()).collect()
    }

    /// Returns the paths that [`Self::plan`] needs in its survey.
    pub fn paths_to_survey(&self) -> BTreeSet<String> {
        let sources = self.open_sources();
        let missing = sources.iter().filter(|source| !self.client_has(source));
        let anchors: Vec<_> = missing.map(|source| self.anchor(source)).collect();
        let related = self
            .client
            .layout
            .writable
            .iter()
            .filter(|path| sources.iter().any(|it| paths::overlap(it, path)));
        related.chain(&sources).cloned().chain(anchors).collect()
    }

    /// Returns those paths that may refer to a node. For a team, nodes seem to lack all that it was not granted.
    pub fn on_nodes(&self, mut paths: BTreeSet<String>) -> BTreeSet<String> {
        paths.retain(|path| {
            self.team
                .is_none_or(|team| binds::is_granted(team, path, true))
        });
        paths
    }

    /// Decides about each bind.
    pub fn plan(&self, survey: &Survey) -> Result<BindPlan, ApiError> {
        let mut plan = BindPlan::default();
        for bind in self.binds {
            if let Some(data) = self.stored(bind) {
                data.check_present()?;
                plan.mounts.push(data.mount(bind));
                plan.pins.extend(data.pin());
            } else if let Some(pin) = survey.pin(&bind.source) {
                plan.pins.push(pin);
                let has_content = matches!(
                    self.kind(&bind.source),
                    Some(SourceKind::File | SourceKind::Directory)
                );
                if has_content && self.is_of_project(&bind.source) {
                    plan.compared.push(bind.source.clone());
                }
            } else if let Err(error) = self.plan_missing(bind, survey, &mut plan) {
                let is_unusable = matches!(self.kind(&bind.source), Some(SourceKind::Unusable(_)));
                if !self.is_single_node
                    || is_unusable
                    || (!bind.creates_source && self.project.is_some())
                {
                    return Err(error);
                }
                // The engine creates the path, or rejects it in its own words.
                plan.warnings
                    .push(format!("an empty directory is created on the node, and is mounted until you remove it there: {}", error.message));
                plan.created.push(bind.clone());
            }
        }
        self.add_nested_data(&mut plan, survey)?;
        for mount in plan.mounts.iter_mut().filter(|it| is_copy(it)) {
            let related = self
                .data
                .iter()
                .filter(|it| paths::overlap(&it.origin.source, &mount.source));
            mount.known_data = related.map(|it| it.volume.clone()).collect();
        }
        if let Some(team) = self.team {
            binds::check_client_files(team, &plan.mounts)?;
            binds::check_all(team, plan.created.iter().cloned(), None)?;
        }
        Ok(plan)
    }

    /// Returns the notices that tell a client where its container's data is.
    pub fn notices(&self, mounts: &[FileMount], node: &str) -> BTreeSet<String> {
        let notice = |mount: &FileMount| {
            let path = &mount.origin.path;
            let volume = &mount.volume;
            let is_new =
                mount.storage == Storage::Data && self.data.iter().all(|it| it.volume != *volume);
            let detail = match mount.version {
                _ if mount.is_written => {
                    "a container has written to it, so the client's copy does not replace it"
                }
                _ if !is_new => return None,
                Some(_) => {
                    "it starts as a copy of the client's, and keeps its containers on that node"
                }
                None => "it starts empty, and keeps its containers on that node",
            };
            Some(format!(
                "{path} is stored in volume {volume} on node {node}: {detail} (see `flotilla files`)"
            ))
        };
        mounts.iter().filter_map(notice).collect()
    }

    /// Returns true if the client has something to upload at a path.
    pub fn client_has(&self, path: &str) -> bool {
        self.client.has(path)
    }

    /// Returns true if the client has files at a path. A fresh checkout has an empty directory, which is no edit.
    pub fn client_has_files(&self, path: &str) -> bool {
        self.client_has(path) && self.kind(path) != Some(&SourceKind::EmptyDirectory)
    }

    /// Decides about a source that no reachable node has.
    fn plan_missing(
        &self,
        bind: &Bind,
        survey: &Survey,
        plan: &mut BindPlan,
    ) -> Result<(), ApiError> {
        use SourceKind as Kind;
        let source = &bind.source;
        let refuse = |why: &str| {
            Err(ApiError::bad_parameter(format!(
                "invalid mount config for type \"bind\": bind source path does not exist: {source} ({why})"
            )))
        };
        match self.setting {
            MissingBind::Auto => {}
            MissingBind::Create => {
                plan.created.push(bind.clone());
                return Ok(());
            }
            // The create fails on the chosen node, unless that is the only one.
            MissingBind::Refuse => return Ok(()),
        }
        let is_clients = self.project.is_none() || self.is_of_project(source);
        let is_read_only_file = self.is_file(source) && bind.is_read_only;
        let is_empty = match self.kind(source) {
            Some(Kind::Unusable(why)) => return Err(ApiError::bad_parameter(why)),
            _ if paths::is_everywhere(source) && source != "/etc/localtime" => {
                return refuse("no reachable node has it");
            }
            Some(Kind::Inaccessible) if !bind.creates_source || self.may_be_clients(source) => {
                return Err(ApiError::bad_parameter(format!(
                    "cannot read {source}: Permission denied"
                )));
            }
            None if !bind.creates_source || self.may_be_clients(source) => {
                return refuse(
                    "no reachable node has it, and the manager cannot read it on the machine of the client: run \
                     `flotilla connect` there, and use the Docker context that it creates",
                );
            }
            Some(Kind::Missing(_)) if !bind.creates_source => {
                return refuse("neither the client nor a reachable node has it");
            }
            None | Some(Kind::Missing(_) | Kind::Inaccessible | Kind::EmptyDirectory) => true,
            Some(_) if is_clients || is_read_only_file => false,
            Some(_) => {
                return refuse(
                    "only the client has it, outside the project directory: to upload it, bind it by a relative path \
                     in the Compose file; otherwise create it on a node",
                );
            }
        };
        let mount = self.new_mount(bind, survey);
        if is_empty || mount.storage == Storage::Data {
            self.check_on_no_node(source, survey)?;
        }
        plan.warnings.extend(survey.upload_warning(source));
        let beside = survey.pin(&self.anchor(source));
        let is_served = match self.kind(source) {
            // On a node, it would make the client's directory look like one of that node.
            Some(Kind::Missing(_)) => {
                beside.is_none() && (is_clients || self.may_be_clients(source))
            }
            Some(Kind::EmptyDirectory) => is_clients || !bind.creates_source,
            _ => self.client_has(source),
        };
        if is_served || mount.origin.source != *source {
            plan.mounts.push(mount);
        } else {
            plan.pins
                .extend(beside.filter(|_| self.is_of_project(source)));
            plan.created.push(bind.clone());
        }
        Ok(())
    }

    /// Fails if an unreachable node may have a path, which new data would hide for good.
    fn check_on_no_node(&self, source: &str, survey: &Survey) -> Result<(), ApiError> {
        let is_new = survey.are_unrelated && self.is_of_project(source);
        match survey.unreachable_nodes().filter(|_| !is_new) {
            Some(nodes) => Err(ApiError::unavailable(format!(
                "{source} may exist on an unreachable node ({nodes}), so nothing is mounted in its place: \
                 wait for the node, remove it with `flotilla node rm`, or create the path on another node"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the mount for a source that the cluster does not store yet.
    fn new_mount(&self, bind: &Bind, survey: &Survey) -> FileMount {
        let writable = self.writable().filter(|path| {
            let is_known = self.kind(path).is_some() && survey.pin(path).is_none();
            **path == bind.source
                || (is_known && self.is_of_project(path) && self.is_part_of(bind, path))
        });
        // Each writable directory has its own volume, so that writes to it do not stop edits to the one around it.
        let written = writable.max_by_key(|path| (!self.is_file(path), path.len()));
        let root = written
            .filter(|_| !self.is_secret(bind))
            .unwrap_or(&bind.source);
        let origin = Origin {
            team: self.team.map(|team| team.name.clone()),
            ..Origin::new(root, self.project)
        };
        let (storage, volume) = match self.kind(root) {
            _ if self.is_secret(bind) => (Storage::Secret, String::new()),
            Some(SourceKind::File) if written.is_some() => {
                (Storage::File, origin.file_volume(self.cluster))
            }
            _ if written.is_some() || !self.client_has(root) => {
                (Storage::Data, origin.data_volume())
            }
            // It may be waiting for the output of a service that is not known yet.
            Some(SourceKind::EmptyDirectory) if !self.client.layout.is_complete => {
                (Storage::Data, origin.data_volume())
            }
            _ => (Storage::Config, String::new()),
        };
        Data {
            storage,
            volume,
            origin,
            nodes: BTreeMap::new(),
            loss: None,
        }
        .mount(bind)
    }

    /// Mounts the data inside the bound directories, which has volumes of its own.
    fn add_nested_data(&self, plan: &mut BindPlan, survey: &Survey) -> Result<(), ApiError> {
        for outer in self.binds {
            let served = plan.mounts.iter().find(|it| it.target == outer.target);
            let is_new = match served {
                Some(it) if matches!(it.storage, Storage::Config | Storage::Data) => {
                    self.data.iter().all(|data| data.volume != it.volume)
                }
                // A node's copy of the project lacks the data too.
                None if self.is_of_project(&outer.source)
                    && survey.pin(&outer.source).is_some() =>
                {
                    false
                }
                _ => continue,
            };
            // A node would resolve a link.
            let is_plain = |path: &&String| {
                self.client
                    .sources
                    .get(*path)
                    .is_some_and(|it| !it.is_linked)
            };
            let stored = self.data.iter().map(|it| &it.origin.source);
            for source in stored.chain(self.writable().filter(|path| is_new && is_plain(path))) {
                let Some(rest) = below(source, &outer.source) else {
                    continue;
                };
                let bind = Bind {
                    source: source.clone(),
                    target: paths::join(&outer.target, rest),
                    creates_source: true,
                    ..outer.clone()
                };
                let is_taken = self.binds.iter().any(|it| it.target == bind.target)
                    || plan.mounts.iter().any(|it| it.target == bind.target);
                if is_taken {
                    continue;
                }
                let data = self.stored(&bind);
                data.map(Data::check_present).transpose()?;
                let mount =
                    data.map_or_else(|| self.new_mount(&bind, survey), |it| it.mount(&bind));
                // A part of other data comes with that.
                if !mount.storage.is_writable() || !mount.subpath().is_empty() {
                    continue;
                }
                if data.is_none() && mount.storage == Storage::Data {
                    self.check_on_no_node(source, survey)?;
                }
                plan.pins.extend(data.and_then(Data::pin));
                plan.mounts.push(mount);
            }
        }
        Ok(())
    }

    /// Returns the mounts of paths that the client has, and that a data directory above them should have too.
    pub fn inside_stored_data(&self) -> Vec<FileMount> {
        self.stored_mounts()
            .filter(|it| !it.subpath().is_empty() && self.client_has(&it.source))
            .collect()
    }

    /// Returns the mounts of stored data that the client has to upload again, unless a container has written to it.
    pub fn to_test_for_writes(&self, report: &Report) -> Vec<FileMount> {
        let is_open = |mount: &FileMount| {
            self.client_has(&mount.origin.source)
                && !report.uploads.contains_key(&mount.origin.source)
                && !self.was_found_written(mount, report)
        };
        self.stored_mounts().filter(is_open).collect()
    }

    /// Returns true if an earlier round of this create has found that a container has written to a mount's data. Only then is a
    /// client asked for its edits.
    pub fn was_found_written(&self, mount: &FileMount, report: &Report) -> bool {
        let edits = report.edits.as_ref();
        edits.is_some_and(|all| all.contains_key(&mount.origin.source))
            && self.data.iter().any(|it| it.volume == mount.volume)
    }

    fn stored_mounts(&self) -> impl Iterator<Item = FileMount> {
        let binds = self.binds.iter();
        binds.filter_map(|bind| Some(self.stored(bind)?.mount(bind)))
    }

    /// Returns the innermost stored data that a bind refers to.
    fn stored(&self, bind: &Bind) -> Option<&Data> {
        let containing = self.data.iter().filter(|data| {
            let root = &data.origin.source;
            self.is_part_of(bind, root)
                && (*root == bind.source
                    || !data.surrounds(self.project)
                    || self.writable().any(|it| it == root))
        });
        containing
            .max_by_key(|it| it.origin.source.len())
            .filter(|_| !self.is_secret(bind))
    }

    /// Returns the paths that this container or its project may write to.
    fn writable(&self) -> impl Iterator<Item = &String> {
        let own = self
            .binds
            .iter()
            .filter(|it| !it.is_read_only)
            .map(|it| &it.source);
        own.chain(&self.client.layout.writable)
    }

    /// Returns true if a bind shares the writable path `root`. A link inside it does not, because the node would resolve it.
    fn is_part_of(&self, bind: &Bind, root: &str) -> bool {
        let is_linked = self
            .client
            .sources
            .get(&bind.source)
            .is_some_and(|it| it.is_linked);
        let is_separate = is_linked || self.detached.contains(&bind.source);
        below(&bind.source, root).is_some_and(|rest| rest.is_empty() || !is_separate)
    }

    fn is_secret(&self, bind: &Bind) -> bool {
        let is_named = is_within(&bind.target, "/run/secrets")
            || self.client.layout.secrets.contains(&bind.source);
        is_named
            && (self.is_file(&bind.source) || (bind.is_read_only && self.client_has(&bind.source)))
    }

    fn is_file(&self, path: &str) -> bool {
        matches!(
            self.kind(path),
            Some(SourceKind::File | SourceKind::EmptyFile)
        )
    }

    fn kind(&self, path: &str) -> Option<&SourceKind> {
        self.client.sources.get(path).map(|source| &source.kind)
    }

    fn is_of_project(&self, path: &str) -> bool {
        self.client.layout.relative.contains(path)
            || self
                .project
                .is_some_and(|it| below(path, &it.directory).is_some())
    }

    /// Returns false for a path so far from the project directory that it cannot have been written as a relative one.
    fn may_be_clients(&self, path: &str) -> bool {
        self.project.is_none_or(|it| {
            it.directory == "/" || it.directory.split('/').nth(1) == path.split('/').nth(1)
        })
    }

    /// Returns the directory that a node must have for a missing path to be created there.
    fn anchor(&self, path: &str) -> String {
        match (
            self.project.filter(|_| self.is_of_project(path)),
            self.kind(path),
        ) {
            (Some(project), _) => project.directory.clone(),
            (None, Some(SourceKind::Missing(existing))) => existing.clone(),
            (None, _) => path.to_owned(),
        }
    }
}
