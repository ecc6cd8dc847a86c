//! The labels by which a service asks for autoscaling.
//!
//! **Invariant**: a spec that exists can work: it has a target, and each target can be measured.

use std::fmt;
use std::time::Duration;

use api_compat::labels::SCALE;
use api_compat::lenient;
use api_compat::swarm::service_spec::{Mode, PublishMode, ServiceSpec};

/// The endings of the labels.
const OPTIONS: [&str; 6] = ["", ".cpu", ".connections", ".requests", ".calm", ".mode"];
/// The target of a service that names none, in percent.
const CPU: f64 = 70.0;
/// The default time for which a peak is remembered.
const CALM: Duration = Duration::from_secs(300);
/// Limit for the range. Each added replica is planned by itself.
const MOST: u64 = 1000;

/// A service's wishes for autoscaling.
#[derive(Debug, Clone, PartialEq)]
pub struct ScaleSpec {
    /// The fewest replicas.
    pub min: u64,
    /// The most replicas.
    pub max: u64,
    /// The load that one replica should have, by one measure or more.
    pub targets: Vec<(Measure, f64)>,
    /// The time for which a peak is remembered.
    pub calm: Duration,
    /// The cluster only says what it would do.
    pub is_advice: bool,
}

/// A kind of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// Cores in use.
    Cpu,
    /// Open connections at the entry point. In HTTP mode, requests under way.
    Connections,
    /// New connections a second. In HTTP mode, requests.
    Requests,
}

impl fmt::Display for Measure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cpu => "cores",
            Self::Connections => "connections",
            Self::Requests => "requests a second",
        })
    }
}

impl ScaleSpec {
    /// Reads the labels. `None` if the service has none of them. The error is a sentence for the client.
    pub fn read(spec: &ServiceSpec) -> Result<Option<Self>, String> {
        check_names(spec)?;
        let expected = format!("a range such as 2-10, up to {MOST}");
        let Some((min, max)) = option(spec, "", &expected, range)? else {
            return Ok(None);
        };
        let mode = |text: &str| lenient::keyword(text, &[("advise", true), ("auto", false)]);
        let read = Self {
            min,
            max,
            targets: targets(spec)?,
            calm: option(spec, ".calm", "a time such as 5m", lenient::duration)?.unwrap_or(CALM),
            is_advice: option(spec, ".mode", "advise or auto", mode)?.unwrap_or(false),
        };
        read.check(spec).map(|()| Some(read))
    }

    /// Returns true if a target is measured at the entry point.
    pub fn counts_clients(&self) -> bool {
        self.targets
            .iter()
            .any(|(measure, _)| *measure != Measure::Cpu)
    }

    /// Returns true if a replica with this limit cannot get far enough above its target.
    fn is_out_of_reach(&self, limit_nanos: u64) -> bool {
        let most = (limit_nanos as f64 * 0.9).round() / 1e9;
        let mut targets = self.targets.iter();
        limit_nanos > 0 && targets.any(|(measure, cores)| *measure == Measure::Cpu && *cores > most)
    }

    fn check(&self, spec: &ServiceSpec) -> Result<(), String> {
        let (resources, mut ports) = (&spec.task.resources, spec.ports.iter());
        let has_port =
            ports.any(|port| port.mode == PublishMode::Ingress && port.protocol == "tcp");
        let lack = if !matches!(spec.mode, Mode::Replicated { .. }) {
            "a replicated service: remove the label from global services and jobs"
        } else if resources.reserved_cpu_nanos == 0 && resources.reserved_memory_bytes == 0 {
            "a reservation, to know how many replicas have room: add --reserve-cpu, or resources.reservations in a stack file"
        } else if self.targets.contains(&(Measure::Cpu, 0.0)) {
            "the CPU of one replica, of which the target is a share: add --reserve-cpu or --limit-cpu"
        } else if self.is_out_of_reach(resources.limit_cpu_nanos) {
            "a target of at most 90% of the CPU limit, or it would never grow: lower the target, or raise --limit-cpu"
        } else if self.counts_clients() && !has_port {
            "a TCP port at the entry point, to count connections or requests: publish one, without mode=host"
        } else if self.min == 0 && !self.counts_clients() {
            "a target of connections or requests to come back from 0: set one, or begin the range at 1"
        } else {
            return Ok(());
        };
        Err(format!("the label {SCALE} needs {lack}"))
    }
}

fn check_names(spec: &ServiceSpec) -> Result<(), String> {
    let mut of_containers = spec.task.container.labels.keys();
    if let Some(label) = of_containers.find(|label| label.starts_with(SCALE)) {
        return Err(format!(
            "the label {label} belongs on the service, not on its containers: use --label, or deploy.labels in a stack file"
        ));
    }
    for ending in spec
        .labels
        .keys()
        .filter_map(|label| label.strip_prefix(SCALE))
    {
        if !OPTIONS.contains(&ending) {
            let known = OPTIONS[1..].join(", ");
            return Err(format!(
                "the label {SCALE}{ending} would have no effect: the options of {SCALE} are {known}"
            ));
        }
        if !spec.labels.contains_key(SCALE) {
            return Err(format!(
                "the label {SCALE}{ending} needs a range: add a label such as {SCALE}=2-10"
            ));
        }
    }
    Ok(())
}

fn targets(spec: &ServiceSpec) -> Result<Vec<(Measure, f64)>, String> {
    let connections = option(spec, ".connections", "a number above 0", positive)?;
    let requests = option(spec, ".requests", "a number above 0", positive)?;
    let cpu = option(spec, ".cpu", "a share such as 70%", |text| {
        positive(lenient::trim(text).strip_suffix('%')?)
    })?;
    let cpu = cpu.or(connections.or(requests).is_none().then_some(CPU));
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
    ending: &str,
    expected: &str,
    read: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, String> {
    let label = format!("{SCALE}{ending}");
    let read = |text: &String| {
        read(text).ok_or_else(|| format!("the label {label}={text} must be {expected}"))
    };
    spec.labels.get(&label).map(read).transpose()
}

fn range(text: &str) -> Option<(u64, u64)> {
    let (min, max) = lenient::range::<u64>(text)?;
    (min.max(1)..=MOST).contains(&max).then_some((min, max))
}

fn positive(text: &str) -> Option<f64> {
    lenient::parse::<f64>(text).filter(|number| (1e-6..1e12).contains(number))
}
