//! The commands that change the cluster.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::restart_policy::RestartPolicy;
use flotilla_model::generic::Counts;
use flotilla_model::{
    Availability, BlobId, ClientName, ClusterId, ContainerId, EngineFacts, FileId, IfLost,
    ManagerId, NetworkId, NodeId, NodeName, OnNodeLoss, Overlay, Owner, Policy, PortClaim,
    RequestId, Resources, Sealed, Serial, ServiceId, VolumeMove, VolumeSpec,
};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{
    Authority, DeferredJob, MOVES, NEWER_SETTINGS, NewFile, OVERLAYS, RestartStep, SAFE_MOVES,
    SERVICES, ServiceChange, TLS_FILES, TaskStep, WantedService,
};

/// A change that the leader has decided on. The command or its envelope carries all times and new ids. Every command
/// is safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
pub enum Command {
    /// Creates the cluster. Every command before it is refused.
    InitCluster {
        /// The cluster's permanent id.
        cluster: ClusterId,
        /// The cluster's settings.
        settings: Settings,
    },
    /// Changes the settings by which the cluster decides.
    SetPolicy(Policy),
    /// Gives the cluster its certificate authority. One that exists stays.
    InitAuthority(Authority),
    /// Records a client's certificate before the client gets it.
    RecordCertificate {
        /// The certificate's serial number.
        serial: Serial,
        /// The client's name.
        name: ClientName,
        /// The end of its validity.
        expires: Timestamp,
    },
    /// Revokes clients' certificates.
    RevokeCertificates {
        /// Their serial numbers.
        serials: BTreeSet<Serial>,
    },
    /// Allows the commands of a newer feature level, because every manager understands them.
    RaiseFeatureLevel {
        /// The level.
        level: u32,
    },
    /// Makes the tokens worthless with which machines joined as managers so far.
    RotateJoinToken {
        /// The generation of the tokens that count from now on.
        generation: u64,
    },
    /// Makes an engine a node. The node's status is `joining` at first.
    AddNode {
        /// The new node's id.
        node: NodeId,
        /// Its name.
        name: NodeName,
        /// The address at which managers reach the node's engine.
        endpoint: String,
        /// The address that clients see for the node's published ports.
        address: Option<String>,
        /// Its labels.
        labels: BTreeMap<String, String>,
    },
    /// Gives all managers the TLS files for a node's engine.
    ShareTlsFiles {
        /// The node.
        node: NodeId,
        /// The files, encrypted.
        files: Sealed,
    },
    /// Changes what an operator has set for a node. Fields that are `None` stay as they are.
    UpdateNode {
        /// The node.
        node: NodeId,
        /// Its new name.
        name: Option<NodeName>,
        /// The new address that clients see for the node's published ports.
        #[serde(default)]
        address: Option<String>,
        /// The new availability.
        availability: Option<Availability>,
        /// The new labels. They replace all labels of before.
        labels: Option<BTreeMap<String, String>>,
        /// With the availability `drain`: volumes leave with their containers.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        with_volumes: bool,
    },
    /// Changes where managers reach a node's engine. The cluster's configuration alone does not add the former endpoint again.
    SetNodeEndpoint {
        /// The node.
        node: NodeId,
        /// The new endpoint.
        endpoint: String,
        /// The address that clients see for the node's published ports from now on.
        address: Option<String>,
    },
    /// Records that a node has been there for long, so that its former losses do not count any more.
    TrustNode {
        /// The node.
        node: NodeId,
    },
    /// Announces a maintenance of a node, or its end.
    Maintain {
        /// The node.
        node: NodeId,
        /// The end of the maintenance. `None` if it is over.
        until: Option<Timestamp>,
    },
    /// Records that an operator says that a node's machine is off, or that the node answers again.
    ConfirmLost {
        /// The node.
        node: NodeId,
        /// Its machine is off.
        is_off: bool,
    },
    /// Records on which node's machine a manager is.
    LocateManager {
        /// The manager.
        manager: ManagerId,
        /// The node. `None` if the manager's machine is none, or if the manager is gone.
        node: Option<NodeId>,
        /// The folder where it listens for containers, as the node's engine sees it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sockets: Option<String>,
    },
    /// Forgets a node. Refused while the node has placements, unless `force` is set.
    RemoveNode {
        /// The node.
        node: NodeId,
        /// Forget the node's placements too.
        force: bool,
    },
    /// Keeps an engine out that is not a node. The cluster's configuration alone does not add it again.
    RetireEngine {
        /// The address at which managers would have reached the engine.
        endpoint: String,
    },
    /// Records what an engine reports about itself.
    ReportNode {
        /// The node.
        node: NodeId,
        /// The engine's report.
        engine: EngineFacts,
    },
    /// Marks a node as ready, because the leader reaches its engine.
    MarkNodeReady {
        /// The node.
        node: NodeId,
    },
    /// Marks a node as down, because the leader does not reach its engine.
    MarkNodeDown {
        /// The node.
        node: NodeId,
        /// The reason, in words for an operator.
        reason: String,
    },
    /// Reserves a node's resources, and names, for a new container.
    Reserve(Reservation),
    /// Records the container that was created for a reservation.
    Bind {
        /// The reservation.
        request: RequestId,
        /// The container.
        container: ContainerId,
    },
    /// Gives up a reservation that has no container.
    Release {
        /// The reservation.
        request: RequestId,
    },
    /// Takes over a container that was found on a node, recognised by its label and name.
    Adopt {
        /// The reservation that its create must have made.
        reservation: Reservation,
        /// The container.
        container: ContainerId,
        /// The container runs or has never run. A container that has exited holds no resources.
        holds_resources: bool,
    },
    /// Reserves a second name for a container while its engine renames it.
    BeginRename {
        /// The placement.
        request: RequestId,
        /// The new name.
        new_name: String,
    },
    /// Frees one of the two names after a rename.
    EndRename {
        /// The placement.
        request: RequestId,
        /// The name that the container has now.
        keep: Keep,
    },
    /// Recomputes generic resources before a start. With `--gpus all`, the node's GPU count may have changed. Has no
    /// effect on a placement that holds resources.
    SetGeneric {
        /// The placement.
        request: RequestId,
        /// The new amounts.
        generic: Counts,
    },
    /// Changes the CPU and memory that a container needs. Refused if its node has no room for the increase.
    SetClaim {
        /// The placement.
        request: RequestId,
        /// The new amounts.
        claim: Resources,
        /// The engine has already applied the change, so lack of room is no reason to refuse.
        #[serde(default)]
        observed: bool,
    },
    /// Records that a container has exited. Its resources and the host ports that its user chose are free again.
    Exited {
        /// The placement.
        request: RequestId,
        /// The run that ended: the value of `Placement::run` when the exit was observed.
        run: u32,
    },
    /// Takes resources on the node again for a container that starts again.
    AcquireResources {
        /// The placement.
        request: RequestId,
        /// The container already runs, because its engine restarted it. Lack of room is then no reason to refuse.
        running: bool,
    },
    /// Records that a container has run.
    Started {
        /// The placement.
        request: RequestId,
        /// The container has volumes without a name.
        anonymous_volumes: bool,
    },
    /// Records a step in the restarts of a container that must not run twice.
    Restart {
        /// The placement.
        request: RequestId,
        /// The run that it is about: the value of `Placement::run` when the step was observed.
        run: u32,
        /// The step.
        step: RestartStep,
    },
    /// Stores how a container is made by now: it was changed since its create, or nobody knew.
    SetRecipe(NewRecipe),
    /// Marks a container's recipe as outdated, before a change that no other command records.
    OutdateRecipe {
        /// The placement.
        request: RequestId,
        /// The name of the network, if the change is a disconnect.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        leaves: Option<String>,
    },
    /// Replaces containers of a node by new ones on other nodes. Applies to all of them or to none.
    Move {
        /// The reason. It decides in which state their node has to be.
        #[serde(default)]
        because: MoveReason,
        /// The containers with their new reservations.
        moves: Vec<Move>,
        /// The volume move whose volumes they take along.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        volumes: Option<RequestId>,
    },
    /// Makes the move of a replacement and its group final. Refused if the move was cancelled.
    ConfirmMove {
        /// The placement of the replacement.
        request: RequestId,
    },
    /// Restores a container whose node has returned, with those that moved together with it. Their replacements are removed.
    /// Refused if the move was confirmed.
    CancelMove {
        /// The placement that the original had.
        request: RequestId,
    },
    /// Deletes the record of a replaced container: it is gone, or a user has taken it over.
    ForgetReplaced {
        /// The node that kept the container.
        node: NodeId,
        /// The request that the container was created for.
        request: RequestId,
    },
    /// Begins to bring volumes to another node. The containers in `running` stop, and run again in the end.
    BeginVolumeMove(VolumeMove),
    /// Gives up a volume move whose data is not at its new node yet.
    GiveUpVolumeMove {
        /// The move.
        id: RequestId,
        /// The reason, in words.
        why: String,
    },
    /// Records that the containers of a volume move that was given up wait for it no more.
    EndVolumeMove {
        /// The move.
        id: RequestId,
    },
    /// Gives a container that is being made anew another request id. Its engine may still carry out what it was asked for under
    /// the first one.
    AskAgain {
        /// The placement.
        request: RequestId,
        /// The new request id.
        again: RequestId,
        /// The recipe, sealed for the new id.
        recipe: BlobId,
    },
    /// Removes a placement. If its node is down, the container is removed once the node is back.
    Remove {
        /// The placement.
        request: RequestId,
    },
    /// Deletes a deferred job that is done or no longer needed.
    JobDone {
        /// The node.
        node: NodeId,
        /// The job.
        job: DeferredJob,
    },
    /// Forgets the tombstone of a superseded container. Its new name now says that it is superseded.
    ForgetTombstone {
        /// The request that the container was created for.
        request: RequestId,
    },
    /// Gives up a container that its node brought back. The cluster had replaced or removed it while the node was
    /// down. Its placement, if it still has one, ends.
    Supersede {
        /// The request that the container was created for.
        request: RequestId,
        /// The container.
        container: ContainerId,
        /// Its node.
        node: NodeId,
        /// The name it had.
        name: String,
    },
    /// Creates a network of the cluster. No engine has it before a container joins it, unless a node is given.
    AddNetwork {
        /// The network's id in the cluster.
        network: NetworkId,
        /// Its name.
        name: String,
        /// The body of the create request as it was sent.
        spec: String,
        /// The group that the network belongs to. Networks of one group share a node if they can.
        #[serde(default)]
        group: Option<String>,
        /// The node that the network stays on for as long as it exists.
        #[serde(default)]
        node: Option<NodeId>,
        /// Its addresses, if it crosses hosts.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        overlay: Option<Overlay>,
    },
    /// Records whether unmanaged containers may use an engine's copy of a network.
    SetUnmanagedUse {
        /// The network.
        network: NetworkId,
        /// The node.
        node: NodeId,
        /// The engine's id of the copy.
        engine_id: NetworkId,
        /// False once the copy is removed. That does not affect a newer copy.
        in_use: bool,
    },
    /// Gives a network that crosses hosts another number on the wire. Changes nothing unless the network has `from` and none has `to`.
    RenumberNetwork {
        /// The network.
        network: NetworkId,
        /// The number that a host cannot use.
        from: u32,
        /// The new number.
        to: u32,
    },
    /// Records that a node's engine has created the network.
    RealiseNetwork {
        /// The network.
        network: NetworkId,
        /// The node.
        node: NodeId,
        /// The id that the engine gave it.
        engine_id: NetworkId,
    },
    /// Adds a container to a network, and binds the network to the container's node.
    JoinNetwork {
        /// The container's placement.
        request: RequestId,
        /// The network.
        network: NetworkId,
        /// The container's further names there.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        aliases: Vec<String>,
        /// The container is in the network already, by an earlier connect whose aliases apply.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        observed: bool,
    },
    /// Records that a container has left a network.
    LeaveNetwork {
        /// The container's placement.
        request: RequestId,
        /// The network.
        network: NetworkId,
    },
    /// Disconnects a container from a network that it joins or has left, and defers the request to its engine until the node is up.
    LeaveNetworkLater {
        /// The container's placement.
        request: RequestId,
        /// The network.
        network: NetworkId,
    },
    /// Stops containers from joining a network. Refused while placements join it.
    BeginRemoveNetwork {
        /// The network.
        network: NetworkId,
    },
    /// Forgets a network. Refused while placements join it, except those in `at_rest`.
    RemoveNetwork {
        /// The network.
        network: NetworkId,
        /// Placements whose containers do not run. They leave the network.
        #[serde(default)]
        at_rest: BTreeSet<RequestId>,
    },
    /// Sets the image of a tag for the whole cluster.
    PointTag {
        /// The tag: `busybox:latest`.
        tag: String,
        /// The image's id.
        image: String,
    },
    /// Records the id that another kind of image store gives to the image of a tag.
    AddAlternateId {
        /// The tag.
        tag: String,
        /// The image that the tag meant when the other id was found. If the tag has moved since, nothing is recorded.
        image: String,
        /// The other id.
        alternate_id: String,
    },
    /// Forgets the image of a tag.
    DropTag {
        /// The tag.
        tag: String,
    },
    /// Defers the removal of an image, or of one of its names, on nodes that are down.
    DeferImageRemoval {
        /// The tag or id that the user gave.
        image: String,
        /// The nodes.
        nodes: Vec<NodeId>,
        /// The options of the removal.
        removal: ImageRemoval,
    },
    /// Adds the record of a volume. An existing record stays as it is.
    AddVolume {
        /// The volume that engines create.
        spec: VolumeSpec,
        /// The node that has the volume or will have it.
        on: Option<NodeId>,
        /// The node is known to have the volume.
        made: bool,
    },
    /// Forgets a volume, or one node's copy of it. Refused while placements there mount it.
    RemoveVolume {
        /// The volume's name.
        name: String,
        /// The only node to remove it from.
        on: Option<NodeId>,
        /// Nodes that are down. The volume is removed there once they are back.
        due: Vec<NodeId>,
    },
    /// Marks volumes of a node as superseded: they share a name with the cluster's volumes and are not the same.
    SupersedeVolumes {
        /// The node.
        node: NodeId,
        /// The volumes' names.
        names: Vec<String>,
    },
    /// Stops watching a node for a volume that an abandoned create may have left there.
    UnwatchVolume {
        /// The node.
        node: NodeId,
        /// The volume's name.
        name: String,
        /// True if the node has the volume and keeps it, because it may hold data.
        kept: bool,
        /// The kept volume as its engine reports it. With this, it gets a record if no node has its name yet, and stays watched.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        spec: Option<VolumeSpec>,
    },
    /// Has the cluster answer as a swarm and take services, or changes its spec.
    SetSwarm {
        /// The spec as the client sent it.
        spec: String,
        /// The version that the client has seen. `None` at first: then a swarm that exists stays as it is.
        version: Option<u64>,
    },
    /// Ends the swarm. Its services are removed.
    LeaveSwarm {
        /// Leave although there are services.
        force: bool,
    },
    /// Creates a service.
    AddService {
        /// Its id.
        service: ServiceId,
        /// Its name.
        name: String,
        /// What is wanted of it.
        wanted: WantedService,
    },
    /// Changes what is wanted of a service.
    UpdateService {
        /// The service.
        service: ServiceId,
        /// The version that the client has seen.
        version: u64,
        /// The change.
        change: ServiceChange,
    },
    /// Sets the number of replicas of an autoscaled service. Its previous spec and its update stay as they are.
    ScaleService {
        /// The service.
        service: ServiceId,
        /// The version on which the decision rests.
        version: u64,
        /// The new number.
        replicas: u64,
        /// The reason, in words.
        why: String,
    },
    /// Removes a service. Its tasks stop, and their containers are removed.
    RemoveService {
        /// The service.
        service: ServiceId,
    },
    /// Creates a secret or a config.
    AddFile(NewFile),
    /// Gives a secret or a config new data, and all services that have it.
    RotateFile {
        /// The object that has the name now.
        from: FileId,
        /// The object that takes the name. With the same id, only services that have former data change.
        new: NewFile,
        /// The services whose tasks are replaced. Others keep theirs.
        rolling: BTreeSet<ServiceId>,
    },
    /// Changes the labels of a secret or a config.
    LabelFile {
        /// The secret or config.
        file: FileId,
        /// The version that the client has seen.
        version: u64,
        /// All its labels.
        labels: BTreeMap<String, String>,
    },
    /// Removes a secret or a config. Refused while a service uses it.
    RemoveFile {
        /// The secret or config.
        file: FileId,
    },
    /// Brings tasks of a service forward. Applies all steps or none.
    StepTasks {
        /// The service.
        service: ServiceId,
        /// [`Service::tasks_made`](flotilla_model::Service::tasks_made) when the leader decided. New tasks are refused if there
        /// are others since.
        made: u64,
        /// The steps.
        steps: Vec<TaskStep>,
    },
}

impl Command {
    /// The lowest feature level that understands the command. A new command, or a new field that must not be ignored, begins
    /// a level.
    pub fn feature_level(&self) -> u32 {
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "all others are of the first level"
        )]
        match self {
            Self::RaiseFeatureLevel { level } => *level,
            Self::ConfirmMove { .. } | Self::CancelMove { .. } | Self::ForgetReplaced { .. } => {
                SAFE_MOVES
            }
            Self::Move { moves, .. } if moves.iter().any(|one| one.group.is_some()) => SAFE_MOVES,
            Self::Started { .. }
            | Self::SetRecipe(_)
            | Self::Move { .. }
            | Self::AskAgain { .. }
            | Self::Restart { .. }
            | Self::ConfirmLost { .. }
            | Self::BeginVolumeMove(_)
            | Self::GiveUpVolumeMove { .. }
            | Self::EndVolumeMove { .. }
            | Self::UpdateNode {
                with_volumes: true, ..
            }
            | Self::Maintain { .. }
            | Self::TrustNode { .. } => MOVES,
            Self::StepTasks { steps, .. } if steps.iter().any(TaskStep::needs_safe_moves) => {
                SAFE_MOVES
            }
            Self::SetSwarm { .. }
            | Self::LeaveSwarm { .. }
            | Self::AddService { .. }
            | Self::UpdateService { .. }
            | Self::ScaleService { .. }
            | Self::RemoveService { .. }
            | Self::AddFile(_)
            | Self::RotateFile { .. }
            | Self::LabelFile { .. }
            | Self::RemoveFile { .. }
            | Self::StepTasks { .. }
            | Self::LocateManager { .. } => SERVICES,
            Self::Reserve(new) if new.owner != Owner::Plain => SERVICES,
            Self::Reserve(new) if new.if_lost.exclusive.is_some() => MOVES,
            Self::OutdateRecipe { .. } | Self::SetUnmanagedUse { .. } => SAFE_MOVES,
            Self::ShareTlsFiles { .. } => TLS_FILES,
            Self::UnwatchVolume { .. } | Self::SetNodeEndpoint { .. } => SAFE_MOVES,
            Self::AddNetwork {
                overlay: Some(_), ..
            }
            | Self::RenumberNetwork { .. } => OVERLAYS,
            Self::JoinNetwork { aliases, .. } if !aliases.is_empty() => OVERLAYS,
            Self::SetPolicy(policy) if policy.has_rescheduling_settings() => SAFE_MOVES,
            Self::SetPolicy(policy) if policy.has_newer_settings() => NEWER_SETTINGS,
            _ => 1,
        }
    }
}

/// A reservation: the resources, names and place that a new container needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// The container's permanent id in the cluster.
    pub request: RequestId,
    /// The container's name.
    pub name: String,
    /// The container's node.
    pub node: NodeId,
    /// The owner, such as a Compose project.
    #[serde(default)]
    pub owner: Owner,
    /// The CPU and memory that the container needs.
    pub claim: Resources,
    /// The generic resources that the container needs, such as GPUs.
    #[serde(default, skip_serializing_if = "Counts::is_empty")]
    pub generic: Counts,
    /// The ports that the container publishes, all with numbers.
    pub ports: Vec<PortClaim>,
    /// The cluster's networks that the container joins.
    pub networks: Vec<NetworkId>,
    /// The named volumes that the container mounts. Those that live on one node are bound to this one.
    pub volumes: Vec<String>,
    /// Known facts about the volumes that had no record when the leader decided.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub new_volumes: Vec<NewVolume>,
    /// The placement that this one replaces. While that one holds resources on the same node, this one holds none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<RequestId>,
    /// The sealed body of the create request.
    pub recipe: Option<BlobId>,
    /// What becomes of the container once its node is lost.
    #[serde(default)]
    pub if_lost: IfLost,
}

/// How a container is made by now, as its engine says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRecipe {
    /// The placement.
    pub request: RequestId,
    /// The sealed recipe.
    pub recipe: BlobId,
    /// [`Placement::recipe_outdated`](flotilla_model::Placement::recipe_outdated) when the engine was asked. If the container
    /// was changed again, the recipe is not taken.
    pub outdated: u64,
    /// The container has a restart policy.
    pub restarts: bool,
    /// What its user asked for in case its node is lost.
    pub asked: Option<OnNodeLoss>,
    /// The restart policy that its client asked for, if the cluster restarts it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclusive: Option<RestartPolicy>,
}

/// The reason why containers leave their node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveReason {
    /// The node is lost.
    #[default]
    Lost,
    /// The node is there, and is to be without them.
    Planned,
}

/// A container that is made anew on another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The placement on the former node.
    pub replaced: RequestId,
    /// The reservation for the new container. `None` for a container with `--rm`, which an engine that starts again removes
    /// too.
    pub reservation: Option<Reservation>,
    /// Set if the move can be cancelled. Containers that move together have the same value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<RequestId>,
}

/// A volume that a container of the cluster mounts for the first time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewVolume {
    /// The volume's specification.
    pub spec: VolumeSpec,
    /// The node already has the volume.
    pub made: bool,
}

/// The options of an image removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ImageRemoval {
    /// Remove the image even if stopped containers use it.
    pub force: bool,
    /// Keep its untagged parents.
    pub noprune: bool,
}

/// The name that a container keeps after a rename.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Keep {
    /// The old name: the engine refused the rename.
    Old,
    /// The new name: the engine renamed the container.
    New,
}

/// Settings of the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The cluster's name.
    pub name: String,
    /// The settings by which it decides.
    #[serde(default)]
    pub policy: Policy,
}
