//! Parses a service's autoscaling labels.
//!
//! **Invariant**: a parsed spec has at least one target, and all its targets are measurable.

use std::time::Duration;

use api_compat::extensions::labels::SCALE;
use api_compat::extensions::values as lenient;
use api_compat::swarm::service_spec::{Mode, PublishMode, ServiceSpec};
use derive_more::Display;

/// The label suffixes.
const OPTIONS: [&str; 6] = ["", ".cpu", ".connections", ".requests", ".calm", ".mode"];
/// The default CPU target, in percent.
const DEFAULT_CPU_PERCENT: f64 = 70.0;
/// The default stabilisation window.
const DEFAULT_STABILISATION: Duration = Duration::from_secs(300);
/// The maximum replica count. It is bounded because each added replica is planned individually.
const MAX_REPLICAS: u64 = 1000;

/// A service's autoscaling configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct ScaleSpec {
    /// The minimum replica count.
    pub min: u64,
    /// The maximum replica count.
    pub max: u64,
    /// The target load per replica, for each metric.
    pub targets: Vec<(Measure, f64)>,
    /// The stabilisation window: how long a peak delays scaling down.
    pub stabilisation: Duration,
    /// Advisory mode: decisions are reported but not applied.
    pub is_advice: bool,
}

/// A load metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
pub enum Measure {
    /// Cores in use.
    #[display("cores")]
    Cpu,
    /// Open ingress connections. In HTTP mode, requests in progress.
    #[display("connections")]
    Connections,
    /// New connections a second. In HTTP mode, requests.
    #[display("requests a second")]
    Requests,
}

/// Why a service's autoscaling labels cannot work.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScaleSpecError {
    /// This label is on the service's containers.
    #[error(
        "the label {0} belongs on the service, not on its containers: use --label, or deploy.labels in a stack file"
    )]
    OnContainers(String),
    /// The label with this suffix is not an option.
    #[error("the label {SCALE}{0} would have no effect: the options of {SCALE} are {known}", known = OPTIONS[1..].join(", "))]
    UnknownOption(String),
    /// The label with this suffix is set, but the range is not.
    #[error("the label {SCALE}{0} needs a range: add a label such as {SCALE}=2-10")]
    MissingRange(String),
    /// A value is malformed.
    #[error("the label {label}={value} must be {expected}")]
    InvalidValue {
        /// The label.
        label: String,
        /// Its value.
        value: String,
        /// The valid form.
        expected: String,
    },
    /// The service is global or a job.
    #[error(
        "the label {SCALE} needs a replicated service: remove the label from global services and jobs"
    )]
    NotReplicated,
    /// The service reserves no resources.
    #[error(
        "the label {SCALE} needs a reservation, to know how many replicas fit: add --reserve-cpu, or resources.reservations in a stack file"
    )]
    NoReservation,
    /// A CPU target has neither a reservation nor a limit to refer to.
    #[error(
        "the label {SCALE} needs the CPU of one replica, of which the target is a share: add --reserve-cpu or --limit-cpu"
    )]
    NoCpu,
    /// The CPU limit keeps replicas from exceeding the target.
    #[error(
        "the label {SCALE} needs a target of at most 90% of the CPU limit, or it would never grow: lower the target, or raise --limit-cpu"
    )]
    TargetOutOfReach,
    /// A traffic target has no port at which to measure.
    #[error(
        "the label {SCALE} needs a TCP ingress port, to count connections or requests: publish one, without mode=host"
    )]
    NoIngressPort,
    /// Nothing would scale the service up from zero.
    #[error(
        "the label {SCALE} needs a target of connections or requests to come back from 0: set one, or begin the range at 1"
    )]
    ZeroWithoutTraffic,
}

impl ScaleSpec {
    /// Reads the labels. `None` if the service has none of them.
    pub fn read(spec: &ServiceSpec) -> Result<Option<Self>, ScaleSpecError> {
        check_names(spec)?;
        let expected = format!("a range such as 2-10, up to {MAX_REPLICAS}");
        let Some((min, max)) = option(spec, "", &expected, range)? else {
            return Ok(None);
        };
        let mode = |text: &str| lenient::keyword(text, &[("advise", true), ("auto", false)]);
        let read = Self {
            min,
            max,
            targets: targets(spec)?,
            stabilisation: option(spec, ".calm", "a time such as 5m", lenient::duration)?
                .unwrap_or(DEFAULT_STABILISATION),
            is_advice: option(spec, ".mode", "advise or auto", mode)?.unwrap_or(false),
        };
        read.check(spec).map(|()| Some(read))
    }

    /// Returns true if a target is measured at the ingress.
    pub fn uses_traffic_metrics(&self) -> bool {
        self.targets
            .iter()
            .any(|(measure, _)| *measure != Measure::Cpu)
    }

    /// Returns true if a replica with this limit cannot get far enough above its target.
    fn is_out_of_reach(&self, limit_nanos: u64) -> bool {
        let max_cores = (limit_nanos as f64 * 0.9).round() / 1e9;
        let mut targets = self.targets.iter();
        limit_nanos > 0
            && targets.any(|(measure, cores)| *measure == Measure::Cpu && *cores > max_cores)
    }

    fn check(&self, spec: &ServiceSpec) -> Result<(), ScaleSpecError> {
        let resources = &spec.task.resources;
        let mut ports = spec.ports.iter();
        let has_port =
            ports.any(|port| port.mode == PublishMode::Ingress && port.protocol == "tcp");
        if !matches!(spec.mode, Mode::Replicated { .. }) {
            Err(ScaleSpecError::NotReplicated)
        } else if resources.reserved_cpu_nanos == 0 && resources.reserved_memory_bytes == 0 {
            Err(ScaleSpecError::NoReservation)
        } else if self.targets.contains(&(Measure::Cpu, 0.0)) {
            Err(ScaleSpecError::NoCpu)
        } else if self.is_out_of_reach(resources.limit_cpu_nanos) {
            Err(ScaleSpecError::TargetOutOfReach)
        } else if self.uses_traffic_metrics() && !has_port {
            Err(ScaleSpecError::NoIngressPort)
        } else if self.min == 0 && !self.uses_traffic_metrics() {
            Err(ScaleSpecError::ZeroWithoutTraffic)
        } else {
            Ok(())
        }
    }
}

fn check_names(spec: &ServiceSpec) -> Result<(), ScaleSpecError> {
    let mut of_containers = spec.task.container.labels.keys();
    if let Some(label) = of_containers.find(|label| label.starts_with(SCALE)) {
        return Err(ScaleSpecError::OnContainers(label.clone()));
    }
    for suffix in spec
        .labels
        .keys()
        .filter_map(|label| label.strip_prefix(SCALE))
    {
        if !OPTIONS.contains(&suffix) {
            return Err(ScaleSpecError::UnknownOption(suffix.to_owned()));
        }
        if !spec.labels.contains_key(SCALE) {
            return Err(ScaleSpecError::MissingRange(suffix.to_owned()));
        }
    }
    Ok(())
}

fn targets(spec: &ServiceSpec) -> Result<Vec<(Measure, f64)>, ScaleSpecError> {
    let connections = option(spec, ".connections", "a number above 0", positive)?;
    let requests = option(spec, ".requests", "a number above 0", positive)?;
    let cpu = option(spec, ".cpu", "a share such as 70%", |text| {
        positive(lenient::trim(text).strip_suffix('%')?)
    })?;
    let cpu = cpu.or(connections
        .or(requests)
        .is_none()
        .then_some(DEFAULT_CPU_PERCENT));
    let nanos = match spec.task.resources.reserved_cpu_nanos {
        0 => spec.task.resources.limit_cpu_nanos,
        reserved => reserved,
    };
    let all = [
        cpu.map(|percent| (Measure::Cpu, (nanos as f64 * percent / 100.0).round() / 1e9)),
        connections.map(|target| (Measure::Connections, target)),
        requests.map(|target| (Measure::Requests, target)),
    ];
    Ok(all.into_iter().flatten().collect())
}

fn option<T>(
    spec: &ServiceSpec,
    suffix: &str,
    expected: &str,
    read: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, ScaleSpecError> {
    let label = format!("{SCALE}{suffix}");
    let read = |text: &String| {
        read(text).ok_or_else(|| ScaleSpecError::InvalidValue {
            label: label.clone(),
            value: text.clone(),
            expected: expected.to_owned(),
        })
    };
    spec.labels.get(&label).map(read).transpose()
}

fn range(text: &str) -> Option<(u64, u64)> {
    let (min, max) = lenient::range::<u64>(text)?;
    (min.max(1)..=MAX_REPLICAS)
        .contains(&max)
        .then_some((min, max))
}

fn positive(text: &str) -> Option<f64> {
    lenient::parse::<f64>(text).filter(|number| (1e-6..1e12).contains(number))
}
