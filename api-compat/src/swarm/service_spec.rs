//! The spec of a service: what a client wants of it, with the defaults of swarm mode for what it left out.
//!
//! Source: swarmkit `manager/controlapi/service.go`, moby 28.5.2 `daemon/cluster/convert/service.go`.
//!
//! **Invariant**: a spec that exists is one that an engine in swarm mode accepts.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::container_spec::unknown;
use super::depends_on::{self, Dependency};
use super::entry_spec::{self, EntrySpec};
use super::fields::Fields;
use super::task_spec::{NetworkAttachment, TaskSpec};
use super::{container_body, names};
use crate::error::ApiError;
use crate::go_text::quote;
use crate::{labels, lenient};

/// The spec of a service.
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceSpec {
    /// Its name. Empty if the client gave none at create: then the cluster makes one up.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// The number of tasks.
    pub mode: Mode,
    /// How tasks are replaced when the spec changes.
    pub update: UpdateConfig,
    /// How tasks are replaced when the service goes back to its previous spec.
    pub rollback: UpdateConfig,
    /// How other containers reach it by its name.
    pub endpoint_mode: EndpointMode,
    /// Published ports.
    pub ports: Vec<PortConfig>,
    /// What its tasks run.
    pub task: TaskSpec,
}

/// The number of tasks of a service, and whether they end by themselves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// So many tasks, anywhere.
    Replicated {
        /// The number of tasks.
        replicas: u64,
    },
    /// One task on every node that fits.
    Global,
    /// Tasks that run until so many of them have completed.
    ReplicatedJob {
        /// Limit for the tasks that run at once.
        max_concurrent: u64,
        /// The number of tasks that must complete.
        total: u64,
    },
    /// One task on every node that fits, which runs until it has completed.
    GlobalJob,
}

impl Mode {
    /// The mode's name in filters and in the CLI.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Replicated { .. } => "replicated",
            Self::Global => "global",
            Self::ReplicatedJob { .. } => "replicated-job",
            Self::GlobalJob => "global-job",
        }
    }

    /// Returns true if its tasks are to end by themselves.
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
    /// The pause after each slot.
    pub delay: Duration,
    /// What follows if too many new tasks fail.
    pub failure_action: FailureAction,
    /// The time after its start in which a new task's end counts as a failure of the update.
    pub monitor: Duration,
    /// The share of the slots that may fail, from 0 to 1.
    pub max_failure_ratio: f64,
    /// Whether the old or the new task comes first.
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

/// What follows if too many tasks of an update fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureAction {
    /// The update stops where it is.
    Pause,
    /// The update goes on.
    Continue,
    /// The service goes back to its previous spec.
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

/// How the name of a service leads to its tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EndpointMode {
    /// To one address, behind which the tasks take turns.
    #[default]
    VirtualIp,
    /// To the addresses of the tasks.
    DnsRoundRobin,
}

/// A published port.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PortConfig {
    /// Its name, which has no effect.
    pub name: String,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
    /// The port in the container.
    pub target: u16,
    /// The port that clients use. 0 lets the cluster choose.
    pub published: u16,
    /// Where clients reach it.
    pub mode: PublishMode,
}

/// Where a published port is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub enum PublishMode {
    /// On the entry point, which leads to all tasks.
    #[default]
    Ingress,
    /// On the node of each task.
    Host,
}

/// The time that open connections have before a task stops, unless the service's label says another.
const DRAIN: Duration = Duration::from_secs(10);

/// Limit for the tasks of one service. A slip of the finger must not fill the log.
const TASKS_MAX: u64 = 100_000;

impl ServiceSpec {
    /// Reads the spec of a create or an update. Refuses what swarm mode refuses, in its words, and what would have no effect here.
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
            // Where clients of API 1.24 have them.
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
        EntrySpec::read(&read.labels, &read.ports)?;
        read.check_labels()?;
        read.check_exclusive()?;
        container_body::check(&read)?;
        super::schedule::check(&read)?;
        Ok(read)
    }

    /// Returns true if tasks must be replaced when this spec becomes `new`. Placement, replicas, labels of the service and the way
    /// of updates touch no task.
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
            || container_body::labels_for_us(self).ne(container_body::labels_for_us(new))
    }

    /// Refuses to make a service of this spec one of `new`, if they differ in what only a create decides.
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

    fn check_ports(&self) -> Result<(), ApiError> {
        let refuse = |why: &str| Err(ApiError::bad_parameter(format!("EndpointSpec: {why}")));
        let mut seen = BTreeSet::new();
        for port in &self.ports {
            if self.endpoint_mode == EndpointMode::DnsRoundRobin
                && port.mode == PublishMode::Ingress
            {
                return refuse("port published with ingress mode can't be used with dnsrr mode");
            }
            if port.published != 0 && !seen.insert((port.published, &port.protocol)) {
                return refuse("duplicate published ports provided");
            }
        }
        Ok(())
    }

    fn check_labels(&self) -> Result<(), ApiError> {
        let of_container = &self.task.container.labels;
        let mut all = self.labels.keys().chain(of_container.keys());
        all.try_for_each(|label| labels::check_of_service(label))?;
        depends_on::read(&self.name, &self.labels)?;
        let mut of_service = entry_spec::LABELS.into_iter().chain([labels::DEPENDS_ON]);
        if let Some(label) = of_service.find(|label| of_container.contains_key(*label)) {
            return Err(ApiError::bad_parameter(format!(
                "the label {label} belongs on the service, not on its containers: use --label, or deploy.labels in a stack file"
            )));
        }
        match self.labels.get(labels::DRAIN) {
            Some(text) if lenient::duration(text).is_none() => {
                Err(ApiError::bad_parameter(format!(
                    "the label {}={text} must be a time such as 30s",
                    labels::DRAIN
                )))
            }
            _ => Ok(()),
        }
    }

    fn check_exclusive(&self) -> Result<(), ApiError> {
        let label = labels::EXCLUSIVE;
        let mut values = self.exclusive_labels();
        if let Some(value) = values.find(|value| lenient::boolean(value).is_none()) {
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
        values.any(|value| lenient::boolean(value) == Some(true))
    }

    fn exclusive_labels(&self) -> impl Iterator<Item = &String> {
        let both = [&self.labels, &self.task.container.labels].into_iter();
        both.filter_map(|labels| labels.get(labels::EXCLUSIVE))
    }

    /// The services that it waits for.
    pub fn dependencies(&self) -> Vec<Dependency> {
        depends_on::read(&self.name, &self.labels).unwrap_or_default()
    }

    /// Its wishes for the entry point.
    pub fn entry(&self) -> EntrySpec {
        EntrySpec::read(&self.labels, &self.ports).unwrap_or_default()
    }

    /// The time that the open connections of a task have before it stops.
    pub fn drain(&self) -> Duration {
        let label = self.labels.get(labels::DRAIN);
        label
            .and_then(|text| lenient::duration(text))
            .unwrap_or(DRAIN)
    }
}

/// Returns true if an update from one spec to another replaces tasks. A spec that cannot be read is another one.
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
        let is_global = mode.object("Global")?.is_given();
        let is_global_job = mode.object("GlobalJob")?.is_given();
        let given = [
            replicated.is_given(),
            job.is_given(),
            is_global,
            is_global_job,
        ];
        if given.into_iter().filter(|is_given| *is_given).count() > 1 {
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
        if job.is_given() {
            let max_concurrent =
                tasks(&job, "MaxConcurrent", "Maximum concurrent jobs")?.unwrap_or(1);
            let total = tasks(&job, "TotalCompletions", "Total completed jobs")?;
            return Ok(Self::ReplicatedJob {
                max_concurrent,
                total: total.unwrap_or(max_concurrent),
            });
        }
        let replicas = tasks(&replicated, "Replicas", "Number of replicas")?;
        Ok(Self::Replicated {
            replicas: replicas.unwrap_or(1),
        })
    }
}

/// A number of tasks, if it is given.
fn tasks(mode: &Fields<'_>, field: &str, what: &str) -> Result<Option<u64>, ApiError> {
    match mode.count_if_given(field)? {
        // What clients make of a negative number.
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
        if !config.is_given() {
            return Ok(Self::default());
        }
        if mode.is_job() {
            let article = if kind == "update" { "an" } else { "a" };
            let message = format!("Jobs may not have {article} {kind} config");
            return Err(ApiError::bad_parameter(message));
        }
        let refuse = |why: String| Err(ApiError::bad_parameter(why));
        let negative = |field: &str| format!("TaskSpec: {kind}-{field} cannot be negative");
        let max_failure_ratio = config.ratio("MaxFailureRatio")?;
        if !(0.0..=1.0).contains(&max_failure_ratio) {
            return refuse(format!(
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
                other => return refuse(format!("unrecognized update failure action {other}")),
            },
            monitor: monitor
                .filter(|monitor| !monitor.is_zero())
                .unwrap_or(Self::default().monitor),
            max_failure_ratio,
            order: match &*config.text("Order")? {
                "" | "stop-first" => UpdateOrder::StopFirst,
                "start-first" => UpdateOrder::StartFirst,
                other => return refuse(format!("unrecognized update order {other}")),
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
                    "{field} of a published port is {number}: ports end at 65535"
                ))
            })
        };
        let target = number("TargetPort")?;
        if target == 0 {
            return Err(ApiError::bad_parameter(
                "a published port must say which port of the container it leads to",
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
