//! Finds the data and uploads that the cluster stores, and the nodes that should store them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::extensions::labels;
use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::{StoredKind, StoredPath};
use flotilla_model::files::{
    Bind, DATA_PREFIX, FileMount, Origin, Project, Storage, Upload, paths,
};
use flotilla_model::{Availability, Caller, Digest, NodeId, Placement, TeamName};
use flotilla_state::{Refusal, uploads, volume_holds};

use super::copies::project_of;
use crate::access::dedication::Dedication;
use crate::scheduler::Pin;
use crate::view::View;

/// The number of nodes that store a large upload.
pub const COPIES: usize = 2;

/// A data directory, or a file that a container has written to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Data {
    /// How it is stored.
    pub storage: Storage,
    /// Its volume.
    pub volume: String,
    /// The client's path.
    pub origin: Origin,
    /// The IDs and names of its nodes. Only a file that replicas have written to has several, and lost data has none.
    pub nodes: BTreeMap<NodeId, String>,
    /// What happened to it, if it is lost.
    pub loss: Option<String>,
}

impl Data {
    /// Fails if it is lost. The client's files must not stand in for it.
    pub fn check_present(&self) -> Result<(), ApiError> {
        let error = self.loss.clone().map(ApiError::conflict);
        error.map_or(Ok(()), Err)
    }

    /// Returns the pin to its node.
    pub fn pin(&self) -> Option<Pin> {
        let name = self.nodes.values().next()?;
        Some(Pin {
            nodes: self.nodes.keys().copied().collect(),
            why: format!("the data of {}, which is on {name}", self.origin.path),
        })
    }

    pub(super) fn mount(&self, bind: &Bind) -> FileMount {
        FileMount {
            source: bind.source.clone(),
            target: bind.target.clone(),
            mode: bind.mode.clone(),
            is_read_only: bind.is_read_only || !self.storage.is_writable(),
            storage: self.storage,
            origin: self.origin.clone(),
            volume: self.volume.clone(),
            version: None,
            is_written: false,
            follows_edits: false,
            unedited: None,
            pushes_edits: false,
            known_data: Vec::new(),
        }
    }

    /// Returns true if this is another owner's copy of a whole project directory, such as that of a build with `docker run`. The
    /// paths inside it still belong to the project.
    pub(super) fn surrounds(&self, project: Option<&Project>) -> bool {
        project.is_some_and(|it| {
            it.name != self.origin.project
                && paths::below(&it.directory, &self.origin.source).is_some()
        })
    }
}

/// Returns all data.
pub fn all_data(view: &View<'_>) -> Vec<Data> {
    visible_data(view, None)
}

/// Returns the data of a team, or that of all owners.
fn visible_data<'a>(view: &View<'a>, team: Option<&'a TeamName>) -> Vec<Data> {
    let cluster = view.cluster;
    let (volumes, written): (Vec<_>, Vec<_>) = match team {
        Some(team) => (
            cluster
                .volumes_of(team)
                .filter(|volume| volume.spec.name.starts_with(DATA_PREFIX))
                .collect(),
            uploads::written_files_of(cluster, team).collect(),
        ),
        None => (
            uploads::data_volumes(cluster).collect(),
            uploads::written_files(cluster).collect(),
        ),
    };
    let mut all = BTreeMap::new();
    for volume in volumes {
        let name = volume.spec.name.as_str();
        let origin = volume
            .spec
            .labels
            .as_ref()
            .and_then(|it| it.get(labels::FILES));
        let origin = origin.and_then(|it| serde_json::from_str(it).ok());
        let loss = volume_holds::check(cluster, name).err();
        let loss = loss.filter(|it| matches!(it, Refusal::VolumeLost { .. }));
        let node = volume.location.bound().filter(|_| loss.is_none());
        if let Some(origin) = origin.filter(|_| node.is_some() || loss.is_some()) {
            let data = Data {
                storage: Storage::Data,
                volume: name.to_owned(),
                origin,
                nodes: node
                    .map(|it| (it, view.node_name(it)))
                    .into_iter()
                    .collect(),
                loss: loss.map(|it| it.to_string()),
            };
            all.insert(name, data);
        }
    }
    for (volume, node, origin) in written {
        let data = all.entry(volume).or_insert_with(|| Data {
            storage: Storage::File,
            volume: volume.to_owned(),
            origin: origin.clone(),
            nodes: BTreeMap::new(),
            loss: Some(format!(
                "a container has written to {}, and that file is lost with its node or its volume: add the node again, or run \
                 `flotilla files rm {volume}` to give it up and start from the client's copy",
                origin.path
            )),
        });
        if cluster.node(node).is_some()
            && (!view.is_observable(node) || has_copy(view, node, volume))
        {
            data.nodes.insert(node, view.node_name(node));
            data.loss = None;
        }
    }
    all.into_values().collect()
}

/// Returns the data of a team, or that without one. A project's own comes last, and has its paths in this client's project directory.
pub fn data_for(view: &View<'_>, team: Option<&TeamName>, project: Option<&Project>) -> Vec<Data> {
    let mut all = visible_data(view, team);
    all.retain(|data| data.origin.team.as_ref() == team);
    let Some(project) = project else { return all };
    for origin in all
        .iter_mut()
        .map(|data| &mut data.origin)
        .filter(|it| it.project == project.name)
    {
        origin.source = paths::clean(&paths::join(&project.directory, &origin.path));
    }
    all.sort_by_key(|data| data.origin.project == project.name);
    all
}

/// Like [`data_for`], and also has the data of other projects at its paths in their other checkouts. `on_client` has the names and
/// directories of those that the client has found.
pub fn data_in_checkouts(
    view: &View<'_>,
    team: Option<&TeamName>,
    project: Option<&Project>,
    on_client: &BTreeSet<(String, String)>,
) -> Vec<Data> {
    let known = data_for(view, team, project);
    let mut others = BTreeSet::from_iter(known.iter().map(|it| it.origin.project.as_str()));
    others.retain(|name| !name.is_empty() && project.is_none_or(|own| own.name != *name));
    let mut directories = on_client.clone();
    for name in others {
        let found = checkouts(view, name).into_iter();
        directories.extend(found.map(|directory| (name.to_owned(), directory)));
    }
    let mut all = Vec::new();
    for (name, directory) in &directories {
        for data in known.iter().filter(|it| it.origin.project == *name) {
            let mut there = data.clone();
            there.origin.source = paths::clean(&paths::join(directory, &data.origin.path));
            all.extend((there != *data).then_some(there));
        }
    }
    all.extend(known);
    all
}

/// Returns the directories from which a project's containers were created.
fn checkouts(view: &View<'_>, project: &str) -> BTreeSet<String> {
    let members = view
        .inventory
        .labelled(labels::COMPOSE_PROJECT, Some(project));
    let projects = members.iter().filter_map(|it| project_of(it));
    projects
        .filter(|it| it.name == project)
        .map(|it| it.directory)
        .collect()
}

/// Fails if `docker volume rm` would delete a bound path's data on one of these nodes. On a single engine, no Docker command
/// deletes a bound path.
pub fn check_volume_removal(view: &View<'_>, name: &str, nodes: &[NodeId]) -> Result<(), ApiError> {
    if !Storage::of_volume(name).is_some_and(Storage::is_writable) {
        return Ok(());
    }
    let is_affected =
        |data: &Data| data.volume == name && nodes.iter().any(|it| data.nodes.contains_key(it));
    match all_data(view).into_iter().find(is_affected) {
        Some(data) => Err(ApiError::conflict(format!(
            "remove {name}: volume has the data of the bound path {}: to delete that data for good, run `flotilla files rm {name}`",
            data.origin.path
        ))),
        None => Ok(()),
    }
}

/// Returns true if a volume holds something that the managers could not restore.
pub fn has_volumes(view: &View<'_>) -> bool {
    let mut copies = view
        .inventory
        .nodes()
        .flat_map(|node| node.volumes.copies.keys());
    uploads::data_volumes(view.cluster).next().is_some()
        || uploads::all(view.cluster).any(|upload| upload.is_large())
        || copies.any(|volume| Storage::of_volume(volume) != Some(Storage::Config))
}

/// Returns the nodes that are up and have a hidden volume.
pub fn nodes_with_copy(view: &View<'_>, volume: &str) -> Vec<NodeId> {
    let nodes = view.inventory.nodes().map(|node| node.info.id);
    nodes.filter(|node| has_copy(view, *node, volume)).collect()
}

fn has_copy(view: &View<'_>, node: NodeId, volume: &str) -> bool {
    view.inventory
        .node(node)
        .is_some_and(|node| node.is_up() && node.volumes.copies.contains_key(volume))
}

/// Returns the nodes from which a large upload can be read.
pub fn holders(view: &View<'_>, upload: &Upload) -> BTreeSet<NodeId> {
    let volume = Storage::Config.volume(upload.id);
    upload
        .nodes
        .iter()
        .copied()
        .filter(|node| has_copy(view, *node, &volume))
        .collect()
}

/// Returns an upload whose files can be read.
pub fn available(view: &View<'_>, id: Digest) -> Option<Arc<Upload>> {
    let upload = uploads::get(view.cluster, id)?;
    (!upload.is_large() || !holders(view, upload).is_empty()).then(|| Arc::clone(upload))
}

/// Returns the uploads of a team, or those of all owners.
fn visible_uploads<'a>(view: &View<'a>, team: Option<&'a TeamName>) -> Vec<&'a Arc<Upload>> {
    match team {
        Some(team) => uploads::of_team(view.cluster, team).collect(),
        None => uploads::all(view.cluster).collect(),
    }
}

/// Returns the latest readable upload of a path.
pub fn latest(view: &View<'_>, team: Option<&TeamName>, source: &str) -> Option<Digest> {
    let all = visible_uploads(view, team).into_iter().filter(|it| {
        it.source == source && it.team.as_ref() == team && available(view, it.id).is_some()
    });
    Some(all.max_by_key(|upload| upload.at)?.id)
}

/// Returns the upload on a node that is likely to share most files with this one: itself, or the latest of the same path. `volume`
/// is the one to fill.
pub fn similar_on(view: &View<'_>, node: NodeId, id: Digest, volume: &str) -> Option<Digest> {
    let upload = uploads::get(view.cluster, id)?;
    let others = visible_uploads(view, upload.team.as_ref())
        .into_iter()
        .filter(|it| {
            let is_there = |copy: String| copy != volume && has_copy(view, node, &copy);
            (&it.source, &it.team) == (&upload.source, &upload.team)
                && is_there(Storage::Config.volume(it.id))
        });
    Some(others.max_by_key(|it| (it.id == id, it.at))?.id)
}

/// Returns the nodes that could store an upload, the best first.
pub fn storage_nodes(
    view: &View<'_>,
    id: Digest,
    owner: Option<&TeamName>,
    preferred: Option<NodeId>,
) -> Vec<NodeId> {
    let volume = Storage::Config.volume(id);
    let mut nodes: Vec<_> = view.inventory.nodes_by_name();
    nodes.retain(|node| node.is_up());
    let dedication = Dedication::of(view);
    let may_store = |node| Some(node) == preferred || dedication.admits(node, owner);
    // The first copy has to go somewhere.
    if uploads::get(view.cluster, id).is_some_and(|it| !holders(view, it).is_empty())
        || nodes.iter().any(|node| may_store(node.info.id))
    {
        nodes.retain(|node| may_store(node.info.id));
    }
    nodes.sort_by_key(|node| {
        let id = node.info.id;
        let copies = &node.volumes.copies;
        let is_active = view
            .cluster
            .node(id)
            .is_some_and(|it| it.availability == Availability::Active);
        (
            !is_active,
            Some(id) != preferred,
            !copies.contains_key(&volume),
            copies.len(),
        )
    });
    nodes.iter().map(|node| node.info.id).collect()
}

/// Something that is removed once nothing uses it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    /// An upload.
    Upload(Digest),
    /// A volume on a node.
    Copy(NodeId, String),
}

/// Returns the uploads and hidden volumes that neither a service nor one of the containers' mounts needs.
pub fn unused<'a>(
    view: &View<'_>,
    mounts: impl Iterator<Item = (NodeId, &'a FileMount)>,
) -> BTreeSet<Item> {
    let mut items: BTreeSet<_> = uploads::all(view.cluster)
        .map(|it| Item::Upload(it.id))
        .collect();
    for node in view.inventory.nodes().filter(|node| node.is_up()) {
        let own = node
            .volumes
            .copies
            .iter()
            .filter(|(_, (cluster, _))| *cluster == view.settings.cluster);
        let unwritten =
            own.filter(|(volume, _)| !uploads::is_written(view.cluster, volume, node.info.id));
        items.extend(unwritten.map(|(volume, _)| Item::Copy(node.info.id, volume.clone())));
    }
    for upload in uploads::all(view.cluster) {
        for node in &upload.nodes {
            items.remove(&Item::Copy(*node, Storage::Config.volume(upload.id)));
        }
    }
    for id in super::services::uploads_in_use(view.cluster) {
        items.remove(&Item::Upload(id));
    }
    for (node, mount) in mounts {
        items.remove(&Item::Copy(node, mount.volume.clone()));
        if let Some(version) = mount.version {
            items.remove(&Item::Upload(version.id));
        }
    }
    items
}

/// Returns true if a container whose mounts cannot be read might need an item.
pub fn may_need(view: &View<'_>, placement: &Placement, item: &Item) -> bool {
    match item {
        Item::Copy(node, _) => *node == placement.node,
        Item::Upload(id) => {
            uploads::all(view.cluster).any(|it| it.id == *id && it.at <= placement.at)
        }
    }
}

/// Returns the list for the admin API.
pub fn list(view: &View<'_>, caller: &Caller) -> Vec<StoredPath> {
    let data = visible_data(view, caller.team.as_ref()).into_iter();
    let data = data
        .filter(|data| caller.sees(data.origin.team.as_ref()))
        .map(|data| StoredPath {
            name: data.volume,
            kind: StoredKind::Data,
            checkouts: Vec::from_iter(checkouts(view, &data.origin.project)),
            path: match data.origin.project.is_empty() {
                true => String::new(),
                false => data.origin.path,
            },
            project: data.origin.project,
            source: data.origin.source,
            nodes: data.nodes.into_values().collect(),
            bytes: None,
            is_secret: false,
        });
    let uploads = visible_uploads(view, caller.team.as_ref())
        .into_iter()
        .filter(|upload| upload.is_complete)
        .map(|upload| StoredPath {
            name: upload.id.to_string(),
            kind: StoredKind::Upload,
            project: String::new(),
            source: upload.source.clone(),
            path: String::new(),
            checkouts: Vec::new(),
            nodes: upload
                .nodes
                .iter()
                .map(|node| view.node_name(*node))
                .collect(),
            bytes: Some(upload.totals.bytes),
            is_secret: !nodes_with_copy(view, &Storage::Secret.volume(upload.id)).is_empty(),
        });
    data.chain(uploads).collect()
}
