//! The usage samples of one node, and the schedule for the next ones. Pure.
//!
//! **Invariant**: a container is sampled only while there is interest in it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flotilla_model::{ContainerId, Resources};

use super::reading::Reading;

/// The interval between samples of a container.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The delay after the first sample, which yields no CPU rate.
pub(super) const SECOND_SAMPLE_DELAY: Duration = Duration::from_secs(1);
/// How long samples are kept. Prometheus scrapes once a minute by default.
const RETENTION: Duration = Duration::from_secs(120);

/// The CPU and memory that a container uses, or all containers of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Used {
    /// Billionths of a CPU between the last two readings. `None` after the first one.
    pub cpu_nanos: Option<u64>,
    /// Bytes of memory, as `docker stats` counts them.
    pub memory_bytes: u64,
    /// The time of the measurement.
    pub at: Instant,
}

impl Used {
    /// CPU and memory, once both are known.
    pub fn both(self) -> Option<Resources> {
        Some(Resources::new(self.cpu_nanos?, self.memory_bytes))
    }
}

/// The usage samples of one node.
#[derive(Debug, Default)]
pub(super) struct Samples {
    /// When the interest in each container expires. `None` stands for all containers.
    wanted: BTreeMap<Option<ContainerId>, Instant>,
    samples: BTreeMap<ContainerId, Sample>,
    total: Option<Used>,
}

#[derive(Debug)]
struct Sample {
    due: Instant,
    /// `None` if the request failed.
    last: Option<(Reading, Used)>,
}

impl Samples {
    /// Registers interest in one container or all, and returns the latest usage.
    pub(super) fn subscribe(
        &mut self,
        container: Option<ContainerId>,
        until: Instant,
    ) -> Option<Used> {
        let end = self.wanted.entry(container).or_insert(until);
        *end = until.max(*end);
        container.map_or(self.total, |container| self.used_by(&container))
    }

    /// Drops expired interest, old samples and stopped containers.
    pub(super) fn expire(&mut self, running: &BTreeSet<ContainerId>, now: Instant) {
        self.wanted.retain(|_, until| now < *until);
        self.samples
            .retain(|id, sample| running.contains(id) && now < sample.due + RETENTION);
        self.total.take_if(|total| now >= total.at + RETENTION);
    }

    /// Returns true if there is no interest and no sample.
    pub(super) fn is_empty(&self) -> bool {
        self.wanted.is_empty() && self.samples.is_empty() && self.total.is_none()
    }

    /// Returns the containers to sample now, most overdue first.
    pub(super) fn due(&self, running: &BTreeSet<ContainerId>, now: Instant) -> Vec<ContainerId> {
        let due_at = |id: &ContainerId| self.samples.get(id).map(|sample| sample.due);
        let is_wanted = |id| self.wanted.contains_key(&None) || self.wanted.contains_key(&Some(id));
        let wanted = running.iter().copied().filter(|id| is_wanted(*id));
        let mut due: Vec<_> = wanted.filter(|id| due_at(id) <= Some(now)).collect();
        due.sort_by_key(due_at);
        due
    }

    /// Records a reading, or a failed request.
    pub(super) fn record(&mut self, container: ContainerId, reading: Option<Reading>, at: Instant) {
        let before = self.samples.get(&container);
        let due = at + before.map_or(SECOND_SAMPLE_DELAY, |_| SAMPLE_INTERVAL);
        let before = before.and_then(|sample| sample.last);
        let used = |reading: Reading| Used {
            cpu_nanos: before.and_then(|(before, _)| reading.cpu_nanos_since(&before)),
            memory_bytes: reading.memory_bytes,
            at,
        };
        let last = reading.map(|reading| (reading, used(reading)));
        self.samples.insert(container, Sample { due, last });
    }

    /// Updates the node's total, if there is interest in it and no sample is missing.
    pub(super) fn update_total(&mut self, running: &BTreeSet<ContainerId>, at: Instant) {
        if self.wanted.contains_key(&None) {
            let all: Option<Vec<_>> = running.iter().map(|id| self.used_by(id)).collect();
            self.total = all.map(|all| sum(&all, at)).or(self.total);
        }
    }

    fn used_by(&self, container: &ContainerId) -> Option<Used> {
        Some(self.samples.get(container)?.last?.1)
    }
}

/// Sums usage. A new container without a CPU rate does not make the node's rate unknown.
fn sum(all: &[Used], at: Instant) -> Used {
    let cpu = all.iter().filter_map(|used| used.cpu_nanos);
    let memory = all.iter().map(|used| used.memory_bytes);
    Used {
        cpu_nanos: cpu
            .reduce(u64::saturating_add)
            .or(all.is_empty().then_some(0)),
        memory_bytes: memory.fold(0, u64::saturating_add),
        at,
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    fn id(number: u8) -> ContainerId {
        ContainerId::from_bytes([number; 32])
    }

    /// Simulates containers 1 and 2, with interest for the first ten seconds. Each uses 7 units of CPU and 100 of
    /// memory; requests for `silent` fail. Returns the requests as `container@second`, and the final usage.
    fn run(wanted: Option<u8>, silent: u8, seconds: u8) -> (String, Option<(Option<u64>, u64)>) {
        let started_at = flotilla_runtime::clock::instant();
        let running = BTreeSet::from([id(1), id(2)]);
        let mut samples = Samples::default();
        let mut requests = Vec::new();
        samples.subscribe(wanted.map(id), started_at + Duration::from_secs(10));
        for second in 0..seconds {
            let now = started_at + Duration::from_secs(second.into());
            let reading = Reading {
                disk_bytes: [0; 2],
                network_bytes: [0; 2],
                at: Timestamp::from_second(second.into()).unwrap(),
                cpu_time_nanos: 7 * u64::from(second),
                memory_bytes: 100,
                needed_bytes: 100,
            };
            samples.expire(&running, now);
            for due in samples.due(&running, now) {
                requests.push(format!("{}@{second}", due.as_bytes()[0]));
                samples.record(due, (due != id(silent)).then_some(reading), now);
            }
            samples.update_total(&running, now);
        }
        assert_eq!(samples.is_empty(), seconds > 140);
        let used = samples.subscribe(wanted.map(id), started_at);
        (
            requests.join(" "),
            used.map(|used| (used.cpu_nanos, used.memory_bytes)),
        )
    }

    #[test]
    fn sampling_follows_interest_until_it_expires() {
        let all = "1@0 2@0 1@1 2@1 1@6 2@6";
        assert_eq!(
            run(Some(2), 0, 60),
            ("2@0 2@1 2@6".into(), Some((Some(7), 100)))
        );
        assert_eq!(run(Some(3), 0, 5), (String::new(), None));
        assert_eq!(run(None, 0, 1), ("1@0 2@0".into(), Some((None, 200))));
        assert_eq!(run(None, 0, 60), (all.into(), Some((Some(14), 200))));
        assert_eq!(run(None, 1, 60), (all.into(), None));
        assert_eq!(run(None, 0, 200), (all.into(), None));
    }
}
