//! Builds the container create request for a task.
//!
//! The body is one that a client could have sent: it uses client-visible network names and leaves host ports
//! unassigned, so that the cluster treats it like any other request.
//!
//! Source: moby 28.5.2 `daemon/cluster/executor/container`, observed.
//!
//! **Invariant**: no engine restarts a task. The cluster replaces it.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::{Map, Value, json};

use super::container_spec::{ContainerSpec, Mount};
use super::service_spec::{PortConfig, PublishMode, ServiceSpec};
use super::task_files;
use super::task_spec::{NetworkAttachment, Resources};
use super::template::{Context, Facts, TemplateError};
use crate::extensions::generic_resources;
use crate::extensions::ingress::{self, IngressPort};
use crate::extensions::labels;
use crate::go::strconv::quote;
use crate::images::reference::ImageRef;
use crate::protocol::error::ApiError;

/// The task that the container is for.
#[derive(Debug, Clone, Copy)]
pub struct TaskContext<'a> {
    /// The service spec as sent, in the version that the task runs.
    pub spec: &'a str,
    /// The published ports, with their allocated numbers.
    pub ports: &'a [PortConfig],
    /// The service ID.
    pub service_id: &'a str,
    /// The service name.
    pub service_name: &'a str,
    /// The task ID.
    pub task_id: &'a str,
    /// The slot number; `None` for global services.
    pub slot: Option<u64>,
    /// The task's node. Before scheduling, [`NodeFacts::default`] yields the same body except for template values.
    pub node: NodeFacts<'a>,
    /// The assigned generic resources by kind, such as `UUID1,UUID2` for `gpu`.
    pub generic: &'a BTreeMap<String, String>,
}

/// The node of a task.
#[derive(Debug, Clone, Copy, Default)]
pub struct NodeFacts<'a> {
    /// The ID.
    pub id: &'a str,
    /// The hostname.
    pub hostname: &'a str,
    /// `x86_64`, `aarch64` …
    pub architecture: &'a str,
    /// `linux` or `windows`.
    pub os: &'a str,
    /// The address at which managers reach its published ports. `None` if they use a name.
    pub address: Option<IpAddr>,
}

/// Placeholder values for a task that has no node yet.
const PLACEHOLDER_NODE: NodeFacts<'_> = NodeFacts {
    id: "node",
    hostname: "node",
    architecture: "x86_64",
    os: "linux",
    address: None,
};

/// A permanent failure. The task becomes [`super::task_state::TaskState::Rejected`] with this message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Rejected(pub String);

impl TaskContext<'_> {
    /// Returns the name of the task: `web.1.TASK`, or `web.NODE.TASK` for global services.
    pub fn name(&self) -> String {
        format!(
            "{}.{}.{}",
            self.service_name,
            self.slot_or_node(),
            self.task_id
        )
    }

    fn slot_or_node(&self) -> String {
        let slot = self.slot.map(|slot| slot.to_string());
        slot.unwrap_or_else(|| self.node.id.to_owned())
    }

    pub(super) fn templates(&self, spec: &ServiceSpec) -> Context {
        let node = match self.node.id {
            "" => PLACEHOLDER_NODE,
            _ => self.node,
        };
        Context::new(&Facts {
            service_id: self.service_id,
            service_name: self.service_name,
            service_labels: &spec.labels,
            node_id: node.id,
            node_hostname: node.hostname,
            architecture: node.architecture,
            os: node.os,
            task_id: self.task_id,
            task_name: &self.name(),
            task_slot: &self.slot_or_node(),
        })
    }
}

/// Builds the create request. The container's name is [`TaskContext::name`]. Secrets and configs are added by
/// [`task_files::with_mounts`].
pub fn create_body(task: &TaskContext<'_>) -> Result<Vec<u8>, Rejected> {
    let spec = ServiceSpec::parse(task.spec).map_err(|error| Rejected(error.message))?;
    let container = &spec.task.container;
    let expanded = Expanded::of(container, &task.templates(&spec))
        .map_err(|error| Rejected(error.to_string()))?;
    let mut body = container.config.clone();
    let mut put = |name: &str, value: Value| body.insert(name.to_owned(), value);
    put("Image", json!(image(&container.image)));
    put("Env", json!(env(expanded.env, task.generic)));
    put("Labels", json!(build_labels(task, &spec)));
    if !expanded.hostname.is_empty() {
        put("Hostname", json!(expanded.hostname));
    }
    if let Some(grace) = container.stop_grace {
        // Engines count whole seconds.
        put(
            "StopTimeout",
            json!(grace.as_secs() + u64::from(grace.subsec_nanos() > 0)),
        );
    }
    let exposed = task.ports.iter().map(|port| (key(port), json!({})));
    put("ExposedPorts", Value::Object(exposed.collect()));
    let networks = Networks::of(task, &spec)?;
    let mut host = container.host.clone();
    host.extend(limits(&spec.task.resources));
    let mounts = expanded.mounts.into_iter().map(with_normalised_kind);
    host.insert("Mounts".to_owned(), mounts.collect());
    if let Some(driver) = &spec.task.log_driver {
        let config = json!({"Type": driver.name, "Config": driver.options});
        host.insert("LogConfig".to_owned(), config);
    }
    host.insert("NetworkMode".to_owned(), json!(networks.mode));
    // Any client that can reach the port could forge the PROXY header.
    let bind_address = spec.entry().proxy_protocol.and(task.node.address);
    host.insert(
        "PortBindings".to_owned(),
        json!(bindings(task.ports, bind_address)),
    );
    host.insert("RestartPolicy".to_owned(), json!({"Name": "no"}));
    merge(
        &mut host,
        host_config_label(&spec).map_err(|error| Rejected(error.message))?,
    );
    put("HostConfig", Value::Object(host));
    put(
        "NetworkingConfig",
        json!({"EndpointsConfig": networks.endpoints}),
    );
    Ok(Value::Object(body).to_string().into_bytes())
}

/// Normalises the volume kind label of a mount, see [`crate::volumes::labels`].
fn with_normalised_kind(mut mount: Value) -> Value {
    let all = mount.pointer_mut("/VolumeOptions/Labels");
    if let Some(label) = all.and_then(|all| all.get_mut(labels::VOLUME))
        && let Some(kind) = label.as_str().and_then(crate::volumes::labels::kind)
    {
        *label = json!(kind);
    }
    mount
}

/// Rejects a spec whose containers could never be created: an invalid template or path, or a duplicate mount point.
pub(super) fn check(spec: &ServiceSpec) -> Result<(), ApiError> {
    let service_name = if spec.name.is_empty() {
        "service"
    } else {
        &spec.name
    };
    let task = TaskContext {
        spec: "",
        ports: &[],
        service_id: "service",
        service_name,
        task_id: "task",
        slot: Some(1),
        node: PLACEHOLDER_NODE,
        generic: &BTreeMap::new(),
    };
    let container = &spec.task.container;
    Expanded::of(container, &task.templates(spec))
        .map_err(|error| ApiError::bad_parameter(error.to_string()))?;
    if let Some((one, other)) = task_files::conflict(&task_files::files(container)) {
        return Err(ApiError::bad_parameter(format!(
            "'{}' and '{}' have a conflicting target: '{}'",
            one.reference.name, other.reference.name, other.target
        )));
    }
    host_config_label(spec).map(drop)
}

/// Returns the service labels that affect its containers.
pub(super) fn container_affecting_labels(
    spec: &ServiceSpec,
) -> impl Iterator<Item = (&String, &String)> {
    let is_relevant = |label: &str| {
        [labels::HOST_CONFIG, labels::SOCKET, labels::UPLOADS].contains(&label)
            || generic_resources::resource(label).is_some()
    };
    spec.labels
        .iter()
        .filter(move |(label, _)| is_relevant(label))
}

/// The templated fields of a container, after expansion.
struct Expanded {
    env: Vec<String>,
    hostname: String,
    mounts: Vec<Value>,
}

/// A template that fails, or a mount that is invalid once it is expanded.
#[derive(Debug, thiserror::Error)]
enum ExpandError {
    #[error("expanding env failed: expanding env {}: {source}", quote(.entry))]
    Env {
        entry: String,
        source: TemplateError,
    },
    #[error("expanding hostname failed: {0}")]
    Hostname(#[source] TemplateError),
    #[error("expanding mounts failed: expanding {field} {}: {source}", quote(.text))]
    Mount {
        field: &'static str,
        text: String,
        source: TemplateError,
    },
    #[error("ContainerSpec: duplicate mount point: {0}")]
    DuplicateTarget(String),
    #[error("invalid mount target, must be an absolute path: {0}")]
    RelativeTarget(String),
    #[error("invalid bind mount source, must be an absolute path: {0}")]
    RelativeBindSource(String),
    #[error("invalid volume mount source, must not be an absolute path: {0}")]
    AbsoluteVolumeSource(String),
    #[error("invalid tmpfs source, source must be empty")]
    TmpfsWithSource,
    #[error("invalid {kind} source, source must not be empty")]
    MissingSource { kind: String },
}

impl Expanded {
    fn of(container: &ContainerSpec, context: &Context) -> Result<Self, ExpandError> {
        let env = container.env.iter().map(|entry| {
            let Some((name, value)) = entry.split_once('=') else {
                return Ok(entry.clone());
            };
            let value = context.expand(value);
            let value = value.map_err(|source| ExpandError::Env {
                entry: entry.clone(),
                source,
            })?;
            Ok::<_, ExpandError>(format!("{name}={value}"))
        });
        let hostname = context.expand(&container.hostname);
        let mut targets = std::collections::BTreeSet::new();
        let mounts = container.mounts.iter().map(|mount| {
            let mount = expanded_mount(mount, context)?;
            let target = mount["Target"].as_str().unwrap_or_default().to_owned();
            if targets.contains(&target) {
                return Err(ExpandError::DuplicateTarget(target));
            }
            targets.insert(target);
            Ok(mount)
        });
        Ok(Self {
            env: env.collect::<Result<_, _>>()?,
            hostname: hostname.map_err(ExpandError::Hostname)?,
            mounts: mounts.collect::<Result<_, _>>()?,
        })
    }
}

fn expanded_mount(mount: &Mount, context: &Context) -> Result<Value, ExpandError> {
    let expand = |field: &'static str, text: &str| {
        let expanded = context.expand(text);
        expanded.map_err(|source| ExpandError::Mount {
            field,
            text: text.to_owned(),
            source,
        })
    };
    let expand_all = |field: &'static str, map: &BTreeMap<String, String>| {
        let map = map
            .iter()
            .map(|(key, value)| Ok((key.clone(), json!(expand(field, value)?))));
        map.collect::<Result<Map<_, _>, ExpandError>>()
    };
    let source = expand("mount source", &mount.source)?;
    let target = expand("mount target", &mount.target)?;
    check_mount(&mount.kind, &source, &target)?;
    let mut json = mount.json.clone();
    set(&mut json, "Type", json!(mount.kind));
    set(&mut json, "Source", json!(source));
    set(&mut json, "Target", json!(target));
    if let Some(volume) = member(&mut json, "VolumeOptions") {
        set(
            volume,
            "Labels",
            json!(expand_all("volume label", &mount.labels)?),
        );
        if let Some(driver) = member(volume, "DriverConfig") {
            set(
                driver,
                "Options",
                json!(expand_all("driver option", &mount.driver_options)?),
            );
        }
    }
    Ok(Value::Object(json))
}

fn check_mount(kind: &str, source: &str, target: &str) -> Result<(), ExpandError> {
    let is_windows = target
        .get(1..3)
        .is_some_and(|drive| drive == ":\\" || drive == ":/");
    if !target.starts_with('/') && !is_windows && kind != "npipe" {
        return Err(ExpandError::RelativeTarget(target.to_owned()));
    }
    match kind {
        "bind" if !source.starts_with('/') && !is_windows => {
            Err(ExpandError::RelativeBindSource(source.to_owned()))
        }
        "volume" if source.starts_with('/') => {
            Err(ExpandError::AbsoluteVolumeSource(source.to_owned()))
        }
        "tmpfs" if !source.is_empty() => Err(ExpandError::TmpfsWithSource),
        "npipe" | "image" if source.is_empty() => Err(ExpandError::MissingSource {
            kind: kind.to_owned(),
        }),
        _ => Ok(()),
    }
}

/// Returns a nested object, matching its name case-insensitively.
fn member<'a>(
    object: &'a mut Map<String, Value>,
    name: &str,
) -> Option<&'a mut Map<String, Value>> {
    let mut members = object.iter_mut();
    let (_, value) = members.find(|(key, _)| key.eq_ignore_ascii_case(name))?;
    value.as_object_mut()
}

/// Replaces a member, matching its name case-insensitively.
fn set(object: &mut Map<String, Value>, name: &str, value: Value) {
    object.retain(|key, _| !key.eq_ignore_ascii_case(name));
    object.insert(name.to_owned(), value);
}

fn image(text: &str) -> String {
    let image = ImageRef::parse(text).map(|image| image.or_latest().familiar());
    image.unwrap_or_else(|_| text.to_owned())
}

fn env(mut env: Vec<String>, generic: &BTreeMap<String, String>) -> Vec<String> {
    let given = generic.iter();
    env.extend(given.map(|(kind, ids)| format!("DOCKER_RESOURCE_{}={ids}", kind.to_uppercase())));
    env
}

fn build_labels(task: &TaskContext<'_>, spec: &ServiceSpec) -> BTreeMap<String, String> {
    let ingress = task
        .ports
        .iter()
        .filter(|port| port.mode == PublishMode::Ingress);
    let ingress = ingress.map(|port| IngressPort {
        published: port.published,
        target: port.target,
        protocol: port.protocol.clone(),
    });
    let ingress: Vec<_> = ingress.collect();
    let own = spec.labels.iter().filter(|(label, _)| {
        *label == labels::SOCKET || generic_resources::resource(label).is_some()
    });
    let container_labels = spec.task.container.labels.iter();
    let own = own.chain(
        container_labels
            .filter(|(label, _)| !crate::extensions::internal_objects::is_reserved(label)),
    );
    // The scheduler reads generic resources from labels, as for any container.
    let reserved = spec.task.resources.reserved_generic.iter();
    let reserved = reserved.map(|(kind, amount)| {
        (
            format!("{}{kind}", generic_resources::PREFIX),
            amount.to_string(),
        )
    });
    let mut all: BTreeMap<_, _> = reserved.collect();
    all.extend(own.map(|(key, value)| (key.clone(), value.clone())));
    let task_labels = [
        ("com.docker.swarm.node.id", task.node.id),
        (labels::SERVICE_ID, task.service_id),
        ("com.docker.swarm.service.name", task.service_name),
        ("com.docker.swarm.task", ""),
        ("com.docker.swarm.task.id", task.task_id),
        (labels::TASK_NAME, &task.name()),
        (labels::INGRESS, &ingress::write(&ingress)),
    ];
    all.extend(task_labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    all
}

fn limits(resources: &Resources) -> impl Iterator<Item = (String, Value)> {
    let limits = [
        ("NanoCpus", resources.limit_cpu_nanos),
        ("Memory", resources.limit_memory_bytes),
        ("PidsLimit", resources.limit_pids),
    ];
    let given = limits.into_iter().filter(|(_, limit)| *limit > 0);
    given.map(|(name, limit)| (name.to_owned(), json!(limit)))
}

fn key(port: &PortConfig) -> String {
    format!("{}/{}", port.target, port.protocol)
}

/// Builds `PortBindings`. Ingress ports get an ephemeral host port, to which the managers route.
fn bindings(ports: &[PortConfig], bind_address: Option<IpAddr>) -> BTreeMap<String, Vec<Value>> {
    let mut bindings: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for port in ports {
        let number = match port.mode {
            PublishMode::Host if port.published > 0 => port.published.to_string(),
            PublishMode::Host | PublishMode::Ingress => String::new(),
        };
        let all = bindings.entry(key(port)).or_default();
        let binding = match bind_address.filter(|_| port.mode == PublishMode::Ingress) {
            Some(address) => json!({"HostIp": address.to_string(), "HostPort": number}),
            None => json!({"HostPort": number}),
        };
        if !all.contains(&binding) {
            all.push(binding);
        }
    }
    bindings
}

/// The networks of a task.
struct Networks {
    mode: String,
    endpoints: Map<String, Value>,
}

impl Networks {
    fn of(task: &TaskContext<'_>, spec: &ServiceSpec) -> Result<Self, Rejected> {
        let joined = &spec.task.networks;
        let mode = joined
            .first()
            .map(|first| first.target.clone())
            .unwrap_or_default();
        let mut names = joined.iter().map(|network| &*network.target);
        let Some(exclusive) = names.find(|name| matches!(*name, "host" | "none")) else {
            let endpoints = joined.iter();
            let endpoints =
                endpoints.map(|network| (network.target.clone(), endpoint(task, network)));
            return Ok(Self {
                mode,
                endpoints: endpoints.collect(),
            });
        };
        let reject = |reason: &str| {
            Err(Rejected(format!(
                "a service on the network {exclusive} {reason}"
            )))
        };
        if joined.len() > 1 {
            return reject("cannot join other networks");
        }
        if !task.ports.is_empty() {
            return reject("cannot publish ports: remove the published ports");
        }
        Ok(Self {
            mode,
            endpoints: Map::new(),
        })
    }
}

fn endpoint(task: &TaskContext<'_>, network: &NetworkAttachment) -> Value {
    let mut endpoint = json!({});
    // The default bridge does not support aliases.
    if network.target != "bridge" {
        let service = task.service_name;
        let mut aliases = vec![service.to_owned(), format!("tasks.{service}")];
        let more = network.aliases.iter().filter(|alias| *alias != service);
        aliases.extend(more.cloned());
        endpoint["Aliases"] = json!(aliases);
    }
    if !network.driver_options.is_empty() {
        endpoint["DriverOpts"] = json!(network.driver_options);
    }
    endpoint
}

/// The `HostConfig` members that are derived from the spec.
const SPEC_FIELDS: [&str; 6] = [
    "Binds",
    "LogConfig",
    "Mounts",
    "NetworkMode",
    "PortBindings",
    "RestartPolicy",
];

/// Parses the `HostConfig` overrides in the service's label.
fn host_config_label(spec: &ServiceSpec) -> Result<Map<String, Value>, ApiError> {
    let reject = |reason: &str| {
        let message = format!("the label {}: {reason}", labels::HOST_CONFIG);
        Err(ApiError::bad_parameter(message))
    };
    let Some(text) = spec.labels.get(labels::HOST_CONFIG) else {
        return Ok(Map::new());
    };
    let Ok(Value::Object(members)) = serde_json::from_str(text) else {
        return reject(r#"expected a JSON object, as in {"ShmSize":67108864}"#);
    };
    let is_spec_field = |name: &&String| {
        SPEC_FIELDS
            .iter()
            .any(|field| field.eq_ignore_ascii_case(name))
    };
    match members.keys().find(is_spec_field) {
        Some(name) => reject(&format!(
            "{name} cannot be set there, because the service has options for it"
        )),
        None => Ok(members),
    }
}

/// Merges members into `host`, concatenating arrays.
fn merge(host: &mut Map<String, Value>, members: Map<String, Value>) {
    for (name, value) in members {
        let existing = host
            .keys()
            .find(|key| key.eq_ignore_ascii_case(&name))
            .cloned();
        let existing = existing.unwrap_or(name);
        match (host.get_mut(&existing), value) {
            (Some(Value::Array(all)), Value::Array(more)) => all.extend(more),
            (_, value) => {
                host.insert(existing, value);
            }
        }
    }
}
