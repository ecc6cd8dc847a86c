//! One observed container: the engine's own bytes of its list item, and the few facts that are needed without parsing
//! them again.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::sync::Arc;

use api_compat::asked_names::AskedNames;
use api_compat::container_dns::ContainerDns;
use api_compat::container_item::{Head, Mount, Network, Port, ShownAs, Template};
use api_compat::container_status::{ContainerStatus, Since as Age};
use api_compat::event::Origin;
use api_compat::internal_objects::{is_helper, is_switch_item};
use api_compat::json_view::{Malformed, View};
use api_compat::published::is_reached_at;
use api_compat::swarm::task_files;
use api_compat::version::ApiVersion;
use api_compat::{compose, labels};
use jiff::Timestamp;

use super::cluster_networks::OwnNetworks;
use super::superseded;
use crate::generic::Wishes;
use crate::{
    BadId, ClusterId, ContainerId, Endpoint, NetworkId, NodeId, NodeName, Protocol, PublishedPort,
    RequestId, Resources,
};

/// Shown instead of the image of a container that no engine has listed yet.
const NOT_KNOWN: &str = "(not known)";
const NANOS: i64 = 1_000_000_000;
/// The accepted times in seconds since 1970, from 1843 to 2255. Sums and differences of such times in nanoseconds fit an
/// `i64`, whatever an engine reports.
const TIMES: RangeInclusive<i64> = -4_000_000_000..=9_000_000_000;

/// The facts about a node that all its containers share in their replies.
#[derive(Debug)]
pub struct NodeInfo {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: NodeName,
    /// The IP address at which its published ports can be reached, if known. Never a host name: clients parse it.
    pub address: Option<String>,
    /// That address as the state has it: an IP address or a host name.
    pub configured_address: Option<String>,
    /// The address of its engine.
    pub endpoint: Endpoint,
    /// [`Self::id`] and [`Self::endpoint`] as events show them.
    text: NodeText,
    /// The cluster, by which its containers are told from others.
    pub cluster: ClusterId,
    /// True if container names are shown as `/node/name`.
    pub prefix_names: bool,
    /// The cluster's networks that this node has.
    pub networks: OwnNetworks,
}

/// The texts about a node in events, formatted once.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NodeText {
    id: String,
    addr: String,
}

impl NodeInfo {
    /// Creates a node without networks of the cluster.
    pub fn new(
        id: NodeId,
        name: NodeName,
        address: Option<String>,
        endpoint: Endpoint,
        cluster: ClusterId,
        prefix_names: bool,
    ) -> Self {
        let text = NodeText {
            id: id.to_string(),
            addr: endpoint.shown(),
        };
        Self {
            id,
            name,
            address: address
                .clone()
                .filter(|text| text.parse::<IpAddr>().is_ok()),
            configured_address: address,
            endpoint,
            text,
            cluster,
            prefix_names,
            networks: OwnNetworks::default(),
        }
    }

    /// Sets the IP address that the configured host name resolves to. A configured IP address is kept: the lookup may have been
    /// for an earlier address, and only names are looked up again.
    #[must_use]
    pub fn resolved_to(mut self, address: Option<IpAddr>) -> Self {
        if self.is_known_by_name() {
            self.address = address.map(|address| address.to_string());
        }
        self
    }

    /// The node's IP address, if known.
    pub fn ip(&self) -> Option<IpAddr> {
        self.address.as_deref()?.parse().ok()
    }

    /// Returns true if the configured address is a host name.
    pub fn is_known_by_name(&self) -> bool {
        let configured = self.configured_address.as_deref();
        configured.is_some_and(|text| text.parse::<IpAddr>().is_err())
    }

    /// The node as events name it.
    pub fn origin(&self) -> Origin<'_> {
        Origin {
            name: self.name.as_str(),
            id: &self.text.id,
            addr: self
                .text
                .addr
                .strip_prefix("tcp://")
                .unwrap_or(&self.text.addr),
            ip: self.address.as_deref().unwrap_or_default(),
        }
    }

    /// Returns true if the node's host is known to have this address.
    pub fn has(&self, address: IpAddr) -> bool {
        let known = [self.address.as_deref(), self.endpoint.published_address()];
        let mut known = known.into_iter().flatten();
        known.any(|known| known.parse() == Ok(address))
    }

    /// Returns true if `reference` is this node's name or id.
    pub fn is(&self, reference: &str) -> bool {
        self.name.as_str() == reference || self.text.id == reference
    }
}

/// A container's state, as list items spell it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunState {
    /// Created, never started.
    Created,
    /// Running.
    Running,
    /// Running, but frozen.
    Paused,
    /// Its engine is about to start it again.
    Restarting,
    /// Its engine is removing it.
    Removing,
    /// It has run and ended.
    Exited,
    /// Its engine failed to remove it.
    Dead,
}

impl RunState {
    /// Reads a state. An unknown one counts as running, so that the container's resources count too.
    pub fn read(text: &str) -> Self {
        match text {
            "created" => Self::Created,
            "paused" => Self::Paused,
            "restarting" => Self::Restarting,
            "removing" => Self::Removing,
            "exited" => Self::Exited,
            "dead" => Self::Dead,
            _ => Self::Running,
        }
    }

    /// The state's name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Removing => "removing",
            Self::Exited => "exited",
            Self::Dead => "dead",
        }
    }

    /// Returns true if `docker ps` lists the container without `-a`. It then uses its resources. An engine counts
    /// restarting and paused containers as running.
    pub const fn is_up(self) -> bool {
        matches!(self, Self::Running | Self::Paused | Self::Restarting)
    }

    /// Returns true if the container is paused.
    pub const fn is_paused(self) -> bool {
        matches!(self, Self::Paused)
    }
}

/// The details that an inspect adds to a list item.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Details {
    /// The CPU and memory that it may use.
    pub claim: Resources,
    /// The generic resources that it uses.
    pub generic: Wishes,
    /// The host ports on which it may listen: those it exposes, if it is on its host's network.
    pub exposed: Box<[PublishedPort]>,
    /// The containers that it depends on, by name or id.
    pub needs: Box<[String]>,
    /// Its hostname and name servers. `None` if it has only defaults.
    pub dns: Option<Arc<ContainerDns>>,
    /// The seconds between its stop signal and SIGKILL. `None` if that is unknown or unlimited.
    pub stop_timeout: Option<u32>,
    /// True if its engine removes it when it exits (`--rm`).
    pub auto_remove: bool,
    /// True if the container was updated since. The next inspect brings its new resources.
    pub outdated: bool,
}

/// The times of a container's last start and end, where known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Since {
    /// The last start, in nanoseconds since 1970.
    pub started: Option<i64>,
    /// The last end, in nanoseconds since 1970.
    pub finished: Option<i64>,
}

/// A container's place in a network that crosses hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The cluster's id of the network.
    pub network: NetworkId,
    /// Its address there. `None` while it does not run.
    pub address: Option<Ipv4Addr>,
    /// The address that its client chose. It has that whenever it runs.
    pub chosen: Option<Ipv4Addr>,
    /// Its further names there.
    pub aliases: Box<[Box<str>]>,
    /// True if its client chose name servers.
    pub has_own_servers: bool,
    /// True if the container is also in a network that the cluster does not manage, such as the default bridge.
    pub has_unmanaged_network: bool,
    /// True if the container is also in a user-defined network of one host. Only its engine knows the names there.
    pub has_local_names: bool,
}

/// A container that the state knows but no engine has listed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unlisted {
    /// Its id.
    pub id: ContainerId,
    /// Its name.
    pub name: String,
    /// The request that created it.
    pub request: RequestId,
    /// The time of its reservation.
    pub created: Timestamp,
    /// True if it ran, or was about to start, when it was last heard of.
    pub runs: bool,
    /// The cluster's networks that it joins, with their names.
    pub networks: Vec<(NetworkId, String)>,
    /// The named volumes that it mounts.
    pub volumes: Vec<String>,
}

/// A container that was replaced on another node, or removed, while its own node was out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Superseded {
    /// The request that created it.
    pub request: RequestId,
    /// The name that it had.
    pub name: Box<str>,
    /// True if its engine already has it under a superseded name.
    pub is_renamed: bool,
    /// True if compose would find it by its labels, if they were shown.
    pub is_of_project: bool,
    /// True if it was created for a task of a service.
    pub is_task: bool,
    /// True if clients see it under its [alias](superseded::alias).
    pub has_alias: bool,
}

/// A port at the managers that leads to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ingress {
    /// The transport.
    pub protocol: Protocol,
    /// The number at the managers.
    pub number: u16,
    /// The number at the container's node.
    pub on_node: u16,
}

/// One observed container. Immutable: each observation creates a new value.
#[derive(Debug, Clone)]
pub struct Container {
    /// The engine's id for it.
    pub id: ContainerId,
    /// Its node.
    pub host: Arc<NodeInfo>,
    /// The time of its creation in nanoseconds since 1970, which sorts lists. List items have only whole seconds. The
    /// rest comes from events and inspects, or from the order in which the engine listed it.
    pub created_nanos: i64,
    /// Its state.
    pub state: RunState,
    /// The times from which the age in its status is computed.
    pub since: Since,
    /// The cluster's request that created it, if its labels name one.
    pub request: Option<RequestId>,
    /// Set if the cluster has replaced or removed the container while its node was out.
    pub superseded: Option<Box<Superseded>>,
    /// `None` before its first inspect.
    pub details: Option<Details>,
    /// Its names as users write them, without a leading slash or node.
    pub names: Box<[Box<str>]>,
    /// Names that it has from other containers' links, such as `web/db`. They go when the linking container goes.
    pub links: Box<[Box<str>]>,
    /// The ports of its node that it publishes while it runs.
    pub published: Box<[PublishedPort]>,
    /// Set for a task: the ports of its service on which it answers.
    pub ingress: Option<Box<[Ingress]>>,
    /// Its service, or the other group with which it shares the ports that it publishes, if it is in one.
    pub entry: Option<Box<str>>,
    /// The networks of the cluster that it joins, running or not.
    pub networks: Box<[NetworkId]>,
    /// Its places in those of them that cross hosts.
    pub crossing: Box<[Membership]>,
    /// Set for a switch: the network that it joins with those of other nodes.
    pub switch_of: Option<NetworkId>,
    /// The volumes that it mounts. Anonymous ones have their engine's name.
    pub volumes: Box<[Box<str>]>,
    is_helper: bool,
    /// True if it mounts images.
    pub(super) mounts_images: bool,
    /// True if another cluster has made it.
    pub(super) is_of_another_cluster: bool,
    /// [`label_hash`] of each label that clients see, with its value and without. The node's label is not included.
    pub(super) labels: Box<[u64]>,
    /// [`image_hash`] of the image it was created from.
    pub(super) image: u64,
    status: ContainerStatus,
    /// The engine's status text, used while the time of its start or end is unknown.
    status_text: Box<str>,
    item: Template,
}

/// The index key of a label: the hash of `key=value`, or of `key` alone.
pub(super) fn label_hash(key: &str, value: Option<&str>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (key, value).hash(&mut hasher);
    hasher.finish()
}

/// The index key of an image: the hash of its id.
pub(super) fn image_hash(id: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    id.hash(&mut hasher);
    hasher.finish()
}

/// The reason why a list item cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BadItem {
    /// The item is not the expected JSON.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The id is malformed.
    #[error(transparent)]
    Id(#[from] BadId),
}

impl Container {
    /// Reads a list item from the engine's bytes.
    pub fn read(raw: &[u8], host: &Arc<NodeInfo>) -> Result<Self, BadItem> {
        let head = Head::parse(raw)?;
        let id: ContainerId = head.id.parse()?;
        let item = Template::new(
            raw,
            &ShownAs {
                name: host.name.as_str(),
                id: &host.text.id,
                address: host.address.as_deref(),
                prefix_names: host.prefix_names,
                network_id: &|id| host.networks.our_id(id).map(|ours| ours.to_string()),
            },
        )?;
        let cluster = head.label(labels::CLUSTER);
        let ours = cluster.is_some_and(|cluster| *cluster == *host.cluster.to_string());
        let request = head
            .label(labels::ID)
            .filter(|_| ours)
            .and_then(|request| request.parse().ok());
        let status = ContainerStatus::parse(&head.status);
        // An empty value overrides an inherited one, except on a task without ports.
        let has_service = head
            .label(labels::SERVICE_ID)
            .is_some_and(|id| !id.is_empty());
        let at_managers = head.label(labels::INGRESS);
        let at_managers =
            at_managers.filter(|ports| request.is_some() && (has_service || !ports.is_empty()));
        let trusted = |name: &str| match name {
            labels::INGRESS => at_managers.map(str::to_owned),
            _ => head.label(name).map(str::to_owned),
        };
        Ok(Self {
            id,
            host: Arc::clone(host),
            created_nanos: head.created.clamp(*TIMES.start(), *TIMES.end()) * NANOS,
            state: RunState::read(&head.state),
            since: Since::default(),
            request,
            superseded: None,
            details: None,
            names: own_names(&head),
            links: link_names(&head),
            entry: labels::entry_group(trusted)
                .filter(|_| !compose::is_hook(|name| head.label(name).is_some()))
                .map(Into::into),
            ingress: at_managers.map(|label| ingress(label, &head, host.address.as_deref())),
            published: published(&head, host.address.as_deref()),
            networks: joined(&head, host),
            crossing: crossing(&head, host),
            switch_of: head
                .label(labels::SWITCH)
                .filter(|_| ours && is_switch_item(&head))
                .and_then(|network| network.parse().ok()),
            volumes: volumes(&head),
            is_helper: head.label(labels::HELPER).is_some()
                && View::parse(raw).is_ok_and(is_helper),
            mounts_images: head.mounts.iter().any(is_image),
            is_of_another_cluster: cluster.is_some() && !ours,
            labels: label_hashes(&head, host.name.as_str()),
            image: image_hash(&head.image_id),
            status_text: if status.since() == Age::Never {
                "".into()
            } else {
                head.status.as_ref().into()
            },
            status,
            item,
        })
    }

    /// Returns true if the container is that of a service's task.
    pub fn is_task(&self) -> bool {
        let group = self.entry.as_deref();
        self.ingress.is_some() && group.is_some_and(labels::is_service_group)
    }

    /// Returns true if an engine lists the container as it is known here. Ages do not count, and neither does the order of ports,
    /// mounts and networks, which is another each time.
    pub fn is_listed_as(&self, listed: &Self) -> bool {
        self.id == listed.id
            && self.state == listed.state
            && self.status == listed.status
            && self.names == listed.names
            && same(&self.published, &listed.published)
            && same(&self.volumes, &listed.volumes)
            && same(&self.networks, &listed.networks)
            && same(&self.crossing, &listed.crossing)
    }

    /// Creates a container from the state's data alone. It is shown while its node is down and has not been listed since
    /// the manager started. Its image, its command and the user's labels are unknown.
    pub fn unlisted(promised: &Unlisted, host: &Arc<NodeInfo>) -> Result<Self, BadItem> {
        let networks = promised.networks.iter();
        let networks = networks.map(|(id, name)| (name, serde_json::json!({"NetworkID": id})));
        let volumes = promised.volumes.iter();
        let volumes = volumes.map(|name| serde_json::json!({"Type": "volume", "Name": name}));
        let item = serde_json::json!({
            "Id": promised.id,
            "Names": [format!("/{}", promised.name)],
            "Image": NOT_KNOWN,
            "ImageID": "",
            "Command": "",
            "Created": promised.created.as_second(),
            "Ports": [],
            "Labels": {
                labels::ID: promised.request,
                labels::CLUSTER: host.cluster,
            },
            "State": if promised.runs { "running" } else { "exited" },
            "Status": if promised.runs { "Up" } else { "Exited" },
            "HostConfig": {"NetworkMode": "default"},
            "NetworkSettings": {"Networks": networks.collect::<BTreeMap<_, _>>()},
            "Mounts": volumes.collect::<Vec<_>>(),
        });
        Ok(Self {
            // The engine's ids for these networks are unknown.
            networks: promised.networks.iter().map(|(id, _)| *id).collect(),
            ..Self::read(item.to_string().as_bytes(), host)?
        })
    }

    /// Marks the container as superseded: the cluster created it, but it no longer belongs to the cluster. Clients see it
    /// under a name that says so and without its labels, so that nobody finds it who looks for a project or for routes.
    pub fn superseded(mut self, has_alias: bool) -> Result<Self, BadItem> {
        let Some(request) = self.request.take() else {
            return Ok(self);
        };
        let known_as = self.name();
        let had = superseded::name_before(&known_as);
        let superseded = Superseded {
            request,
            has_alias,
            is_renamed: had.is_some(),
            is_task: self.is_task(),
            is_of_project: self.labels.contains(&label_hash(labels::GROUP, None)),
            name: had.unwrap_or(&known_as).into(),
        };
        let shown_as = match had {
            Some(_) => known_as.clone(),
            None => superseded::name(&known_as, 1),
        };
        let label = (labels::SUPERSEDED, &*superseded.name);
        self.item = self.item.superseded(&known_as, &shown_as, label)?;
        self.labels = Box::new([
            label_hash(label.0, Some(label.1)),
            label_hash(label.0, None),
        ]);
        for name in self.names.iter_mut() {
            if **name == *known_as {
                *name = shown_as.as_str().into();
            }
        }
        // A client that asks for a port wants the container that replaced this one.
        self.published = Box::default();
        self.crossing = Box::default();
        self.ingress = None;
        self.entry = None;
        self.superseded = Some(Box::new(superseded));
        Ok(self)
    }

    /// Returns the container without a network of the cluster.
    pub fn without_network(&self, network: NetworkId) -> Result<Self, BadItem> {
        let shown = network.to_string();
        // A container that never ran has only the network's name.
        let has_left = |name: &str, id: &str| {
            id == shown || (id.is_empty() && self.host.networks.joined(name, id) == Some(network))
        };
        let others = self.networks.iter().filter(|id| **id != network);
        Ok(Self {
            networks: others.copied().collect(),
            crossing: self
                .crossing
                .iter()
                .filter(|membership| membership.network != network)
                .cloned()
                .collect(),
            item: self.item.without_networks(has_left)?,
            ..self.clone()
        })
    }

    /// The first of its names, or its short id if it has none.
    pub fn name(&self) -> String {
        self.names.first().map_or_else(
            || self.id.to_string()[..12].to_owned(),
            |name| name.to_string(),
        )
    }

    /// Returns true if the manager itself made it, to copy volumes. Nobody is shown such containers.
    pub fn is_helper(&self) -> bool {
        self.is_helper
    }

    /// The value of one of its labels.
    pub fn label(&self, key: &str) -> Option<String> {
        let mut item = Vec::new();
        self.render(&mut item, ApiVersion::MAX, self.state.as_str(), "");
        Head::parse(&item).ok()?.label(key).map(str::to_owned)
    }

    /// Returns true if `reference` is a name from a link, with or without the node in front.
    pub fn is_linked_as(&self, reference: &str) -> bool {
        let mut links = self.links.iter();
        links.any(|link| {
            let node = reference.strip_suffix(&**link);
            node.is_some_and(|node| {
                let named = node.strip_suffix('/');
                node.is_empty() || named.is_some_and(|node| self.host.is(node))
            })
        })
    }

    /// Returns false while its health check has not passed, and true without one.
    pub fn is_healthy(&self) -> bool {
        matches!(self.status.health(), "none" | "healthy")
    }

    /// The health in its status: `starting`, `healthy`, `unhealthy`, or `none` without a health check.
    pub fn health(&self) -> &str {
        self.status.health()
    }

    /// The exit code in its status.
    pub fn exit_code(&self) -> Option<i32> {
        self.status.exit_code()
    }

    /// The CPU and memory that it uses if it is unmanaged. Zero for a managed container.
    pub fn unmanaged_claim(&self) -> Resources {
        self.unmanaged()
            .map_or(Resources::ZERO, |details| details.claim)
    }

    /// Its details, if it is unmanaged.
    pub(super) fn unmanaged(&self) -> Option<&Details> {
        let details = self.details.as_ref();
        details.filter(|_| self.request.is_none())
    }

    /// The host ports on which it may be listening, if it is unmanaged.
    pub(super) fn exposed(&self) -> &[PublishedPort] {
        let details = self.unmanaged().filter(|_| self.state.is_up());
        details.map_or(&[], |details| &details.exposed)
    }

    /// Its status text with its age at `now`, in nanoseconds since 1970.
    pub fn status_at(&self, now: i64) -> String {
        let from = match self.status.since() {
            Age::Started => self.since.started,
            Age::Finished => self.since.finished,
            Age::Never => Some(now),
        };
        match from {
            Some(from) => self
                .status
                .render(now.saturating_sub(from).div_euclid(NANOS).max(0))
                .to_string(),
            None => self.status_text.to_string(),
        }
    }

    /// Appends its list item for a client of `version`, with this `state` and `status`.
    pub fn render(&self, out: &mut Vec<u8>, version: ApiVersion, state: &str, status: &str) {
        self.with_shown_id(out, |out| self.item.render(out, version, state, status));
    }

    /// The id under which clients see it, if that is not its engine's.
    pub fn alias(&self) -> Option<ContainerId> {
        let has_alias = self.superseded.as_ref()?.has_alias;
        has_alias.then(|| superseded::alias(self.id))
    }

    fn with_shown_id(&self, out: &mut Vec<u8>, render: impl FnOnce(&mut Vec<u8>)) {
        let start = out.len();
        render(out);
        if self.alias().is_some() {
            superseded::show_alias(&mut out[start..], self.id);
        }
    }

    /// Like [`Self::render`], but with the id of its image in place of the name.
    pub fn render_with_image_id(
        &self,
        out: &mut Vec<u8>,
        version: ApiVersion,
        state: &str,
        status: &str,
    ) {
        self.with_shown_id(out, |out| {
            self.item.render_with_image_id(out, version, state, status)
        });
    }

    /// Returns true if it mounts the volume of this name, by its own create or from another container.
    pub fn mounts(&self, volume: &str) -> bool {
        self.volumes.iter().any(|mounted| **mounted == *volume)
    }

    /// The names of the images that it mounts, as its engine has them.
    pub fn mounted_images(&self) -> Vec<String> {
        let mut item = Vec::new();
        self.render(&mut item, ApiVersion::MAX, "", "");
        let head = Head::parse(&item);
        let mounts = head.map(|head| head.mounts).unwrap_or_default();
        let images = mounts.iter().filter(|mount| is_image(mount));
        images.map(|mount| mount.name.to_string()).collect()
    }

    /// The name of its image, as its engine has it, and the image's id. `None` if its engine has not said it yet.
    pub fn image(&self) -> Option<(String, String)> {
        self.item.image().filter(|(name, _)| name != NOT_KNOWN)
    }
}

fn own_names(head: &Head<'_>) -> Box<[Box<str>]> {
    let own = bare_names(head).filter(|name| !name.contains('/'));
    own.map(Box::from).collect()
}

fn link_names(head: &Head<'_>) -> Box<[Box<str>]> {
    let links = bare_names(head).filter(|name| name.contains('/'));
    links.map(Box::from).collect()
}

fn bare_names<'a>(head: &'a Head<'_>) -> impl Iterator<Item = &'a str> {
    let names = head.names.iter();
    names.map(|name| name.strip_prefix('/').unwrap_or(name))
}

/// The published ports. `node` is the address at which they are reached. A port on all addresses of one family counts as
/// being on all addresses, if it can be reached there.
fn published(head: &Head<'_>, node: Option<&str>) -> Box<[PublishedPort]> {
    let node = node.unwrap_or_default();
    let are_twins = |one: &Port<'_>, other: &Port<'_>| {
        one.private == other.private && one.public == other.public && one.protocol == other.protocol
    };
    let is_there = |port: &Port<'_>| {
        let mut twins = head.ports.iter().filter(|twin| are_twins(twin, port));
        twins.any(|twin| is_reached_at(node, &twin.ip))
    };
    let read = |port: &Port<'_>| {
        let address: Option<IpAddr> = port.ip.parse().ok();
        let is_on_all = |address: &IpAddr| address.is_unspecified() && is_there(port);
        Some(PublishedPort {
            protocol: Protocol::read(&port.protocol)?,
            address: address.filter(|address| !is_on_all(address)),
            number: port.public,
        })
    };
    let published = head.ports.iter().filter(|port| port.public != 0);
    published.filter_map(read).collect()
}

/// The ports of a task's service that are open for it on its node, which is reached at `node`.
/// Returns true if both have the same parts, in whatever order.
fn same<T: PartialEq>(known: &[T], listed: &[T]) -> bool {
    known.len() == listed.len() && known.iter().all(|part| listed.contains(part))
}

fn ingress(label: &str, head: &Head<'_>, node: Option<&str>) -> Box<[Ingress]> {
    let node = node.unwrap_or_default();
    let open = api_compat::ingress::read(label).into_iter();
    let open = open.filter_map(|asked| {
        let mut ports = head.ports.iter();
        let port = ports.find(|port| {
            let is_same = port.private == asked.target && port.protocol == *asked.protocol;
            is_same && port.public != 0 && (is_reached_at(node, &port.ip) || port.ip == node)
        })?;
        Some(Ingress {
            protocol: Protocol::read(&asked.protocol)?,
            number: asked.published,
            on_node: port.public,
        })
    });
    open.collect()
}

fn joined(head: &Head<'_>, host: &NodeInfo) -> Box<[NetworkId]> {
    let networks = head.networks.iter();
    networks
        .filter_map(|network| host.networks.joined(&network.name, &network.id))
        .collect()
}

fn crossing(head: &Head<'_>, host: &NodeInfo) -> Box<[Membership]> {
    if !host.networks.has_crossing() {
        return Box::default();
    }
    let asked = head.label(labels::NAMES).and_then(AskedNames::read);
    let asked = asked.unwrap_or_default();
    let id_of = |network: &Network<'_>| host.networks.joined(&network.name, &network.id);
    let has_unmanaged_network = head.networks.iter().any(|network| id_of(network).is_none());
    let has_local_names = head.networks.iter().any(|network| {
        network.name != "bridge" && !id_of(network).is_some_and(|id| host.networks.crosses(id))
    });
    let membership = |network: &Network<'_>| {
        let id = id_of(network)?;
        let aliases = asked.aliases.get(&*network.name);
        let aliases = aliases.into_iter().flatten();
        host.networks.subnet_across(id).map(|_| Membership {
            network: id,
            address: network.address.parse().ok(),
            chosen: network.chosen_address.parse().ok(),
            aliases: aliases.map(|alias| alias.as_str().into()).collect(),
            has_own_servers: asked.servers.iter().flatten().next().is_some(),
            has_unmanaged_network,
            has_local_names,
        })
    };
    head.networks.iter().filter_map(membership).collect()
}

fn is_image(mount: &Mount<'_>) -> bool {
    mount.kind == "image"
}

/// The volumes without the one for secrets and configs, which nobody is shown.
fn volumes(head: &Head<'_>) -> Box<[Box<str>]> {
    let is_volume =
        |mount: &&Mount<'_>| mount.kind == "volume" && task_files::task_of(&mount.name).is_none();
    let mounts = head.mounts.iter().filter(is_volume);
    mounts.map(|mount| Box::from(mount.name.as_ref())).collect()
}

fn label_hashes(head: &Head<'_>, node: &str) -> Box<[u64]> {
    let both = |key: &str, value: &str| [label_hash(key, Some(value)), label_hash(key, None)];
    let shows_engine = compose::shows_engine(|name| head.label(name).is_some());
    let engine = shows_engine.then(|| both(compose::ENGINE, node));
    head.labels
        .iter()
        .filter(|(key, _)| !labels::is_hidden(key) && key != labels::NODE)
        .flat_map(|(key, value)| both(key, value))
        .chain(engine.into_iter().flatten())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterId, NodeId};

    fn node_at(address: Option<&str>) -> NodeInfo {
        NodeInfo::new(
            NodeId::from_bytes([1; 16]),
            "alpha".parse().expect("a name"),
            address.map(str::to_owned),
            "tcp://10.0.0.1:2375".parse().expect("an endpoint"),
            ClusterId::from_bytes([9; 16]),
            false,
        )
    }

    fn created_at(seconds: i64) -> Container {
        let tag = Arc::new(node_at(None));
        let item = serde_json::json!({
            "Id": ContainerId::from_bytes([5; 32]),
            "Names": ["/web"],
            "Created": seconds,
            "State": "running",
            "Status": "Up 2 seconds",
        });
        Container::read(item.to_string().as_bytes(), &tag).expect("reads")
    }

    #[test]
    fn an_outdated_lookup_does_not_replace_a_configured_ip_address() {
        for (configured, resolved, expected) in [
            ("192.0.2.4", "", "192.0.2.4"),
            ("192.0.2.4", "192.0.2.9", "192.0.2.4"),
            ("alpha.test", "192.0.2.9", "192.0.2.9"),
            ("alpha.test", "", ""),
        ] {
            let node = node_at(Some(configured)).resolved_to(resolved.parse().ok());
            assert_eq!(node.ip(), expected.parse().ok(), "{configured} {resolved}");
        }
    }

    #[test]
    fn volumes_are_mounts_with_names() {
        let item = serde_json::json!({
            "Id": ContainerId::from_bytes([5; 32]),
            "Mounts": [
                {"Type": "volume", "Name": "data", "Source": "/var/lib/docker/volumes/data/_data"},
                {"Type": "volume", "Name": task_files::volume_of(&"t".repeat(25))},
                {"Type": "bind", "Name": "dat", "Source": "/srv"},
            ],
        });
        let container = Container::read(item.to_string().as_bytes(), &created_at(0).host);
        let container = container.expect("reads");
        assert_eq!(*container.volumes, [Box::from("data")]);
        assert!(container.mounts("data") && !container.mounts("dat"));
    }

    #[test]
    fn a_task_answers_on_the_ports_of_its_service() {
        let item = serde_json::json!({
            "Id": ContainerId::from_bytes([5; 32]),
            "Labels": {
                labels::ID: "07".repeat(16),
                labels::CLUSTER: "09".repeat(16),
                labels::INGRESS: "8080:80/tcp 8081:80/tcp 53:53/udp 443:443/tcp",
                labels::SERVICE_ID: "s1",
            },
            "Ports": [
                {"IP": "0.0.0.0", "PrivatePort": 80, "PublicPort": 32768, "Type": "tcp"},
                {"IP": "::", "PrivatePort": 80, "PublicPort": 32768, "Type": "tcp"},
                {"IP": "0.0.0.0", "PrivatePort": 53, "PublicPort": 32769, "Type": "udp"},
                {"PrivatePort": 443, "Type": "tcp"},
            ],
        });
        let task = Container::read(item.to_string().as_bytes(), &created_at(0).host);
        let task = task.expect("reads");
        let ports = task.ingress.iter().flatten();
        let ports: Vec<_> = ports.map(|port| (port.number, port.on_node)).collect();
        assert_eq!(ports, [(8080, 32768), (8081, 32768), (53, 32769)]);
        assert_eq!(task.entry.as_deref(), Some("service s1"));
    }

    #[test]
    fn no_time_of_an_engine_is_too_far_to_reckon_with() {
        let now = 1_764_000_000 * NANOS;
        assert_eq!(created_at(1_764_000_000).created_nanos, now);
        for seconds in [i64::MIN, i64::MAX] {
            let created = created_at(seconds).created_nanos;
            assert!(created.checked_add(NANOS).is_some(), "{created}");
            assert!(now.checked_sub(created).is_some(), "{created}");
        }
        let mut running = created_at(0);
        running.since.started = Some(i64::MIN);
        assert!(
            running.status_at(now).starts_with("Up "),
            "{}",
            running.status_at(now)
        );
    }
}
