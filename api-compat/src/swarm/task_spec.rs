//! A service's task template: container, resources, placement and restart policy.
//!
//! Source: swarmkit `manager/controlapi/service.go` and `api/defaults`.
//!
//! **Invariant**: durations and limits default to swarm mode's values.

use std::collections::BTreeMap;
use std::time::Duration;

use super::container_spec::{ContainerSpec, unknown};
use super::fields::Fields;
use crate::extensions::constraint::{Constraint, Key};
use crate::go::strconv::quote;
use crate::protocol::error::ApiError;

/// The task template of a service.
#[derive(Debug, Clone, PartialEq)]
pub struct TaskSpec {
    /// The container.
    pub container: ContainerSpec,
    /// CPU, memory and other resources.
    pub resources: Resources,
    /// When to replace a task that has exited.
    pub restart: RestartPolicy,
    /// Where tasks may run.
    pub placement: Placement,
    /// The networks that tasks join.
    pub networks: Vec<NetworkAttachment>,
    /// Incremented to replace all tasks without any other change.
    pub force_update: u64,
    /// The log driver; `None` for the swarm's default, or else the engine's.
    pub log_driver: Option<LogDriver>,
}

/// The resources of a task. 0 means none reserved, or no limit.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Resources {
    /// The CPU limit in billionths of a CPU.
    pub limit_cpu_nanos: u64,
    /// The memory limit in bytes.
    pub limit_memory_bytes: u64,
    /// The maximum number of processes.
    pub limit_pids: u64,
    /// The CPU reservation in billionths of a CPU.
    pub reserved_cpu_nanos: u64,
    /// The memory reservation in bytes.
    pub reserved_memory_bytes: u64,
    /// Reserved generic resources, such as `gpu`: amounts by kind.
    pub reserved_generic: BTreeMap<String, u64>,
}

/// When to replace a task that has exited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestartPolicy {
    /// The condition for a restart.
    pub condition: RestartCondition,
    /// The delay before a restart.
    pub delay: Duration,
    /// The maximum number of restarts; 0 means unlimited.
    pub max_attempts: u64,
    /// The window in which restarts count towards the limit; zero means unbounded.
    pub window: Duration,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            condition: RestartCondition::Any,
            delay: Duration::from_secs(5),
            max_attempts: 0,
            window: Duration::ZERO,
        }
    }
}

/// The condition under which a task is restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartCondition {
    /// Never.
    None,
    /// After a failure.
    OnFailure,
    /// After any exit.
    Any,
}

/// Where the tasks of a service may run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Placement {
    /// The constraints as sent, such as `node.labels.zone == b`. Each is valid for [`Constraint::parse`], and all must
    /// be satisfied.
    pub constraints: Vec<String>,
    /// The labels to spread tasks over, such as `node.labels.zone`, in order of precedence.
    pub spread_over: Vec<String>,
    /// The maximum number of tasks per node; 0 means unlimited.
    pub max_replicas_per_node: u64,
    /// Platforms of the image. Empty means any.
    pub platforms: Vec<Platform>,
}

/// A platform that an image was built for. An empty field means any.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Platform {
    /// `amd64`, `x86_64`, `arm64` …
    pub architecture: String,
    /// `linux` or `windows`.
    pub os: String,
}

/// A network that tasks join.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkAttachment {
    /// Name or ID of the network.
    pub target: String,
    /// DNS aliases in addition to the service name.
    pub aliases: Vec<String>,
    /// Options for the network's driver.
    pub driver_options: BTreeMap<String, String>,
}

/// A log driver with its options.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogDriver {
    /// The name.
    pub name: String,
    /// The options.
    pub options: BTreeMap<String, String>,
}

impl TaskSpec {
    pub(super) fn read(task: &Fields<'_>) -> Result<Self, ApiError> {
        let runtime = task.text("Runtime")?;
        if !matches!(&*runtime, "" | "container") {
            return Err(ApiError::not_implemented(format!(
                "services with the runtime {} are not supported: use the container runtime",
                quote(&runtime)
            )));
        }
        let container = task.object("ContainerSpec")?;
        if !container.is_present() {
            return Err(ApiError::bad_parameter(
                "mismatched Runtime and *Spec fields",
            ));
        }
        let log_driver = task.object("LogDriver")?;
        Ok(Self {
            container: ContainerSpec::read(&container)?,
            resources: Resources::read(&task.object("Resources")?)?,
            restart: RestartPolicy::read(&task.object("RestartPolicy")?)?,
            placement: Placement::read(&task.object("Placement")?)?,
            networks: task.objects("Networks", NetworkAttachment::read)?,
            force_update: task.count("ForceUpdate")?,
            log_driver: match log_driver.is_present() {
                true => Some(LogDriver {
                    name: log_driver.text("Name")?,
                    options: log_driver.map("Options")?,
                }),
                false => None,
            },
        })
    }

    /// Returns true if updating to `new` replaces tasks. A placement change alone does not: constraint enforcement
    /// evicts tasks from nodes that no longer match.
    pub(super) fn is_replaced_by(&self, new: &Self) -> bool {
        let Self {
            container,
            resources,
            restart,
            placement: _,
            networks,
            force_update,
            log_driver,
        } = self;
        *container != new.container
            || *resources != new.resources
            || *restart != new.restart
            || *networks != new.networks
            || *force_update != new.force_update
            || *log_driver != new.log_driver
    }
}

impl Resources {
    fn read(resources: &Fields<'_>) -> Result<Self, ApiError> {
        let limits = resources.object("Limits")?;
        let reserved = resources.object("Reservations")?;
        let generic = reserved.objects("GenericResources", |resource| {
            let discrete = resource.object("DiscreteResourceSpec")?;
            let named = resource.object("NamedResourceSpec")?;
            match named.is_present() {
                true => Ok((named.text("Kind")?, 1)),
                false => Ok((discrete.text("Kind")?, discrete.count("Value")?)),
            }
        })?;
        let mut reserved_generic = BTreeMap::new();
        for (kind, amount) in generic {
            let all: &mut u64 = reserved_generic.entry(kind).or_default();
            *all = all.saturating_add(amount);
        }
        Ok(Self {
            limit_cpu_nanos: cpu_nanos(&limits)?,
            limit_memory_bytes: memory_bytes(&limits)?,
            // A negative number means no limit.
            limit_pids: u64::try_from(limits.int("Pids")?).unwrap_or_default(),
            reserved_cpu_nanos: cpu_nanos(&reserved)?,
            reserved_memory_bytes: memory_bytes(&reserved)?,
            reserved_generic,
        })
    }
}

fn cpu_nanos(resources: &Fields<'_>) -> Result<u64, ApiError> {
    let nanos = resources.int("NanoCPUs")?;
    match u64::try_from(nanos) {
        Ok(nanos @ (0 | 1_000_000..)) => Ok(nanos),
        _ => Err(ApiError::bad_parameter(format!(
            "invalid cpu value {}: Must be at least 0.001",
            nanos as f64 / 1e9
        ))),
    }
}

fn memory_bytes(resources: &Fields<'_>) -> Result<u64, ApiError> {
    let bytes = resources.int("MemoryBytes")?;
    match u64::try_from(bytes) {
        Ok(bytes @ (0 | 0x40_0000..)) => Ok(bytes),
        _ => Err(ApiError::bad_parameter(format!(
            "invalid memory value {bytes}: Must be at least 4MiB"
        ))),
    }
}

impl RestartPolicy {
    fn read(policy: &Fields<'_>) -> Result<Self, ApiError> {
        let default = Self::default();
        Ok(Self {
            condition: match &*policy.text("Condition")? {
                "" | "any" => RestartCondition::Any,
                "none" => RestartCondition::None,
                "on-failure" => RestartCondition::OnFailure,
                other => {
                    let message = format!("invalid RestartCondition: {}", quote(other));
                    return Err(ApiError::bad_parameter(message));
                }
            },
            delay: policy
                .duration("Delay", "TaskSpec: restart-delay cannot be negative")?
                .unwrap_or(default.delay),
            max_attempts: policy.count("MaxAttempts")?,
            window: policy
                .duration("Window", "TaskSpec: restart-window cannot be negative")?
                .unwrap_or_default(),
        })
    }
}

impl Placement {
    /// Returns the labels over whose values the tasks are spread: each a [`Key::NodeLabel`] or a [`Key::EngineLabel`].
    pub fn spread_keys(&self) -> impl Iterator<Item = Key> {
        self.spread_over.iter().filter_map(|text| spread_key(text))
    }

    fn read(placement: &Fields<'_>) -> Result<Self, ApiError> {
        let constraints = placement.strings("Constraints")?;
        constraints
            .iter()
            .try_for_each(|text| check_constraint(text))?;
        let spread_over = placement.objects("Preferences", |preference| {
            let label = preference.object("Spread")?.text("SpreadDescriptor")?;
            match spread_key(&label) {
                Some(_) => Ok(label),
                None => Err(unknown(
                    "placement preference",
                    &label,
                    "spread=node.labels.NAME or spread=engine.labels.NAME",
                )),
            }
        })?;
        Ok(Self {
            constraints,
            spread_over,
            max_replicas_per_node: placement.count("MaxReplicas")?,
            platforms: placement.objects("Platforms", |platform| {
                Ok(Platform {
                    architecture: platform.text("Architecture")?,
                    os: platform.text("OS")?,
                })
            })?,
        })
    }
}

fn check_constraint(text: &str) -> Result<(), ApiError> {
    if !text.contains("==") && !text.contains("!=") {
        return Err(ApiError::bad_parameter(
            "constraint expected one operator from ==, !=",
        ));
    }
    match Constraint::parse(text) {
        Ok(_) => Ok(()),
        Err(error) => Err(ApiError::bad_parameter(error.to_string())),
    }
}

fn spread_key(text: &str) -> Option<Key> {
    if text.contains(['=', '!']) {
        return None;
    }
    // Spread keys use the constraint syntax. The value is irrelevant.
    let key = Constraint::parse(&format!("{text}==x")).ok()?.key().clone();
    matches!(key, Key::NodeLabel(_) | Key::EngineLabel(_)).then_some(key)
}

impl NetworkAttachment {
    pub(super) fn read(network: &Fields<'_>) -> Result<Self, ApiError> {
        Ok(Self {
            target: network.text("Target")?,
            aliases: network.strings("Aliases")?,
            driver_options: network.map("DriverOpts")?,
        })
    }
}
