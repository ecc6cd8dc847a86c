//! The results of commands.

use api_compat::swarm::file_spec::Kind;
use flotilla_model::generic::GenericShortfall;
use flotilla_model::parse::pluralize;
use flotilla_model::{
    Availability, ClusterId, ContainerId, Digest, FileId, ManagerId, NameKind, NetworkId, NodeId,
    NodeName, NodeStatus, Protocol, PublishedPort, RequestId, Serial, ServiceId, Shortfall,
    TeamName,
};
use flotilla_protocol::Subnet;
use serde::{Deserialize, Serialize};

use crate::restarts::exclusive_conflict_message;

/// The change that a command made. A repeated command gives the same one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// The record of a failed deploy changed.
    Deploy,
    /// The cluster exists.
    #[serde(rename = "founded")]
    Initialised(ClusterId),
    /// The settings were updated.
    Policy,
    /// The time was set.
    Time,
    /// The monitoring records were updated.
    Monitoring,
    /// The cluster has a certificate authority.
    Authority,
    /// The certificates were recorded or revoked.
    Certificates(Vec<Serial>),
    /// The team is in the requested state.
    Team,
    /// The dashboard session has ended.
    SignedOut,
    /// The cluster has this feature level.
    FeatureLevel(u32),
    /// The tokens for new managers have this generation, or a later one.
    JoinToken(u64),
    /// The manager's location was recorded.
    Manager(ManagerId),
    /// The node is in the requested state.
    Node(NodeId),
    /// The node is gone.
    NodeRemoved(NodeId),
    /// The engine was excluded.
    EngineRetired(String),
    /// The placement is in the requested state.
    Placement(RequestId),
    /// The containers were rescheduled.
    Moved,
    /// The placement is gone.
    Removed {
        /// The placement's request.
        request: RequestId,
        /// The container is still on a node that is down. It is removed once the node is back.
        deferred: bool,
    },
    /// The network is in the requested state.
    Network(NetworkId),
    /// The network is gone.
    NetworkRemoved(NetworkId),
    /// The tag is in the requested state.
    Tag(String),
    /// The tag is forgotten.
    TagDropped(String),
    /// The image's removal was deferred.
    ImageRemoval(String),
    /// The volume was recorded, or already existed.
    Volume(String),
    /// The volume, or one node's copy of it, is gone.
    VolumeRemoved(String),
    /// The volume move was updated, or had already ended.
    VolumeMove(RequestId),
    /// The repository for backups is in the requested state.
    Repository,
    /// The swarm was initialised, updated or left.
    Swarm,
    /// The service is in the requested state.
    Service(ServiceId),
    /// The secret or config is in the requested state.
    File(FileId),
    /// The upload is in the requested state.
    Upload(Digest),
}

/// The reason why a command changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// A command came before `InitCluster`.
    #[error("the cluster is not initialised")]
    #[serde(rename = "not_founded")]
    NotInitialised,
    /// An upload was removed or begun again between two of its steps.
    #[error("the upload was interrupted: try again")]
    UploadInterrupted,
    /// Some managers would not understand the command.
    #[error(
        "a manager of an older version would not understand this: upgrade all managers (`flotilla manager ls` shows them)"
    )]
    TooNew,
    /// Another cluster exists here.
    #[error("this is cluster {cluster} already")]
    #[serde(rename = "founded_before")]
    AlreadyInitialised {
        /// The ID of the existing cluster.
        cluster: ClusterId,
    },
    /// The certificate with which another was requested has been revoked.
    #[error("your certificate was revoked")]
    IssuerRevoked,
    /// The request was prepared with keys that have been replaced.
    #[error("the cluster's keys were rotated at the same time: try again")]
    KeysRotated,
    /// Certificates that an older version has issued could not be told from forgeries after a rotation.
    #[error(
        "these certificates have not been used since the upgrade, and would stop working: {}. Run any command with \
         each, or revoke them with `flotilla client-cert revoke ID`",
        clients.join(", ")
    )]
    NoFingerprint {
        /// Their names and IDs.
        clients: Vec<String>,
    },
    /// The team was removed or never existed.
    #[error("No such team: {team}")]
    NoSuchTeam {
        /// The team in the command.
        team: TeamName,
    },
    /// Another request has created or changed the team.
    #[error("team {team} has been changed meanwhile: try again")]
    TeamChanged {
        /// The team.
        team: TeamName,
    },
    /// The team still owns objects.
    #[error("team {team} still owns {object}: remove its objects first")]
    TeamInUse {
        /// The team.
        team: TeamName,
        /// The kind and name of one object.
        object: String,
    },
    /// An object has another owner.
    #[error("{object} does not belong to team {team}: use another name")]
    NotOwned {
        /// The requesting team.
        team: TeamName,
        /// The kind and name of the object.
        object: String,
    },
    /// An object cannot get another owner.
    #[error("{object} cannot get another owner: {why}")]
    NotAssignable {
        /// The kind and name of the object.
        object: String,
        /// The reason, and what helps.
        why: String,
    },
    /// A team's object would use an object of another owner.
    #[error("{user} uses {used}, so they need the same owner: name both")]
    Inseparable {
        /// The kind and name of the container or service.
        user: String,
        /// The kind and name of what it uses.
        used: String,
    },
    /// A port has another owner.
    #[error(
        "port {number}/{protocol} belongs to {}: publish another port",
        owner.as_ref().map_or_else(|| "another owner".to_owned(), |team| format!("team {team}"))
    )]
    PortOwned {
        /// The protocol.
        protocol: Protocol,
        /// The number.
        number: u16,
        /// The team that has it, if the requester may know.
        owner: Option<TeamName>,
    },
    /// The team has too little of its quota left.
    #[error(
        "the {} quota of team {team} is exceeded ({short}): lower the limit, stop a container, or have an admin raise the \
         quota with `flotilla team update {team}`",
        short.kind
    )]
    OverQuota {
        /// The team.
        team: TeamName,
        /// The missing amount.
        short: Shortfall,
    },
    /// The node was removed or never existed.
    #[error("there is no node {node}")]
    NoSuchNode {
        /// The node in the command.
        node: NodeId,
    },
    /// Another node has the name.
    #[error("another node is called {name}")]
    NodeNameTaken {
        /// The name.
        name: NodeName,
    },
    /// Another node has that engine.
    #[error("{endpoint} is node {node} already")]
    EndpointTaken {
        /// The engine's endpoint.
        endpoint: String,
        /// The node that has the engine.
        node: NodeName,
    },
    /// The node still has placements.
    #[error(
        "node {node} has {} of the cluster: remove {}, or force it (--force, force=1): its containers \
         then stay on the engine, unmanaged, and their names are released",
        pluralize(*placements, "container"),
        if *placements == 1 { "it" } else { "them" }
    )]
    NodeInUse {
        /// The node.
        node: NodeName,
        /// The number of placements on the node.
        placements: u32,
    },
    /// The node went down after the leader had decided.
    #[error("node {node} is {status}")]
    NodeNotReady {
        /// The node.
        node: NodeName,
        /// The node's status.
        status: NodeStatus,
    },
    /// The node came back after the leader had decided to move the container.
    #[error("container {name} does not move: its node {node} is back")]
    NodeIsBack {
        /// The container.
        name: String,
        /// The node.
        node: String,
    },
    /// The node may still run a container that must not run twice.
    #[error("{}", exclusive_conflict_message(name, node))]
    MayRunTwice {
        /// The container.
        name: String,
        /// The node.
        node: String,
    },
    /// The node accepts no new containers.
    #[error("node {node} takes no new containers: its availability is {availability}")]
    NodeNotActive {
        /// The node.
        node: NodeName,
        /// The availability that an operator has set.
        availability: Availability,
    },
    /// The node filled up after the leader had decided.
    #[error("node {node} lacks {} ({short})", short.kind)]
    NoRoom {
        /// The node.
        node: NodeName,
        /// The missing amount.
        short: Shortfall,
    },
    /// The node has too little of a generic resource, or none.
    #[error("node {node} {shortfall}")]
    #[serde(rename = "scarce")]
    LacksGeneric {
        /// The node.
        node: NodeName,
        /// The missing amount.
        #[serde(rename = "scarcity")]
        shortfall: GenericShortfall,
    },
    /// Another placement holds the port.
    #[error("port {port} on node {node} is held by container {holder}")]
    PortTaken {
        /// The port in the command.
        port: PublishedPort,
        /// The holder's node. It may be any node if the cluster chose the number.
        node: NodeName,
        /// The holder's name.
        holder: String,
        /// The holder's request.
        request: RequestId,
    },
    /// Another object holds the name.
    #[error("the {kind} name {name} is held by {holder}")]
    NameTaken {
        /// The kind of object that has such names.
        kind: NameKind,
        /// The name.
        name: String,
        /// A description of the holder, with its node.
        holder: String,
        /// The holder's request, if the holder is a container.
        request: Option<RequestId>,
        /// The holder's container, once it exists.
        container: Option<ContainerId>,
    },
    /// Another node has the local volume.
    #[error("volume {volume} is on node {bound}, not on node {node}")]
    VolumeElsewhere {
        /// The volume.
        volume: String,
        /// The volume's node.
        bound: String,
        /// The node in the command.
        node: NodeName,
    },
    /// The volume is being moved.
    #[error(
        "volume {volume} is moving to node {node}: wait for it to finish, or abort it with `flotilla volume move --stop {volume}`"
    )]
    VolumeMoves {
        /// The volume.
        volume: String,
        /// The destination node.
        node: String,
    },
    /// The volume move was aborted or never started.
    #[error("the volume move is no longer in progress")]
    NoSuchVolumeMove,
    /// The volume's node has returned, or another attempt has replaced this one.
    #[error(
        "volume {volume} was not promoted, because its node or its standby has changed meanwhile"
    )]
    StalePromotion {
        /// The volume.
        volume: String,
    },
    /// A promoted copy is not in place yet.
    #[error("the promoted copy of volume {volume} is not in place yet: see `flotilla volume ls`")]
    VolumeInstalling {
        /// The volume.
        volume: String,
    },
    /// A volume's data is gone.
    #[error(
        "the data of volume {volume} was on node {node}, and is lost: add that node again if it still has the data. Otherwise \
         `flotilla volume restore {volume}` restores a backup, and after `docker volume rm {volume}` it starts empty"
    )]
    VolumeLost {
        /// The volume.
        volume: String,
        /// The node that had it.
        node: String,
    },
    /// A volume may have newer data on another node.
    #[error(
        "the managers were restored, and do not know yet which node has the newest data of volume {volume}: see `flotilla \
         volume ls`"
    )]
    VolumeUnconfirmed {
        /// The volume.
        volume: String,
    },
    /// Removing a node would lose the last copy of a volume.
    #[error(
        "the node of volume {volume} is down, so its standby has the only copy: run `flotilla volume promote {volume}`, or \
         give the copy up with `flotilla volume protect {volume} --replica off`. If the standby is gone too, run `flotilla node \
         confirm-lost` for it"
    )]
    LastCopy {
        /// The volume.
        volume: String,
    },
    /// Another driver has a volume with that name.
    #[error("driver '{driver}' already has volume '{volume}': volume name must be unique")]
    VolumeOfAnotherDriver {
        /// The volume.
        volume: String,
        /// The driver that has the volume.
        driver: String,
    },
    /// Placements still mount the volume.
    #[error("volume {volume} is mounted by {users} containers")]
    VolumeInUse {
        /// The volume.
        volume: String,
        /// The number of placements that mount the volume.
        users: u32,
    },
    /// The single-host network is bound to another node.
    #[error(
        "network {network} is on node {bound}, not on node {node}: a network of one host reaches no \
         other, and stays where it is as long as containers join it"
    )]
    NetworkElsewhere {
        /// The network's name.
        network: String,
        /// The network's node.
        bound: String,
        /// The node in the command.
        node: NodeName,
    },
    /// No placement on that node joins the network.
    #[error("network {network} is not bound to node {node}")]
    #[serde(rename = "network_not_there")]
    NetworkNotBound {
        /// The network's name.
        network: String,
        /// The node in the command.
        node: NodeName,
    },
    /// The network was removed or never existed.
    #[error("there is no network {network}")]
    NoSuchNetwork {
        /// The network in the command.
        network: NetworkId,
    },
    /// Two different networks have the same ID.
    #[error("network {network} is called {name} already")]
    NetworkReused {
        /// The ID.
        network: NetworkId,
        /// The name of the existing network.
        name: String,
    },
    /// The subnet overlaps that of another overlay network.
    #[error("subnet {subnet} overlaps network {network}: choose another subnet")]
    SubnetTaken {
        /// The subnet of the new network.
        subnet: Subnet,
        /// The other network's name.
        network: String,
    },
    /// The subnet cannot be divided among nodes.
    #[error("subnet {subnet} has too few addresses for an overlay network")]
    SubnetTooSmall {
        /// The subnet of the new network.
        subnet: Subnet,
    },
    /// All blocks of the network's subnet belong to other nodes.
    #[error(
        "network {network} has no addresses left for node {node}, since as many nodes as its subnet allows have had containers of \
         it: create a network with a larger subnet"
    )]
    NetworkFull {
        /// The network's name.
        network: String,
        /// The node.
        node: NodeName,
    },
    /// The network is being removed.
    #[error("network {network} is being removed")]
    NetworkDeleting {
        /// The network's name.
        network: String,
    },
    /// Containers still join the network.
    #[error("network {network} has {}", pluralize(*users, "container"))]
    NetworkInUse {
        /// The network's name.
        network: String,
        /// The number of placements that join the network.
        users: u32,
    },
    /// The placement was removed or never existed.
    #[error("there is no placement of request {request}")]
    NoSuchPlacement {
        /// The request in the command.
        request: RequestId,
    },
    /// The request was abandoned or its container removed, so its ID cannot be reused.
    #[error("request {request} for container {name} was abandoned on node {node}")]
    Tombstoned {
        /// The request.
        request: RequestId,
        /// The container's name.
        name: String,
        /// The container's node.
        node: String,
    },
    /// Two different containers have the same request ID.
    #[error("request {request} is container {name} on node {node} already")]
    RequestReused {
        /// The request.
        request: RequestId,
        /// The name of the existing container.
        name: String,
        /// The node of the existing container.
        node: String,
    },
    /// The reservation has a container, so it must be removed and not released.
    #[error("request {request} is bound to container {container} on node {node}")]
    Bound {
        /// The request.
        request: RequestId,
        /// The container.
        container: ContainerId,
        /// The container's node.
        node: String,
    },
    /// The container belongs to another request.
    #[error("container {container} belongs to request {request}")]
    ContainerTaken {
        /// The container.
        container: ContainerId,
        /// The request that has the container.
        request: RequestId,
    },
    /// The container is already being renamed.
    #[error("container {name} on node {node} is being renamed to {new_name}")]
    RenamePending {
        /// The container's current name.
        name: String,
        /// The name that the container is getting.
        new_name: String,
        /// The container's node.
        node: String,
    },
    /// A replacement may have started, or something that the original needs has changed.
    #[error("the move of the container of request {request} can no longer be cancelled")]
    MoveIsFinal {
        /// The request of the original.
        request: RequestId,
    },
    /// The observation belongs to an earlier run of the container.
    #[error("container {name} on node {node} was started again since")]
    Stale {
        /// The container's name.
        name: String,
        /// The container's node.
        node: String,
    },
    /// Swarm mode is disabled.
    #[error(
        "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again."
    )]
    NoSwarm,
    /// The swarm has services.
    #[error(
        "the swarm has {}, which would be removed: use --force to leave anyway",
        pluralize(*services, "service")
    )]
    SwarmInUse {
        /// The number of services.
        services: usize,
    },
    /// The object changed after the client read it.
    #[error("update out of sequence")]
    OutOfSequence,
    /// The service was removed or never existed.
    #[error("service {service} not found")]
    NoSuchService {
        /// The service in the command.
        service: ServiceId,
    },
    /// Another service has the name.
    #[error("name conflicts with an existing object: service {name} already exists")]
    ServiceNameTaken {
        /// The name.
        name: String,
    },
    /// Another service uses the ingress port.
    #[error("port '{port}' is already in use by service '{name}' ({service}) as an ingress port")]
    IngressTaken {
        /// The port.
        port: u16,
        /// The name of the service that has it.
        name: String,
        /// That service.
        service: ServiceId,
    },
    /// A project or stack has a rollout already.
    #[error("{project} is being deployed or rolled back: try again when that has ended")]
    RolloutInProgress {
        /// Its kind and name.
        project: String,
    },
    /// A step of a deploy was decided on an earlier state.
    #[error("the deploy of container {name} has changed or ended meanwhile: try again")]
    DeployChanged {
        /// The name of the container.
        name: String,
    },
    /// A container with ingress labels uses the port.
    #[error(
        "port '{port}' is already in use by container '{name}' as an ingress port: to share it, give both a route"
    )]
    IngressTakenByContainer {
        /// The port.
        port: u16,
        /// The name of the container.
        name: String,
    },
    /// Another service publishes the port in host mode.
    #[error(
        "port '{port}' is already in use by service '{name}' ({service}) as a host-published port"
    )]
    HostPortTaken {
        /// The port.
        port: u16,
        /// The name of the service that publishes it.
        name: String,
        /// That service.
        service: ServiceId,
    },
    /// The service has only had one spec.
    #[error("service {service} does not have a previous spec")]
    NoPreviousSpec {
        /// The service.
        service: ServiceId,
    },
    /// The secret or config was removed or never existed.
    #[error("secret or config {file} not found")]
    NoSuchFile {
        /// The ID in the command.
        file: FileId,
    },
    /// Another object of this kind has the name.
    #[error("{kind} {name} already exists")]
    FileNameTaken {
        /// A secret or a config.
        kind: Kind,
        /// The name.
        name: String,
    },
    /// Services use the secret or config.
    #[error("{kind} '{name}' is used by {}", services.join(", "))]
    FileInUse {
        /// A secret or a config.
        kind: Kind,
        /// The name.
        name: String,
        /// The names of the services.
        services: Vec<String>,
    },
    /// The tasks have changed since the leader decided.
    #[error("the tasks of service {service} have changed since")]
    StaleTasks {
        /// The service.
        service: ServiceId,
    },
}
