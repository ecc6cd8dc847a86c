//! Services, tasks, nodes, secrets, configs and the swarm as clients see them.
//!
//! Each type here has the fields of one reply, with plain values; [`json`] writes it. Specs are JSON texts; callers
//! [`normalize`] those of a service.
//!
//! Source: Engine 28.5.2, observed.
//!
//! **Invariant**: a list that is empty is written as `[]`, or left out where an engine leaves it out; never as `null`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::ser::SerializeSeq;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use super::normalize;
use super::service_spec::{PortConfig, PublishMode};
use super::task_state::TaskState;

/// Writes one object.
pub fn json(object: &impl Serialize) -> String {
    // Nothing here has map keys that are no strings, the one thing that could fail.
    serde_json::to_string(object).unwrap_or_else(|_| "null".to_owned())
}

/// What every object has.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Meta<'a> {
    /// Its id.
    #[serde(rename = "ID")]
    pub id: &'a str,
    /// The number that an update must name. It rises with every change.
    #[serde(serialize_with = "index")]
    pub version: u64,
    /// The time of its creation.
    pub created_at: Timestamp,
    /// The time of its last change.
    pub updated_at: Timestamp,
}

/// A service.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Service<'a> {
    /// Id, version and times.
    #[serde(flatten)]
    pub meta: Meta<'a>,
    /// Its spec.
    #[serde(serialize_with = "text")]
    pub spec: &'a str,
    /// The spec before the last update.
    #[serde(
        serialize_with = "text_if_any",
        skip_serializing_if = "Option::is_none"
    )]
    pub previous_spec: Option<&'a str>,
    /// Ports and addresses.
    pub endpoint: Endpoint<'a>,
    /// The last update.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update_status: Option<UpdateStatus<'a>>,
    /// The numbers of its tasks, if the client asks for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_status: Option<ServiceStatus>,
    /// The run of a job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_status: Option<JobStatus>,
}

/// The ports and addresses of a service.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Endpoint<'a> {
    /// `EndpointSpec` of the spec.
    #[serde(serialize_with = "text_or_empty")]
    pub spec: Option<&'a str>,
    /// Published ports with the numbers that the cluster has chosen.
    #[serde(serialize_with = "ports", skip_serializing_if = "<[_]>::is_empty")]
    pub ports: &'a [PortConfig],
    /// Its address on each network.
    #[serde(rename = "VirtualIPs", skip_serializing_if = "Vec::is_empty")]
    pub virtual_ips: Vec<VirtualIp>,
}

/// The address of a service on a network.
#[derive(Debug, Clone, Serialize)]
pub struct VirtualIp {
    /// The network's id.
    #[serde(rename = "NetworkID")]
    pub network: String,
    /// The address with the length of the network's prefix, as in `10.0.1.2/24`.
    #[serde(rename = "Addr")]
    pub address: String,
}

/// The last update of a service.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct UpdateStatus<'a> {
    /// How far it is.
    pub state: UpdateState,
    /// The time of its start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Timestamp>,
    /// The time of its end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completed_at: Option<Timestamp>,
    /// A sentence for people.
    pub message: &'a str,
}

/// How far the update of a service is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateState {
    /// Tasks are replaced.
    Updating,
    /// Too many tasks have failed; it waits for another update.
    Paused,
    /// All tasks are replaced.
    Completed,
    /// The service goes back to its previous spec.
    RollbackStarted,
    /// Too many tasks have failed on the way back.
    RollbackPaused,
    /// The service is back at its previous spec.
    RollbackCompleted,
}

/// The numbers of a service's tasks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceStatus {
    /// Tasks that run.
    pub running_tasks: u64,
    /// Tasks that should run.
    pub desired_tasks: u64,
    /// Tasks of a job that have completed.
    pub completed_tasks: u64,
}

/// The run of a job.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct JobStatus {
    /// Its number.
    #[serde(serialize_with = "index")]
    pub job_iteration: u64,
    /// The time of its start.
    pub last_execution: Timestamp,
}

/// A task.
#[derive(Debug, Clone)]
pub struct Task<'a> {
    /// Id, version and times.
    pub meta: Meta<'a>,
    /// The spec of its service, in the version that the task runs.
    pub service_spec: &'a str,
    /// Its service's id.
    pub service: &'a str,
    /// Its number in the service. `None` for global services.
    pub slot: Option<u64>,
    /// Its node's id.
    pub node: Option<&'a str>,
    /// Its state, and how it came to it.
    pub status: TaskStatus<'a>,
    /// The state that it should have.
    pub desired: TaskState,
    /// The networks that it has joined.
    pub networks: Vec<Attachment<'a>>,
    /// The generic resources that it holds.
    pub generic: Vec<GenericResource<'a>>,
    /// The run of its job.
    pub job_iteration: Option<u64>,
}

/// The state of a task.
#[derive(Debug, Clone)]
pub struct TaskStatus<'a> {
    /// The time at which it came to this state.
    pub at: Timestamp,
    /// The state.
    pub state: TaskState,
    /// A word for people, such as [`TaskState::message`].
    pub message: &'a str,
    /// Why it failed, or why it waits.
    pub error: Option<&'a str>,
    /// Its container.
    pub container: Option<TaskContainer<'a>>,
    /// The ports that it has on its node.
    pub ports: &'a [PortConfig],
}

/// The container of a task.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct TaskContainer<'a> {
    /// Its id.
    #[serde(rename = "ContainerID")]
    pub id: &'a str,
    /// The number of its first process, 0 if it does not run.
    #[serde(rename = "PID")]
    pub pid: i64,
    /// The code it ended with.
    #[serde(rename = "ExitCode")]
    pub exit_code: i64,
}

/// A network that a task has joined.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Attachment<'a> {
    /// The network, as in the list of networks.
    #[serde(serialize_with = "text")]
    pub network: &'a str,
    /// The task's addresses there, each with the length of the network's prefix.
    pub addresses: Vec<String>,
}

/// A generic resource: one by name, or a number of them.
#[derive(Debug, Clone, Serialize)]
pub enum GenericResource<'a> {
    /// One that has a name.
    #[serde(rename = "NamedResourceSpec")]
    Named {
        /// Such as `gpu`.
        #[serde(rename = "Kind")]
        kind: &'a str,
        /// Its name.
        #[serde(rename = "Value")]
        value: &'a str,
    },
    /// A number of them.
    #[serde(rename = "DiscreteResourceSpec")]
    Discrete {
        /// Such as `gpu`.
        #[serde(rename = "Kind")]
        kind: &'a str,
        /// How many.
        #[serde(rename = "Value")]
        value: u64,
    },
}

/// A node.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Node<'a> {
    /// Id, version and times.
    #[serde(flatten)]
    pub meta: Meta<'a>,
    /// What operators have set.
    pub spec: NodeSpec<'a>,
    /// What its engine says.
    pub description: NodeDescription<'a>,
    /// Whether it answers.
    pub status: NodeStatus<'a>,
    /// Its part in the log, if it is a manager.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manager_status: Option<ManagerStatus<'a>>,
}

/// What operators have set for a node.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeSpec<'a> {
    /// A name of its own. Usually empty: clients show the host's.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub name: &'a str,
    /// Its labels.
    pub labels: &'a BTreeMap<String, String>,
    /// Its role.
    pub role: Role,
    /// Whether it takes tasks.
    pub availability: Availability,
}

/// The role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// It runs tasks.
    Worker,
    /// It decides, and may run tasks too.
    Manager,
}

/// Whether a node takes tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Availability {
    /// It takes new tasks.
    Active,
    /// It keeps its tasks and takes no new ones.
    Pause,
    /// It has no tasks.
    Drain,
}

/// What a node's engine says of itself.
#[derive(Debug, Clone)]
pub struct NodeDescription<'a> {
    /// The host's name.
    pub hostname: &'a str,
    /// `x86_64`, `aarch64` …, as the engine writes it.
    pub architecture: &'a str,
    /// `linux` or `windows`.
    pub os: &'a str,
    /// Billionths of a CPU.
    pub cpu_nanos: u64,
    /// Bytes.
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

/// Whether a node answers.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeStatus<'a> {
    /// The state.
    pub state: NodeState,
    /// Why, if it does not answer.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub message: &'a str,
    /// The host's address.
    #[serde(rename = "Addr")]
    pub address: &'a str,
}

/// Whether a node answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It has not been asked yet.
    Unknown,
    /// It does not answer.
    Down,
    /// It answers.
    Ready,
    /// It was detached.
    Disconnected,
}

/// A manager's part in the log.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ManagerStatus<'a> {
    /// True for the one that decides.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub leader: bool,
    /// Whether the others reach it.
    #[serde(serialize_with = "reachability")]
    pub reachability: bool,
    /// Its address and port.
    #[serde(rename = "Addr")]
    pub address: &'a str,
}

/// A secret or a config.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct File<'a> {
    /// Id, version and times.
    #[serde(flatten)]
    pub meta: Meta<'a>,
    /// Its spec, see [`super::file_spec::FileSpec::shown`].
    #[serde(serialize_with = "text")]
    pub spec: &'a str,
}

/// The swarm: `GET /swarm`, and `Swarm.Cluster` of `GET /info` without the tokens.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Swarm<'a> {
    /// Id, version and times.
    #[serde(flatten)]
    pub meta: Meta<'a>,
    /// Its spec.
    #[serde(serialize_with = "text")]
    pub spec: &'a str,
    /// Certificates. Ours are not for joining, so this is empty.
    #[serde(rename = "TLSInfo")]
    pub tls: TlsInfo<'a>,
    /// Always false: there is no certificate authority to renew.
    pub root_rotation_in_progress: bool,
    /// The port for traffic between hosts.
    pub data_path_port: u32,
    /// Where the subnets of new networks come from.
    pub default_addr_pool: Vec<String>,
    /// The length of their prefixes.
    pub subnet_size: u32,
    /// What `docker swarm join` would need.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join_tokens: Option<JoinTokens<'a>>,
}

/// What `docker swarm join` would need.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct JoinTokens<'a> {
    /// For workers.
    pub worker: &'a str,
    /// For managers.
    pub manager: &'a str,
}

/// Who signs certificates.
#[derive(Debug, Clone, Copy, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct TlsInfo<'a> {
    /// The authority's certificate.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub trust_root: &'a str,
    /// The authority's name in base64.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub cert_issuer_subject: &'a str,
    /// The authority's key in base64.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub cert_issuer_public_key: &'a str,
}

/// An object with one member.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Index {
    index: u64,
}

fn index<S: Serializer>(index: &u64, to: S) -> Result<S::Ok, S::Error> {
    Index { index: *index }.serialize(to)
}

fn text<S: Serializer>(json: &str, to: S) -> Result<S::Ok, S::Error> {
    let raw = serde_json::from_str::<&RawValue>(json);
    raw.ok().serialize(to)
}

fn text_if_any<S: Serializer>(json: &Option<&str>, to: S) -> Result<S::Ok, S::Error> {
    text(json.unwrap_or("null"), to)
}

fn text_or_empty<S: Serializer>(json: &Option<&str>, to: S) -> Result<S::Ok, S::Error> {
    text(json.unwrap_or("{}"), to)
}

fn reachability<S: Serializer>(is_reachable: &bool, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(match is_reachable {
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

fn ports<S: Serializer>(ports: &[PortConfig], to: S) -> Result<S::Ok, S::Error> {
    let mut list = to.serialize_seq(Some(ports.len()))?;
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
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let spec = normalize::task_spec(self.service_spec);
        self.shown(&spec).serialize(to)
    }
}

impl Task<'_> {
    /// Writes the task with the result of [`normalize::task_spec`], which a list computes once for all tasks of a service.
    pub fn json_with_spec(&self, spec: &str) -> String {
        json(&self.shown(spec))
    }

    fn shown<'a>(&'a self, spec: &'a str) -> Shown<'a> {
        Shown {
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

/// A task in the order and with the names of the reply.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Shown<'a> {
    #[serde(flatten)]
    meta: Meta<'a>,
    labels: BTreeMap<&'a str, &'a str>,
    #[serde(serialize_with = "text")]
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
    /// Those of the type cluster, which no task has.
    volumes: Option<()>,
}

impl Serialize for TaskStatus<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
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
        .serialize(to)
    }
}

impl Serialize for NodeDescription<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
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
        .serialize(to)
    }
}
