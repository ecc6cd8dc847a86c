//! Response types for services, tasks, nodes, secrets, configs and the swarm.
//!
//! Each type here has the fields of one response, with plain values; [`json`] serialises it. Specs are raw JSON;
//! callers [`normalize`] those of a service.
//!
//! Source: Engine 28.5.2, observed.
//!
//! **Invariant**: an empty list is written as `[]`, or omitted where an engine omits it; never as `null`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::ser::SerializeSeq;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use super::normalize;
use super::service_spec::{PortConfig, PublishMode};
use super::task_state::TaskState;

/// Serialises an object.
pub fn json(object: &impl Serialize) -> String {
    // Only non-string map keys could fail, and these types have none.
    serde_json::to_string(object).unwrap_or_else(|_| "null".to_owned())
}

/// The metadata common to all objects.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Meta<'a> {
    /// The ID.
    #[serde(rename = "ID")]
    pub id: &'a str,
    /// The version that an update must specify. It increases with every change.
    #[serde(serialize_with = "index")]
    pub version: u64,
    /// The creation time.
    pub created_at: Timestamp,
    /// The time of the last update.
    pub updated_at: Timestamp,
}

/// A service.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Service<'a> {
    /// The ID, version and timestamps.
    #[serde(flatten)]
    pub meta: Meta<'a>,
    /// The spec.
    #[serde(serialize_with = "raw_json")]
    pub spec: &'a str,
    /// The spec before the last update.
    #[serde(
        serialize_with = "raw_json_or_null",
        skip_serializing_if = "Option::is_none"
    )]
    pub previous_spec: Option<&'a str>,
    /// Ports and addresses.
    pub endpoint: Endpoint<'a>,
    /// The last update.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update_status: Option<UpdateStatus<'a>>,
    /// Task counts, if requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_status: Option<ServiceStatus>,
    /// The status of a job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_status: Option<JobStatus>,
}

/// The ports and addresses of a service.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Endpoint<'a> {
    /// `EndpointSpec` of the spec.
    #[serde(serialize_with = "raw_json_or_empty")]
    pub spec: Option<&'a str>,
    /// The published ports, with their allocated numbers.
    #[serde(serialize_with = "ports", skip_serializing_if = "<[_]>::is_empty")]
    pub ports: &'a [PortConfig],
    /// The virtual IP on each network.
    #[serde(rename = "VirtualIPs", skip_serializing_if = "Vec::is_empty")]
    pub virtual_ips: Vec<VirtualIp>,
}

/// The address of a service on a network.
#[derive(Debug, Clone, Serialize)]
pub struct VirtualIp {
    /// The network ID.
    #[serde(rename = "NetworkID")]
    pub network: String,
    /// The address in CIDR notation, such as `10.0.1.2/24`.
    #[serde(rename = "Addr")]
    pub address: String,
}

/// The last update of a service.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct UpdateStatus<'a> {
    /// The state of the update.
    pub state: UpdateState,
    /// The start time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Timestamp>,
    /// The completion time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completed_at: Option<Timestamp>,
    /// A human-readable message.
    pub message: &'a str,
}

/// The state of a service update. Clients see these names, and managers store them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateState {
    /// Tasks are being replaced.
    Updating,
    /// Too many tasks failed; paused until the next update.
    Paused,
    /// All tasks have been replaced.
    Completed,
    /// A rollback is in progress.
    RollbackStarted,
    /// Too many tasks failed during the rollback.
    RollbackPaused,
    /// The rollback has finished.
    RollbackCompleted,
}

impl UpdateState {
    /// Returns the name that clients see.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Updating => "updating",
            Self::Paused => "paused",
            Self::Completed => "completed",
            Self::RollbackStarted => "rollback_started",
            Self::RollbackPaused => "rollback_paused",
            Self::RollbackCompleted => "rollback_completed",
        }
    }

    /// Returns true while tasks are being replaced.
    pub const fn is_in_progress(self) -> bool {
        matches!(self, Self::Updating | Self::RollbackStarted)
    }

    /// Returns true if too many new tasks failed.
    pub const fn is_paused(self) -> bool {
        matches!(self, Self::Paused | Self::RollbackPaused)
    }

    /// Returns true for the states of a rollback.
    pub const fn is_rollback(self) -> bool {
        matches!(
            self,
            Self::RollbackStarted | Self::RollbackPaused | Self::RollbackCompleted
        )
    }
}

/// The task counts of a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceStatus {
    /// The number of running tasks.
    pub running_tasks: u64,
    /// The desired number of tasks.
    pub desired_tasks: u64,
    /// The number of completed tasks of a job.
    pub completed_tasks: u64,
}

/// The status of a job.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct JobStatus {
    /// The current iteration.
    #[serde(serialize_with = "index")]
    pub job_iteration: u64,
    /// The start time of that iteration.
    pub last_execution: Timestamp,
}

/// A task.
#[derive(Debug, Clone)]
pub struct Task<'a> {
    /// The ID, version and timestamps.
    pub meta: Meta<'a>,
    /// The spec of its service, in the version that the task runs.
    pub service_spec: &'a str,
    /// The service ID.
    pub service: &'a str,
    /// The slot number; `None` for global services.
    pub slot: Option<u64>,
    /// The node ID.
    pub node: Option<&'a str>,
    /// The current status.
    pub status: TaskStatus<'a>,
    /// The desired state.
    pub desired: TaskState,
    /// The network attachments.
    pub networks: Vec<Attachment<'a>>,
    /// The assigned generic resources.
    pub generic: Vec<GenericResource<'a>>,
    /// The job iteration that the task belongs to.
    pub job_iteration: Option<u64>,
}

/// The state of a task.
#[derive(Debug, Clone)]
pub struct TaskStatus<'a> {
    /// The time of the last state change.
    pub at: Timestamp,
    /// The state.
    pub state: TaskState,
    /// A human-readable message, such as [`TaskState::message`].
    pub message: &'a str,
    /// Why the task failed or is pending.
    pub error: Option<&'a str>,
    /// The container.
    pub container: Option<TaskContainer<'a>>,
    /// The ports published on the task's node.
    pub ports: &'a [PortConfig],
}

/// The container of a task.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct TaskContainer<'a> {
    /// The ID.
    #[serde(rename = "ContainerID")]
    pub id: &'a str,
    /// The PID of the main process, or 0 if it is not running.
    #[serde(rename = "PID")]
    pub pid: i64,
    /// The exit code.
    #[serde(rename = "ExitCode")]
    pub exit_code: i64,
}

/// A task's network attachment.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Attachment<'a> {
    /// The network, as in the list of networks.
    #[serde(serialize_with = "raw_json")]
    pub network: &'a str,
    /// The task's addresses in CIDR notation.
    pub addresses: Vec<String>,
}

/// A named or discrete generic resource.
#[derive(Debug, Clone, Serialize)]
pub enum GenericResource<'a> {
    /// A single named resource.
    #[serde(rename = "NamedResourceSpec")]
    Named {
        /// The kind, such as `gpu`.
        #[serde(rename = "Kind")]
        kind: &'a str,
        /// The name.
        #[serde(rename = "Value")]
        value: &'a str,
    },
    /// A number of interchangeable resources.
    #[serde(rename = "DiscreteResourceSpec")]
    Discrete {
        /// The kind, such as `gpu`.
        #[serde(rename = "Kind")]
        kind: &'a str,
        /// The amount.
        #[serde(rename = "Value")]
        value: u64,
    },
}

/// A node.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Node<'a> {
    /// The ID, version and timestamps.
    #[serde(flatten)]
    pub meta: Meta<'a>,
    /// The operator's settings.
    pub spec: NodeSpec<'a>,
    /// The properties that the engine reports.
    pub description: NodeDescription<'a>,
    /// The reachability status.
    pub status: NodeStatus<'a>,
    /// The Raft status, if the node is a manager.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manager_status: Option<ManagerStatus<'a>>,
}

/// The operator's settings for a node.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeSpec<'a> {
    /// An explicit name. Usually empty, in which case clients show the hostname.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub name: &'a str,
    /// The labels.
    pub labels: &'a BTreeMap<String, String>,
    /// The role.
    pub role: Role,
    /// Whether the node accepts tasks.
    pub availability: Availability,
}

/// The role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Runs tasks.
    Worker,
    /// Manages the cluster, and may also run tasks.
    Manager,
}

/// Whether a node accepts tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Availability {
    /// Accepts new tasks.
    Active,
    /// Keeps its tasks but accepts no new ones.
    Pause,
    /// Runs no tasks.
    Drain,
}

/// The properties that a node's engine reports.
#[derive(Debug, Clone)]
pub struct NodeDescription<'a> {
    /// The hostname.
    pub hostname: &'a str,
    /// `x86_64`, `aarch64` …, as the engine writes it.
    pub architecture: &'a str,
    /// `linux` or `windows`.
    pub os: &'a str,
    /// The CPU capacity in billionths of a CPU.
    pub cpu_nanos: u64,
    /// The memory capacity in bytes.
    pub memory_bytes: u64,
    /// Generic resources.
    pub generic: Vec<GenericResource<'a>>,
    /// The engine's version.
    pub engine_version: &'a str,
    /// The engine's labels.
    pub engine_labels: &'a BTreeMap<String, String>,
    /// The engine's plugins, as type and name.
    pub plugins: Vec<(&'a str, &'a str)>,
}

/// The status of a node.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeStatus<'a> {
    /// The state.
    pub state: NodeState,
    /// The reason, if the node is unreachable.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub message: &'a str,
    /// The host's address.
    #[serde(rename = "Addr")]
    pub address: &'a str,
}

/// The reachability of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// Not probed yet.
    Unknown,
    /// Unreachable.
    Down,
    /// Reachable.
    Ready,
    /// Detached from the cluster.
    Disconnected,
}

/// A manager's Raft status.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ManagerStatus<'a> {
    /// True for the leader.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub leader: bool,
    /// Whether the other managers can reach it.
    #[serde(serialize_with = "reachability")]
    pub reachability: bool,
    /// The address and port.
    #[serde(rename = "Addr")]
    pub address: &'a str,
}

/// A secret or a config.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct File<'a> {
    /// The ID, version and timestamps.
    #[serde(flatten)]
    pub meta: Meta<'a>,
    /// The spec, see [`super::file_spec::FileSpec::shown`].
    #[serde(serialize_with = "raw_json")]
    pub spec: &'a str,
}

/// The swarm: `GET /swarm`, and `Swarm.Cluster` of `GET /info` without the tokens.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Swarm<'a> {
    /// The ID, version and timestamps.
    #[serde(flatten)]
    pub meta: Meta<'a>,
    /// The spec.
    #[serde(serialize_with = "raw_json")]
    pub spec: &'a str,
    /// Empty, because the cluster's certificates are not used for `docker swarm join`.
    #[serde(rename = "TLSInfo")]
    pub tls: TlsInfo<'a>,
    /// Always false: there is no swarm CA to rotate.
    pub root_rotation_in_progress: bool,
    /// The port for overlay traffic.
    pub data_path_port: u32,
    /// The address pools for new networks.
    pub default_addr_pool: Vec<String>,
    /// The prefix length of subnets allocated from the pools.
    pub subnet_size: u32,
    /// The tokens for `docker swarm join`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join_tokens: Option<JoinTokens<'a>>,
}

/// The tokens for `docker swarm join`.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct JoinTokens<'a> {
    /// For workers.
    pub worker: &'a str,
    /// For managers.
    pub manager: &'a str,
}

/// Information about the issuing CA.
#[derive(Debug, Clone, Copy, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct TlsInfo<'a> {
    /// The CA certificate.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub trust_root: &'a str,
    /// The CA's subject in base64.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub cert_issuer_subject: &'a str,
    /// The CA's public key in base64.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub cert_issuer_public_key: &'a str,
}

/// A version in its wire format, `{"Index":N}`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Index {
    index: u64,
}

fn index<S: Serializer>(index: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    Index { index: *index }.serialize(serializer)
}

fn raw_json<S: Serializer>(json: &str, serializer: S) -> Result<S::Ok, S::Error> {
    let raw = serde_json::from_str::<&RawValue>(json);
    raw.ok().serialize(serializer)
}

fn raw_json_or_null<S: Serializer>(json: &Option<&str>, serializer: S) -> Result<S::Ok, S::Error> {
    raw_json(json.unwrap_or("null"), serializer)
}

fn raw_json_or_empty<S: Serializer>(json: &Option<&str>, serializer: S) -> Result<S::Ok, S::Error> {
    raw_json(json.unwrap_or("{}"), serializer)
}

fn reachability<S: Serializer>(is_reachable: &bool, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(match is_reachable {
        true => "reachable",
        false => "unreachable",
    })
}

/// A published port.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Port<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    protocol: &'a str,
    target_port: u16,
    #[serde(skip_serializing_if = "is_zero")]
    published_port: u16,
    publish_mode: &'static str,
}

fn is_zero(port: &u16) -> bool {
    *port == 0
}

fn ports<S: Serializer>(ports: &[PortConfig], serializer: S) -> Result<S::Ok, S::Error> {
    let mut list = serializer.serialize_seq(Some(ports.len()))?;
    for port in ports {
        list.serialize_element(&Port {
            name: &port.name,
            protocol: &port.protocol,
            target_port: port.target,
            published_port: port.published,
            publish_mode: match port.mode {
                PublishMode::Ingress => "ingress",
                PublishMode::Host => "host",
            },
        })?;
    }
    list.end()
}

impl Serialize for Task<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let spec = normalize::task_spec(self.service_spec);
        self.shown(&spec).serialize(serializer)
    }
}

impl Task<'_> {
    /// Writes the task with the result of [`normalize::task_spec`], which a list computes once for all tasks of a
    /// service.
    pub fn json_with_spec(&self, spec: &str) -> String {
        json(&self.shown(spec))
    }

    fn shown<'a>(&'a self, spec: &'a str) -> TaskResponse<'a> {
        TaskResponse {
            meta: self.meta,
            labels: BTreeMap::new(),
            spec,
            service: self.service,
            slot: self.slot,
            node: self.node,
            status: &self.status,
            desired: self.desired.name(),
            networks: &self.networks,
            generic: &self.generic,
            job_iteration: self.job_iteration.map(|index| Index { index }),
            volumes: None,
        }
    }
}

/// A task with the response's field names and order.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TaskResponse<'a> {
    #[serde(flatten)]
    meta: Meta<'a>,
    labels: BTreeMap<&'a str, &'a str>,
    #[serde(serialize_with = "raw_json")]
    spec: &'a str,
    #[serde(rename = "ServiceID")]
    service: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    slot: Option<u64>,
    #[serde(rename = "NodeID", skip_serializing_if = "Option::is_none")]
    node: Option<&'a str>,
    status: &'a TaskStatus<'a>,
    #[serde(rename = "DesiredState")]
    desired: &'static str,
    #[serde(
        rename = "NetworksAttachments",
        skip_serializing_if = "<[_]>::is_empty"
    )]
    networks: &'a [Attachment<'a>],
    #[serde(rename = "GenericResources", skip_serializing_if = "<[_]>::is_empty")]
    generic: &'a [GenericResource<'a>],
    #[serde(skip_serializing_if = "Option::is_none")]
    job_iteration: Option<Index>,
    /// Cluster volumes, which are not supported.
    volumes: Option<()>,
}

impl Serialize for TaskStatus<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        #[serde(rename_all = "PascalCase")]
        struct Ports<'a> {
            #[serde(serialize_with = "ports", skip_serializing_if = "<[_]>::is_empty")]
            ports: &'a [PortConfig],
        }
        #[derive(Serialize)]
        #[serde(rename_all = "PascalCase")]
        struct Status<'a> {
            timestamp: Timestamp,
            state: &'static str,
            message: &'a str,
            #[serde(skip_serializing_if = "Option::is_none")]
            err: Option<&'a str>,
            #[serde(skip_serializing_if = "Option::is_none")]
            container_status: Option<TaskContainer<'a>>,
            port_status: Ports<'a>,
        }
        Status {
            timestamp: self.at,
            state: self.state.name(),
            message: self.message,
            err: self.error,
            container_status: self.container,
            port_status: Ports { ports: self.ports },
        }
        .serialize(serializer)
    }
}

impl Serialize for NodeDescription<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        #[serde(rename_all = "PascalCase")]
        struct Plugin<'a> {
            #[serde(rename = "Type")]
            kind: &'a str,
            name: &'a str,
        }
        #[derive(Serialize)]
        #[serde(rename_all = "PascalCase")]
        struct Engine<'a> {
            engine_version: &'a str,
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            labels: &'a BTreeMap<String, String>,
            plugins: Vec<Plugin<'a>>,
        }
        #[derive(Serialize)]
        #[serde(rename_all = "PascalCase")]
        struct Platform<'a> {
            architecture: &'a str,
            #[serde(rename = "OS")]
            os: &'a str,
        }
        #[derive(Serialize)]
        #[serde(rename_all = "PascalCase")]
        struct Resources<'a> {
            #[serde(rename = "NanoCPUs")]
            cpu_nanos: u64,
            memory_bytes: u64,
            #[serde(skip_serializing_if = "<[_]>::is_empty")]
            generic_resources: &'a [GenericResource<'a>],
        }
        #[derive(Serialize)]
        #[serde(rename_all = "PascalCase")]
        struct Description<'a> {
            hostname: &'a str,
            platform: Platform<'a>,
            resources: Resources<'a>,
            engine: Engine<'a>,
            #[serde(rename = "TLSInfo")]
            tls: TlsInfo<'a>,
        }
        let plugins = self.plugins.iter();
        Description {
            hostname: self.hostname,
            platform: Platform {
                architecture: self.architecture,
                os: self.os,
            },
            resources: Resources {
                cpu_nanos: self.cpu_nanos,
                memory_bytes: self.memory_bytes,
                generic_resources: &self.generic,
            },
            engine: Engine {
                engine_version: self.engine_version,
                labels: self.engine_labels,
                plugins: plugins.map(|(kind, name)| Plugin { kind, name }).collect(),
            },
            tls: TlsInfo::default(),
        }
        .serialize(serializer)
    }
}
