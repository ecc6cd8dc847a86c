//! The container of a task, as the body of a create.
//!
//! The body is one that a client could have sent: it names networks as clients know them and leaves ports open, so that the
//! cluster treats it like any other create.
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
use super::template::{Context, Facts};
use crate::error::ApiError;
use crate::generic;
use crate::go_text::quote;
use crate::image_ref::ImageRef;
use crate::ingress::{self, IngressPort};
use crate::labels;

/// The task that the container is for.
#[derive(Debug, Clone, Copy)]
pub struct TaskContext<'a> {
    /// The spec of its service as sent, in the version that the task runs.
    pub spec: &'a str,
    /// The published ports, with the numbers that the cluster has chosen.
    pub ports: &'a [PortConfig],
    /// The service's id.
    pub service_id: &'a str,
    /// The service's name.
    pub service_name: &'a str,
    /// The task's id.
    pub task_id: &'a str,
    /// The task's number. `None` for global services.
    pub slot: Option<u64>,
    /// Its node. Before it has one, [`NodeFacts::default`] leads to the same body but for templates.
    pub node: NodeFacts<'a>,
    /// The generic resources that it was given, by kind, as in `gpu` and `UUID1,UUID2`.
    pub generic: &'a BTreeMap<String, String>,
}

/// The node of a task.
#[derive(Debug, Clone, Copy, Default)]
pub struct NodeFacts<'a> {
    /// Its id.
    pub id: &'a str,
    /// The host's name.
    pub hostname: &'a str,
    /// `x86_64`, `aarch64` …
    pub architecture: &'a str,
    /// `linux` or `windows`.
    pub os: &'a str,
    /// The address at which managers reach its published ports. `None` if they use a name.
    pub address: Option<IpAddr>,
}

/// Stands for the facts of a node that is not known yet.
const ANY_NODE: NodeFacts<'_> = NodeFacts {
    id: "node",
    hostname: "node",
    architecture: "x86_64",
    os: "linux",
    address: None,
};

/// The task can never start. It becomes [`super::task_state::TaskState::Rejected`] with this sentence as its error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Rejected(pub String);

impl TaskContext<'_> {
    /// The name of the task: `web.1.TASK`, or `web.NODE.TASK` for global services.
    pub fn name(&self) -> String {
        format!("{}.{}.{}", self.service_name, self.place(), self.task_id)
    }

    fn place(&self) -> String {
        let slot = self.slot.map(|slot| slot.to_string());
        slot.unwrap_or_else(|| self.node.id.to_owned())
    }

    pub(super) fn templates(&self, spec: &ServiceSpec) -> Context {
        let node = match self.node.id {
            "" => ANY_NODE,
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
            task_slot: &self.place(),
        })
    }
}

/// The body of the create. The container's name is [`TaskContext::name`]. Its secrets and configs are not in it, see
/// [`task_files::with_mounts`].
pub fn create_body(task: &TaskContext<'_>) -> Result<Vec<u8>, Rejected> {
    let spec = ServiceSpec::parse(task.spec).map_err(|error| Rejected(error.message))?;
    let container = &spec.task.container;
    let expanded = Expanded::of(container, &task.templates(&spec)).map_err(Rejected)?;
    let mut body = container.config.clone();
    let mut put = |name: &str, value: Value| body.insert(name.to_owned(), value);
    put("Image", json!(image(&container.image)));
    put("Env", json!(env(expanded.env, task.generic)));
    put("Labels", json!(labels_of(task, &spec)));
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
    // Whoever reaches such a port can forge the header.
    let only_at = spec.entry().proxy_protocol.and(task.node.address);
    host.insert(
        "PortBindings".to_owned(),
        json!(bindings(task.ports, only_at)),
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

/// A mount whose volume has its kind in the stored spelling, see [`crate::volume_labels`].
fn with_normalised_kind(mut mount: Value) -> Value {
    let all = mount.pointer_mut("/VolumeOptions/Labels");
    if let Some(label) = all.and_then(|all| all.get_mut(labels::VOLUME))
        && let Some(kind) = label.as_str().and_then(crate::volume_labels::kind)
    {
        *label = json!(kind);
    }
    mount
}

/// Refuses a spec whose containers could never be made: a broken template, a path that is none, two mounts at one path.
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
        node: ANY_NODE,
        generic: &BTreeMap::new(),
    };
    let container = &spec.task.container;
    Expanded::of(container, &task.templates(spec)).map_err(ApiError::bad_parameter)?;
    if let Some((one, other)) = task_files::conflict(&task_files::files(container)) {
        return Err(ApiError::bad_parameter(format!(
            "'{}' and '{}' have a conflicting target: '{}'",
            one.reference.name, other.reference.name, other.target
        )));
    }
    host_config_label(spec).map(drop)
}

/// The service's labels that tell the cluster how to treat its containers.
pub(super) fn labels_for_us(spec: &ServiceSpec) -> impl Iterator<Item = (&String, &String)> {
    let is_ours = |label: &str| label == labels::HOST_CONFIG || generic::resource(label).is_some();
    spec.labels.iter().filter(move |(label, _)| is_ours(label))
}

/// The parts of a container that may have templates, after these were expanded.
struct Expanded {
    env: Vec<String>,
    hostname: String,
    mounts: Vec<Value>,
}

impl Expanded {
    fn of(container: &ContainerSpec, context: &Context) -> Result<Self, String> {
        let env = container.env.iter().map(|entry| {
            let Some((name, value)) = entry.split_once('=') else {
                return Ok(entry.clone());
            };
            let value = context.expand(value);
            let value = value.map_err(|error| {
                format!(
                    "expanding env failed: expanding env {}: {error}",
                    quote(entry)
                )
            })?;
            Ok::<_, String>(format!("{name}={value}"))
        });
        let hostname = context.expand(&container.hostname);
        let mut targets = std::collections::BTreeSet::new();
        let mounts = container.mounts.iter().map(|mount| {
            let mount = expanded_mount(mount, context)?;
            let target = mount["Target"].as_str().unwrap_or_default().to_owned();
            match targets.contains(&target) {
                true => Err(format!("ContainerSpec: duplicate mount point: {target}")),
                false => {
                    targets.insert(target);
                    Ok(mount)
                }
            }
        });
        Ok(Self {
            env: env.collect::<Result<_, _>>()?,
            hostname: hostname.map_err(|error| format!("expanding hostname failed: {error}"))?,
            mounts: mounts.collect::<Result<_, _>>()?,
        })
    }
}

fn expanded_mount(mount: &Mount, context: &Context) -> Result<Value, String> {
    let expand = |what: &str, text: &str| {
        let expanded = context.expand(text);
        expanded.map_err(|error| {
            format!(
                "expanding mounts failed: expanding {what} {}: {error}",
                quote(text)
            )
        })
    };
    let expand_all = |what: &str, map: &BTreeMap<String, String>| {
        let map = map
            .iter()
            .map(|(key, value)| Ok::<_, String>((key.clone(), json!(expand(what, value)?))));
        map.collect::<Result<Map<_, _>, String>>()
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

fn check_mount(kind: &str, source: &str, target: &str) -> Result<(), String> {
    let is_windows = target
        .get(1..3)
        .is_some_and(|drive| drive == ":\\" || drive == ":/");
    if !target.starts_with('/') && !is_windows && kind != "npipe" {
        return Err(format!(
            "invalid mount target, must be an absolute path: {target}"
        ));
    }
    match kind {
        "bind" if !source.starts_with('/') && !is_windows => Err(format!(
            "invalid bind mount source, must be an absolute path: {source}"
        )),
        "volume" if source.starts_with('/') => Err(format!(
            "invalid volume mount source, must not be an absolute path: {source}"
        )),
        "tmpfs" if !source.is_empty() => {
            Err("invalid tmpfs source, source must be empty".to_owned())
        }
        "npipe" | "image" if source.is_empty() => {
            Err(format!("invalid {kind} source, source must not be empty"))
        }
        _ => Ok(()),
    }
}

/// An object within another. Clients may write names in any case.
fn member<'a>(
    object: &'a mut Map<String, Value>,
    name: &str,
) -> Option<&'a mut Map<String, Value>> {
    let mut members = object.iter_mut();
    let (_, value) = members.find(|(key, _)| key.eq_ignore_ascii_case(name))?;
    value.as_object_mut()
}

/// Replaces a member, whatever the case of its name.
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

fn labels_of(task: &TaskContext<'_>, spec: &ServiceSpec) -> BTreeMap<String, String> {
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
    let own = spec
        .labels
        .iter()
        .filter(|(label, _)| generic::resource(label).is_some());
    let of_container = spec.task.container.labels.iter();
    let own =
        own.chain(of_container.filter(|(label, _)| !crate::internal_objects::is_reserved(label)));
    // The scheduler reads generic resources there, as of any container.
    let reserved = spec.task.resources.reserved_generic.iter();
    let reserved =
        reserved.map(|(kind, amount)| (format!("{}{kind}", generic::PREFIX), amount.to_string()));
    let mut all: BTreeMap<_, _> = reserved.collect();
    all.extend(own.map(|(key, value)| (key.clone(), value.clone())));
    let of_task = [
        ("com.docker.swarm.node.id", task.node.id),
        (labels::SERVICE_ID, task.service_id),
        ("com.docker.swarm.service.name", task.service_name),
        ("com.docker.swarm.task", ""),
        ("com.docker.swarm.task.id", task.task_id),
        (labels::TASK_NAME, &task.name()),
        (labels::INGRESS, &ingress::write(&ingress)),
    ];
    all.extend(of_task.map(|(key, value)| (key.to_owned(), value.to_owned())));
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

/// Ports of the service lead from the managers to the task, which has any free port of its node for them.
fn bindings(ports: &[PortConfig], only_at: Option<IpAddr>) -> BTreeMap<String, Vec<Value>> {
    let mut bindings: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for port in ports {
        let number = match port.mode {
            PublishMode::Host if port.published > 0 => port.published.to_string(),
            PublishMode::Host | PublishMode::Ingress => String::new(),
        };
        let all = bindings.entry(key(port)).or_default();
        let binding = match only_at.filter(|_| port.mode == PublishMode::Ingress) {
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
        let Some(alone) = names.find(|name| matches!(*name, "host" | "none")) else {
            let endpoints = joined.iter();
            let endpoints =
                endpoints.map(|network| (network.target.clone(), endpoint(task, network)));
            return Ok(Self {
                mode,
                endpoints: endpoints.collect(),
            });
        };
        let refuse = |why: &str| Err(Rejected(format!("a service in the network {alone} {why}")));
        if joined.len() > 1 {
            return refuse("cannot be in other networks too");
        }
        if !task.ports.is_empty() {
            return refuse("cannot publish ports: leave the ports out");
        }
        Ok(Self {
            mode,
            endpoints: Map::new(),
        })
    }
}

fn endpoint(task: &TaskContext<'_>, network: &NetworkAttachment) -> Value {
    let mut endpoint = json!({});
    // Engines know no names in their own bridge.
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

/// Members of `HostConfig` that the spec decides.
const OF_SPEC: [&str; 6] = [
    "Binds",
    "LogConfig",
    "Mounts",
    "NetworkMode",
    "PortBindings",
    "RestartPolicy",
];

/// The members of `HostConfig` that a label of the service asks for.
fn host_config_label(spec: &ServiceSpec) -> Result<Map<String, Value>, ApiError> {
    let refuse = |why: &str| {
        let message = format!("the label {}: {why}", labels::HOST_CONFIG);
        Err(ApiError::bad_parameter(message))
    };
    let Some(text) = spec.labels.get(labels::HOST_CONFIG) else {
        return Ok(Map::new());
    };
    let Ok(Value::Object(members)) = serde_json::from_str(text) else {
        return refuse(r#"it is no JSON object, as in {"ShmSize":67108864}"#);
    };
    let is_of_spec = |name: &&String| OF_SPEC.iter().any(|field| field.eq_ignore_ascii_case(name));
    match members.keys().find(is_of_spec) {
        Some(name) => refuse(&format!(
            "{name} cannot be set there, because the service has options for it"
        )),
        None => Ok(members),
    }
}

/// Sets members. Lists are joined.
fn merge(host: &mut Map<String, Value>, members: Map<String, Value>) {
    for (name, value) in members {
        let known = host
            .keys()
            .find(|key| key.eq_ignore_ascii_case(&name))
            .cloned();
        let known = known.unwrap_or(name);
        match (host.get_mut(&known), value) {
            (Some(Value::Array(all)), Value::Array(more)) => all.extend(more),
            (_, value) => {
                host.insert(known, value);
            }
        }
    }
}
