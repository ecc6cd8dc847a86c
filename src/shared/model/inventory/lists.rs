//! An engine's last listed networks and volumes: the raw items, and indexes over them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use api_compat::extensions::client_files::COPY_PREFIX;
use api_compat::extensions::internal_objects::is_claim;
use api_compat::extensions::labels;
use api_compat::json::view::View;
use api_compat::networks::list::is_builtin;
use api_compat::swarm::task_files;
use flotilla_protocol::keeper::is_own_volume as is_keepers;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::ClusterNetwork;
use crate::files::Origin;
use crate::{ClusterId, NetworkId, TaskId, VolumeSpec};

/// Digits in Docker's short form of an ID.
const SHORT_ID: usize = 12;

/// The networks of one engine.
#[derive(Debug, Default)]
pub struct Networks {
    /// The raw list items.
    pub items: Arc<Vec<Box<RawValue>>>,
    /// Names and IDs of the unmanaged networks.
    unmanaged: BTreeSet<String>,
    /// The compose projects of the unmanaged networks.
    groups: BTreeSet<String>,
    /// The names of the builtin networks, by ID.
    builtin: BTreeMap<String, String>,
    /// The positions of the builtin networks in `items`.
    builtin_positions: Vec<usize>,
    /// The positions of the cluster's networks in `items`, by the cluster's ID.
    positions: BTreeMap<NetworkId, usize>,
    /// The time at which the engine started, in nanoseconds since the Unix epoch by its own clock. An engine recreates
    /// its default bridge at each start, unless `live-restore` has kept containers running. `None` if it has no default
    /// bridge.
    pub engine_started: Option<i64>,
}

impl Networks {
    /// Parses the engine's response to `GET /networks`. The second value has the cluster's networks on this engine.
    pub fn read(
        body: &[u8],
        cluster: ClusterId,
    ) -> serde_json::Result<(Self, Vec<ClusterNetwork>)> {
        let items: Vec<Box<RawValue>> = serde_json::from_slice(body)?;
        let mut networks = Self::default();
        let mut own = Vec::new();
        for (position, network) in views(&items) {
            let [name, id] = ["Name", "Id"].map(|of| network.text_of(of).into_owned());
            if is_builtin(&name) {
                networks.builtin.insert(id.clone(), name.clone());
                networks.builtin_positions.push(position);
            }
            if name == "bridge" {
                let created = network.text_of("Created").parse::<Timestamp>().ok();
                networks.engine_started = created.and_then(|at| at.as_nanosecond().try_into().ok());
            }
            if let Some(managed) = ClusterNetwork::read(network, cluster) {
                networks.positions.insert(managed.id, position);
                own.push(managed);
                continue;
            }
            networks.unmanaged.extend([name, id]);
            networks.groups.extend(group(network));
        }
        networks.items = Arc::new(items);
        Ok((networks, own))
    }

    /// Returns the raw list items of the builtin networks, and of these networks of the cluster.
    pub fn builtin_and(&self, networks: &[NetworkId]) -> Vec<Box<RawValue>> {
        let managed = networks.iter().filter_map(|id| self.positions.get(id));
        let positions = self.builtin_positions.iter().chain(managed);
        positions
            .filter_map(|position| self.items.get(*position))
            .cloned()
            .collect()
    }

    /// Returns true if there is an unmanaged network with this name or ID.
    pub fn has_unmanaged(&self, reference: &str) -> bool {
        self.unmanaged.contains(reference)
    }

    /// Returns true if there is an unmanaged network of this compose project.
    pub fn has_group(&self, group: &str) -> bool {
        self.groups.contains(group)
    }

    /// Returns the name of the builtin network with this ID. The first `SHORT_ID` digits, as lists show them, suffice.
    pub fn builtin(&self, id: &str) -> Option<&str> {
        if id.len() < SHORT_ID || !id.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        let from = (Bound::Included(id), Bound::Unbounded);
        let (found, name) = self.builtin.range::<str, _>(from).next()?;
        found.starts_with(id).then_some(name)
    }
}

/// The volumes of one engine.
#[derive(Debug, Default)]
pub struct Volumes {
    /// The raw list items.
    pub items: Arc<Vec<Box<RawValue>>>,
    /// The volumes' positions in `items`, by name.
    positions: BTreeMap<String, usize>,
    /// The names of the volumes of each compose project.
    groups: BTreeMap<String, BTreeSet<String>>,
    /// The tasks that have a volume for secrets and configs, each with the owning cluster. These volumes are in no
    /// other list.
    pub with_files: BTreeSet<(TaskId, ClusterId)>,
    /// The volumes with copies of clients' files, each with the owning cluster. They are in no other list either.
    pub copies: BTreeMap<String, (ClusterId, Origin)>,
    /// The engine has a keeper's own volume, which is hidden too.
    pub has_keepers: bool,
    /// The claims of clusters that want to add the engine. They are hidden too.
    pub claims: Vec<String>,
    /// False until the engine has sent its list.
    pub is_known: bool,
}

/// A volume as engines list it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    name: String,
    driver: String,
    options: Option<BTreeMap<String, String>>,
    labels: Option<BTreeMap<String, String>>,
}

impl Volumes {
    /// Parses the engine's response to `GET /volumes`.
    pub fn read(body: &[u8]) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Response {
            #[serde(rename = "Volumes")]
            volumes: Option<Vec<Box<RawValue>>>,
        }
        let response: Response = serde_json::from_slice(body)?;
        let mut items = response.volumes.unwrap_or_default();
        let mut volumes = Self {
            is_known: true,
            ..Self::default()
        };
        items.retain(|item| {
            let item = View::parse(item.get().as_bytes()).ok();
            if item.is_some_and(|it| is_keepers(&it.text_of("Name"))) {
                volumes.has_keepers = true;
                return false;
            }
            if let Some(name) = item.map(|it| it.text_of("Name")).filter(|it| is_claim(it)) {
                volumes.claims.push(name.into_owned());
                return false;
            }
            if let Some((name, owner)) = item.and_then(copy_of) {
                volumes.copies.insert(name, owner);
                return false;
            }
            let of_task = item.and_then(files_of);
            volumes.with_files.extend(of_task);
            of_task.is_none()
        });
        for (position, volume) in views(&items) {
            let name = volume.text_of("Name").into_owned();
            if let Some(group) = group(volume) {
                let names = volumes.groups.entry(group).or_default();
                names.insert(name.clone());
            }
            volumes.positions.insert(name, position);
        }
        volumes.items = Arc::new(items);
        Ok(volumes)
    }

    /// Returns true if there is a volume of this name.
    pub fn has(&self, name: &str) -> bool {
        self.positions.contains_key(name)
    }

    /// Returns the volumes' names, in order.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.positions.keys()
    }

    /// Returns the raw list item of a volume.
    pub fn item(&self, name: &str) -> Option<&RawValue> {
        self.items
            .get(*self.positions.get(name)?)
            .map(|item| &**item)
    }

    /// Returns the names of a compose project's volumes.
    pub fn of_group(&self, group: &str) -> impl Iterator<Item = &str> {
        let names = self.groups.get(group);
        names.into_iter().flatten().map(String::as_str)
    }

    /// Returns the compose project of a volume.
    pub fn group_of(&self, name: &str) -> Option<&str> {
        let mut groups = self.groups.iter();
        let found = groups.find(|(_, volumes)| volumes.contains(name));
        found.map(|(group, _)| group.as_str())
    }

    /// Returns the spec from which a volume was created.
    pub fn spec(&self, name: &str) -> Option<VolumeSpec> {
        let listed: Listed = serde_json::from_str(self.item(name)?.get()).ok()?;
        Some(VolumeSpec {
            name: listed.name,
            driver: listed.driver,
            options: listed.options,
            labels: listed.labels,
        })
    }
}

/// Returns the task and cluster that own a volume of secrets and configs.
fn files_of(volume: View<'_>) -> Option<(TaskId, ClusterId)> {
    let name = volume.text_of("Name");
    let task = task_files::task_of(&name)?.parse().ok()?;
    let cluster = volume.at(&["Labels", labels::CLUSTER])?.str()?;
    Some((task, cluster.parse().ok()?))
}

/// Returns the name, cluster and origin of a volume with a client's files.
fn copy_of(volume: View<'_>) -> Option<(String, (ClusterId, Origin))> {
    let name = Some(volume.text_of("Name")).filter(|name| name.starts_with(COPY_PREFIX))?;
    let all = volume.get("Labels")?;
    let origin = serde_json::from_str(&all.text_of(labels::FILES)).ok()?;
    Some((
        name.into_owned(),
        (all.text_of(labels::CLUSTER).parse().ok()?, origin),
    ))
}

/// Returns the items that can be parsed, with their positions.
fn views(items: &[Box<RawValue>]) -> impl Iterator<Item = (usize, View<'_>)> {
    let items = items.iter().enumerate();
    items.filter_map(|(position, item)| Some((position, View::parse(item.get().as_bytes()).ok()?)))
}

/// Returns the compose project in an item's labels.
fn group(item: View<'_>) -> Option<String> {
    let group = item.at(&["Labels", labels::COMPOSE_PROJECT])?.str()?;
    Some(group.into_owned())
}
