//! Parses and validates service specs, applying swarm mode's defaults.
//!
//! Source: swarmkit `manager/controlapi/service.go`, moby 28.5.2 `daemon/cluster/convert/service.go`.
//!
//! **Invariant**: an engine in swarm mode would accept every spec that parses.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::container_spec::unknown;
use super::depends_on::{self, Dependency};
use super::fields::Fields;
use super::ingress_spec::{self, IngressSpec};
use super::task_spec::{NetworkAttachment, TaskSpec};
use super::{container_body, names};
use crate::extensions::labels;
use crate::extensions::scoped_socket;
use crate::extensions::values;
use crate::go::strconv::quote;
use crate::protocol::error::ApiError;

/// The spec of a service.
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceSpec {
    /// The name. If it is empty on create, the cluster generates one.
    pub name: String,
    /// The labels.
    pub labels: BTreeMap<String, String>,
    /// The scheduling mode.
    pub mode: Mode,
    /// How tasks are replaced when the spec changes.
    pub update: UpdateConfig,
    /// How tasks are replaced during a rollback.
    pub rollback: UpdateConfig,
    /// How the service name resolves.
    pub endpoint_mode: EndpointMode,
    /// Published ports.
    pub ports: Vec<PortConfig>,
    /// The task template.
    pub task: TaskSpec,
}

/// The scheduling mode of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// A fixed number of tasks on any nodes.
    Replicated {
        /// The number of tasks.
        replicas: u64,
    },
    /// One task on every eligible node.
    Global,
    /// A job that runs until a fixed number of tasks have completed.
    ReplicatedJob {
        /// The maximum number of concurrent tasks.
        max_concurrent: u64,
        /// The number of tasks that must complete.
        total: u64,
    },
    /// A job that runs one task to completion on every eligible node.
    GlobalJob,
}

impl Mode {
    /// Returns the mode's name in filters and in the CLI.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Replicated { .. } => "replicated",
            Self::Global => "global",
            Self::ReplicatedJob { .. } => "replicated-job",
            Self::GlobalJob => "global-job",
        }
    }

    /// Returns true if tasks run to completion.
    pub const fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob { .. } | Self::GlobalJob)
    }

    /// Returns true for one task on every node.
    pub const fn is_global(self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob)
    }
}

/// How the tasks of a service are replaced.
#[derive(Debug, Clone, PartialEq)]
pub struct UpdateConfig {
    /// The number of slots that are replaced at once. 0 means all.
    pub parallelism: u64,
    /// The delay after each slot.
    pub delay: Duration,
    /// The action to take if too many new tasks fail.
    pub failure_action: FailureAction,
    /// How long each new task is monitored for failure after it starts.
    pub monitor: Duration,
    /// The fraction of slots that may fail, from 0 to 1.
    pub max_failure_ratio: f64,
    /// Whether the old task stops before the new one starts.
    pub order: UpdateOrder,
}

impl Default for UpdateConfig {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Duration::ZERO,
            failure_action: FailureAction::Pause,
            monitor: Duration::from_secs(5),
            max_failure_ratio: 0.0,
            order: UpdateOrder::StopFirst,
        }
    }
}

/// The action to take when an update fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureAction {
    /// Pauses the update.
    Pause,
    /// Continues the update.
    Continue,
    /// Rolls back to the previous spec.
    Rollback,
}

/// The order in which a task is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateOrder {
    /// The old task stops before the new one starts.
    StopFirst,
    /// The new task runs before the old one stops.
    StartFirst,
}

/// How a service name resolves to its tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EndpointMode {
    /// To a virtual IP that load-balances across the tasks.
    #[default]
    VirtualIp,
    /// To the addresses of the tasks.
    DnsRoundRobin,
}

/// A published port.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PortConfig {
    /// The name, which has no effect.
    pub name: String,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
    /// The port in the container.
    pub target: u16,
    /// The port that clients use. 0 lets the cluster choose.
    pub published: u16,
    /// Where the port is published.
    pub mode: PublishMode,
}

/// Where a port is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub enum PublishMode {
    /// On the ingress load balancer, which routes to all tasks.
    #[default]
    Ingress,
    /// On the node of each task.
    Host,
}

/// The maximum number of tasks per service, so that a typo cannot fill the Raft log.
const TASKS_MAX: u64 = 100_000;

impl ServiceSpec {
    /// Parses the spec of a create or update request. Applies swarm mode's validation with its error messages,
    /// and also rejects settings that would have no effect.
    pub fn parse(json: &str) -> Result<Self, ApiError> {
        let spec = Fields::parse(json, "ServiceSpec")?;
        let name = spec.text("Name")?;
        if !name.is_empty() {
            names::check_service(&name)?;
        }
        let mode = Mode::read(&spec.object("Mode")?)?;
        let endpoint = spec.object("EndpointSpec")?;
        let mut task = TaskSpec::read(&spec.object("TaskTemplate")?)?;
        if task.networks.is_empty() {
            // API 1.24 clients send networks at the top level.
            task.networks = spec.objects("Networks", NetworkAttachment::read)?;
        }
        let read = Self {
            labels: spec.map("Labels")?,
            update: UpdateConfig::read(&spec, "update", mode)?,
            rollback: UpdateConfig::read(&spec, "rollback", mode)?,
            endpoint_mode: EndpointMode::read(&endpoint)?,
            ports: endpoint.objects("Ports", PortConfig::read)?,
            name,
            mode,
            task,
        };
        read.check_ports()?;
        IngressSpec::read(&read.labels, &read.ports)?;
        read.check_labels()?;
        read.check_exclusive()?;
        container_body::check(&read)?;
        super::schedule::check(&read)?;
        Ok(read)
    }

    /// Returns true if updating to `new` replaces tasks. Changes to placement, replicas, ordinary service labels and
    /// the update config do not.
    pub fn is_replaced_by(&self, new: &Self) -> bool {
        let sorted = |ports: &[PortConfig]| {
            let mut ports = ports.to_vec();
            ports.sort();
            ports
        };
        self.task.is_replaced_by(&new.task)
            || self.endpoint_mode != new.endpoint_mode
            || self.entry().proxy_protocol != new.entry().proxy_protocol
            || sorted(&self.ports) != sorted(&new.ports)
            || container_body::container_affecting_labels(self)
                .ne(container_body::container_affecting_labels(new))
    }

    /// Returns true for a job without a schedule, such as a migration. It runs with each update.
    pub fn runs_once(&self) -> bool {
        self.mode.is_job() && !self.labels.contains_key(labels::SCHEDULE)
    }

    /// Rejects an update that changes the name or mode, which are immutable.
    pub fn check_change(&self, new: &Self) -> Result<(), ApiError> {
        if self.mode.name() != new.mode.name() {
            return Err(ApiError::not_implemented(
                "service mode change is not allowed",
            ));
        }
        match self.name == new.name {
            true => Ok(()),
            false => Err(ApiError::not_implemented(
                "renaming services is not supported",
            )),
        }
    }

    /// Returns true if the service or its containers have the label [`labels::SOCKET`].
    pub fn limits_socket(&self) -> bool {
        self.labels.contains_key(labels::SOCKET)
            || self.task.container.labels.contains_key(labels::SOCKET)
    }

    fn check_ports(&self) -> Result<(), ApiError> {
        let reject = |reason: &str| Err(ApiError::bad_parameter(format!("EndpointSpec: {reason}")));
        let mut seen = BTreeSet::new();
        for port in &self.ports {
            if self.endpoint_mode == EndpointMode::DnsRoundRobin
                && port.mode == PublishMode::Ingress
            {
                return reject("port published with ingress mode can't be used with dnsrr mode");
            }
            if port.published != 0 && !seen.insert((port.published, &port.protocol)) {
                return reject("duplicate published ports provided");
            }
        }
        Ok(())
    }

    fn check_labels(&self) -> Result<(), ApiError> {
        let container_labels = &self.task.container.labels;
        let mut all = self.labels.keys().chain(container_labels.keys());
        all.try_for_each(|label| labels::check_of_service(label))?;
        let mut all = self.labels.iter().chain(container_labels);
        all.try_for_each(|(label, value)| scoped_socket::check_label(label, value))?;
        depends_on::read(&self.name, &self.labels)?;
        super::pre_deploy::command(self)?;
        let mut service_only = ingress_spec::LABELS
            .into_iter()
            .chain([labels::DEPENDS_ON, labels::PRE_DEPLOY]);
        if let Some(label) = service_only.find(|label| container_labels.contains_key(*label)) {
            return Err(ApiError::bad_parameter(format!(
                "the label {label} belongs on the service, not on its containers: use --label, or deploy.labels in a stack file"
            )));
        }
        ingress_spec::drain(&self.labels).map(drop)
    }

    fn check_exclusive(&self) -> Result<(), ApiError> {
        let label = labels::EXCLUSIVE;
        let mut values = self.exclusive_labels();
        if let Some(value) = values.find(|value| values::boolean(value).is_none()) {
            return Err(ApiError::bad_parameter(format!(
                "label {label}: `{value}` must be `true` or `false`"
            )));
        }
        for (name, config) in [("update", &self.update), ("rollback", &self.rollback)] {
            if config.order == UpdateOrder::StartFirst && self.is_exclusive() {
                return Err(ApiError::bad_parameter(format!(
                    "the label {label} conflicts with the {name} order start-first, which runs two tasks at once: \
                     use --{name}-order stop-first, or remove the label"
                )));
            }
        }
        Ok(())
    }

    /// Returns true if a slot must never run two tasks at once. The label may be on the service or on its containers.
    pub fn is_exclusive(&self) -> bool {
        let mut values = self.exclusive_labels();
        values.any(|value| values::boolean(value) == Some(true))
    }

    /// Returns true if a label says whether the service is exclusive.
    pub fn has_exclusive_label(&self) -> bool {
        self.exclusive_labels().next().is_some()
    }

    fn exclusive_labels(&self) -> impl Iterator<Item = &String> {
        let both = [&self.labels, &self.task.container.labels].into_iter();
        both.filter_map(|labels| labels.get(labels::EXCLUSIVE))
    }

    /// Returns the services that this one depends on.
    pub fn dependencies(&self) -> Vec<Dependency> {
        depends_on::read(&self.name, &self.labels).unwrap_or_default()
    }

    /// Returns the ingress configuration.
    pub fn entry(&self) -> IngressSpec {
        IngressSpec::read(&self.labels, &self.ports).unwrap_or_default()
    }

    /// How long a task's connections may drain before it stops.
    pub fn drain(&self) -> Duration {
        ingress_spec::drain(&self.labels).unwrap_or(ingress_spec::DEFAULT_DRAIN)
    }
}

/// Returns true if an update from `old` to `new` replaces tasks. Specs that fail to parse are compared as strings.
pub fn replaces_tasks(old: &str, new: &str) -> bool {
    match (ServiceSpec::parse(old), ServiceSpec::parse(new)) {
        (Ok(old), Ok(new)) => old.is_replaced_by(&new),
        _ => old != new,
    }
}

impl Mode {
    fn read(mode: &Fields<'_>) -> Result<Self, ApiError> {
        let replicated = mode.object("Replicated")?;
        let job = mode.object("ReplicatedJob")?;
        let is_global = mode.object("Global")?.is_present();
        let is_global_job = mode.object("GlobalJob")?.is_present();
        let given = [
            replicated.is_present(),
            job.is_present(),
            is_global,
            is_global_job,
        ];
        if given.into_iter().filter(|is_present| *is_present).count() > 1 {
            return Err(ApiError::bad_parameter(
                "must specify only one service mode",
            ));
        }
        if is_global {
            return Ok(Self::Global);
        }
        if is_global_job {
            return Ok(Self::GlobalJob);
        }
        if job.is_present() {
            let max_concurrent =
                task_count(&job, "MaxConcurrent", "Maximum concurrent jobs")?.unwrap_or(1);
            let total = task_count(&job, "TotalCompletions", "Total completed jobs")?;
            return Ok(Self::ReplicatedJob {
                max_concurrent,
                total: total.unwrap_or(max_concurrent),
            });
        }
        let replicas = task_count(&replicated, "Replicas", "Number of replicas")?;
        Ok(Self::Replicated {
            replicas: replicas.unwrap_or(1),
        })
    }
}

/// Reads an optional task count.
fn task_count(mode: &Fields<'_>, field: &str, what: &str) -> Result<Option<u64>, ApiError> {
    match mode.optional_count(field)? {
        // Clients wrap a negative number around to a large unsigned one.
        Some(count) if i64::try_from(count).is_err() => Err(ApiError::bad_parameter(format!(
            "{what} must be non-negative"
        ))),
        Some(count) if count > TASKS_MAX => Err(ApiError::bad_parameter(format!(
            "{what} must not be more than {TASKS_MAX}"
        ))),
        count => Ok(count),
    }
}

impl UpdateConfig {
    fn read(spec: &Fields<'_>, kind: &str, mode: Mode) -> Result<Self, ApiError> {
        let config = spec.object(if kind == "update" {
            "UpdateConfig"
        } else {
            "RollbackConfig"
        })?;
        if !config.is_present() {
            return Ok(Self::default());
        }
        if mode.is_job() {
            let article = if kind == "update" { "an" } else { "a" };
            let message = format!("Jobs may not have {article} {kind} config");
            return Err(ApiError::bad_parameter(message));
        }
        let reject = |reason: String| Err(ApiError::bad_parameter(reason));
        let negative = |field: &str| format!("TaskSpec: {kind}-{field} cannot be negative");
        let max_failure_ratio = config.ratio("MaxFailureRatio")?;
        if !(0.0..=1.0).contains(&max_failure_ratio) {
            return reject(format!(
                "TaskSpec: {kind}-maxfailureratio cannot be less than 0 or bigger than 1"
            ));
        }
        let monitor = config.duration("Monitor", &negative("monitor"))?;
        Ok(Self {
            parallelism: config.count("Parallelism")?,
            delay: config
                .duration("Delay", &negative("delay"))?
                .unwrap_or_default(),
            failure_action: match &*config.text("FailureAction")? {
                "" | "pause" => FailureAction::Pause,
                "continue" => FailureAction::Continue,
                "rollback" => FailureAction::Rollback,
                other => return reject(format!("unrecognized update failure action {other}")),
            },
            monitor: monitor
                .filter(|monitor| !monitor.is_zero())
                .unwrap_or(Self::default().monitor),
            max_failure_ratio,
            order: match &*config.text("Order")? {
                "" | "stop-first" => UpdateOrder::StopFirst,
                "start-first" => UpdateOrder::StartFirst,
                other => return reject(format!("unrecognized update order {other}")),
            },
        })
    }
}

impl EndpointMode {
    fn read(endpoint: &Fields<'_>) -> Result<Self, ApiError> {
        match &*endpoint.text("Mode")? {
            "" | "vip" => Ok(Self::VirtualIp),
            "dnsrr" => Ok(Self::DnsRoundRobin),
            other => Err(ApiError::bad_parameter(format!(
                "invalid resolution mode: {}",
                quote(other)
            ))),
        }
    }
}

impl PortConfig {
    fn read(port: &Fields<'_>) -> Result<Self, ApiError> {
        let number = |field: &str| {
            let number = port.count(field)?;
            u16::try_from(number).map_err(|_| {
                ApiError::bad_parameter(format!(
                    "{field} of a published port is {number}: the maximum is 65535"
                ))
            })
        };
        let target = number("TargetPort")?;
        if target == 0 {
            return Err(ApiError::bad_parameter(
                "a published port must specify a target port",
            ));
        }
        let protocol = port.text("Protocol")?.to_ascii_lowercase();
        Ok(Self {
            name: port.text("Name")?,
            protocol: match &*protocol {
                "" => "tcp".to_owned(),
                "tcp" | "udp" | "sctp" => protocol,
                _ => return Err(unknown("port protocol", &protocol, "tcp, udp or sctp")),
            },
            target,
            published: number("PublishedPort")?,
            mode: match &*port.text("PublishMode")?.to_ascii_lowercase() {
                "" | "ingress" => PublishMode::Ingress,
                "host" => PublishMode::Host,
                other => return Err(unknown("publish mode", other, "ingress or host")),
            },
        })
    }
}
