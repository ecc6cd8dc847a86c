//! When each group of volumes is copied to its standby. No manager is needed for that.
//!
//! **Invariant**: a failing standby does not make the writers pause more often than a working one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flotilla_protocol::keeper::{Configuration, Primary, PrimaryStatus, Round};

use crate::leases::Leases;

/// The most groups that are copied at once.
const MAX_CONCURRENCY: usize = 4;
/// Writers run at least this many times as long as they were paused.
const RUN_RATIO: u32 = 9;
/// The delay after a first failure. It doubles with each further one.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest delay, and the age at which a capture that the standby has not accepted is replaced.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);

/// The volumes that are copied together, by name.
pub type Group = BTreeMap<String, Primary>;

/// What a round does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Task {
    /// Capture the volumes, and send them.
    Capture,
    /// Send the last capture again, without touching the writers.
    Resend,
}

/// How a round has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ending {
    /// How long it has paused or stopped the writers.
    pub held: Duration,
    /// Its cost, or its failure with the text for operators.
    pub result: Result<Round, (RoundFailure, String)>,
}

/// The kinds of failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoundFailure {
    /// Another attempt would probably cost the writers as much, and fail too.
    Expensive,
    /// The capture is complete and can be sent again.
    Transfer,
    /// Any other failure.
    Other,
}

/// The rounds of a node's volumes.
#[derive(Debug, Clone, Default)]
pub struct Rounds(BTreeMap<String, State>);

#[derive(Debug, Clone, Default)]
struct State {
    /// The group of the last round. A change makes the next one due.
    group: Group,
    /// The round in progress.
    running: Option<Task>,
    /// When the last capture began.
    captured: Duration,
    /// When the writers may be held again.
    next_capture: Duration,
    /// When the next round is due.
    due: Duration,
    /// The last capture has held the writers, and has yet to reach the standby.
    is_unsent: bool,
    failures: u32,
    error: Option<String>,
    is_replaced: bool,
    identity: Option<(u64, String)>,
    last: Option<Round>,
}

impl Rounds {
    /// Returns the rounds to start now, longest waiting first. Each must be [ended](Self::end).
    pub fn start_due(
        &mut self,
        configuration: &Configuration,
        leases: &Leases,
        now: Duration,
    ) -> Vec<(Group, Task)> {
        let is_wanted = |volume: &String| configuration.primaries.contains_key(volume);
        self.0
            .retain(|volume, it| it.running.is_some() || is_wanted(volume));
        let running = self.0.values().filter(|it| it.running.is_some());
        let running: BTreeSet<_> = running.filter_map(|it| it.group.keys().next()).collect();
        let free = MAX_CONCURRENCY.saturating_sub(running.len());
        let due = groups(configuration).filter_map(|it| Some((self.due_at(&it, leases)?, it)));
        let mut due: Vec<_> = due.filter(|(at, _)| *at <= now).collect();
        due.sort_by_key(|(at, _)| *at);
        let started = due.into_iter().take(free);
        started.map(|(_, group)| self.start(group, now)).collect()
    }

    /// Records the end of a round.
    pub fn end(&mut self, group: &Group, Ending { held, result }: &Ending, now: Duration) {
        let interval = interval_of(group);
        for volume in group.keys() {
            let state = self.0.entry(volume.clone()).or_default();
            let was_resend = state.running.take() == Some(Task::Resend);
            let regular = state.captured + interval;
            let failure = result.as_ref().err().map(|(failure, _)| *failure);
            state.is_unsent =
                failure == Some(RoundFailure::Transfer) && (was_resend || !held.is_zero());
            if !held.is_zero() {
                state.next_capture = now + *held * RUN_RATIO;
            }
            if failure.is_none() || state.is_unsent {
                state.next_capture = state.next_capture.max(regular);
            }
            state.failures = failure.map_or(0, |_| state.failures.saturating_add(1));
            state.error = result.clone().err().map(|(_, why)| why);
            state.last = result.clone().ok().or(state.last);
            let retry = failure.map(|it| now + retry_delay(it, state.failures, interval));
            state.due = match state.is_unsent {
                true => retry.unwrap_or_default(),
                false => retry.unwrap_or_default().max(state.next_capture),
            };
        }
    }

    /// Records the identity of a volume, if it can be found, and whether its node knows that its directory was replaced.
    pub fn identify(&mut self, volume: &str, primary: &Primary, found: Option<(String, bool)>) {
        let state = self.0.entry(volume.to_owned()).or_default();
        state.is_replaced = match &found {
            Some((identity, is_replaced)) => !primary.accepts(identity, *is_replaced),
            None => primary.identity.is_some(),
        };
        // A first copy can take hours, so the cluster learns the right directory before that.
        let known = found.filter(|(_, is_replaced)| !is_replaced && primary.identity.is_none());
        state.identity = known.map(|(identity, _)| (primary.pairing, identity));
    }

    /// Returns true while any round is in progress.
    pub fn is_any_running(&self) -> bool {
        self.0.values().any(|it| it.running.is_some())
    }

    /// Returns the status of the volumes that are copied, have a lease, or have `fenced` writers.
    pub fn status(
        &self,
        configuration: &Configuration,
        (leases, fenced): (&Leases, &BTreeSet<String>),
        now: Duration,
    ) -> BTreeMap<String, PrimaryStatus> {
        let holders = leases.holders();
        let volumes = configuration.primaries.keys().chain(holders.keys());
        let status = |volume: &String| {
            let state = self.0.get(volume);
            let contact = leases.contact(volume).and_then(|it| it.clone().err());
            let status = PrimaryStatus {
                lease: leases.reported(volume, now),
                error: contact.or_else(|| state?.error.clone()),
                is_replaced: state.is_some_and(|it| it.is_replaced),
                identity: state.and_then(|it| it.identity.clone()),
                round: state.and_then(|it| it.last),
            };
            (volume.clone(), status)
        };
        volumes.chain(fenced).map(status).collect()
    }

    fn due_at(&self, group: &Group, leases: &Leases) -> Option<Duration> {
        let mut due = Duration::MAX;
        for volume in group.keys() {
            // There is no use in pausing writers for a standby that does not respond.
            leases.contact(volume)?.as_ref().ok()?;
            due = match self.0.get(volume) {
                Some(state) if state.running.is_some() => return None,
                Some(state) if is_same(&state.group, group) => due.min(state.due),
                _ => Duration::ZERO,
            };
        }
        Some(due)
    }

    fn start(&mut self, group: Group, now: Duration) -> (Group, Task) {
        // The volume may have shrunk to a size that the standby has room for, so a capture is not kept for ever.
        let can_resend = |state: &State| {
            let expiry = state.next_capture.max(state.captured + MAX_RETRY_DELAY);
            state.is_unsent && is_same(&state.group, &group) && now < expiry
        };
        let task = match group
            .keys()
            .all(|it| self.0.get(it).is_some_and(can_resend))
        {
            true => Task::Resend,
            false => Task::Capture,
        };
        for volume in group.keys() {
            let state = self.0.entry(volume.clone()).or_default();
            state.running = Some(task);
            state.group = group.clone();
            if task == Task::Capture {
                state.captured = now;
                state.next_capture = now;
            }
        }
        (group, task)
    }
}

/// Returns the groups of a node's volumes.
pub fn groups(configuration: &Configuration) -> impl Iterator<Item = Group> {
    let mut groups = BTreeMap::<_, Group>::new();
    for (volume, primary) in &configuration.primaries {
        let group = groups
            .entry((&primary.group, &primary.standby))
            .or_default();
        group.insert(volume.clone(), primary.clone());
    }
    groups.into_values()
}

fn interval_of(group: &Group) -> Duration {
    let intervals = group.values().map(|it| it.interval);
    intervals.min().unwrap_or_default()
}

/// Returns true if nothing has changed that calls for a round. The identity only confirms the last one, and the epoch
/// changes whenever the standby is briefly unreachable.
fn is_same(one: &Group, other: &Group) -> bool {
    let options = |(name, it): (&String, &Primary)| {
        let mut options = it.clone();
        options.identity = None;
        options.has_just_arrived = false;
        options.epoch = None;
        (name.clone(), options)
    };
    one.iter().map(options).eq(other.iter().map(options))
}

/// Returns the delay after this many failures in a row.
fn retry_delay(failure: RoundFailure, failures: u32, interval: Duration) -> Duration {
    let (first, longest) = match failure {
        RoundFailure::Expensive => (interval, MAX_RETRY_DELAY.max(interval)),
        // Retries cost the writers nothing, and the copy grows older meanwhile.
        RoundFailure::Transfer => (
            RETRY_DELAY,
            interval.clamp(MAX_RETRY_DELAY / 10, MAX_RETRY_DELAY),
        ),
        RoundFailure::Other => (RETRY_DELAY, MAX_RETRY_DELAY.max(interval)),
    };
    let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
    first.saturating_mul(factor).min(longest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{PAIRING, at, primary};

    fn in_contact(configuration: &Configuration) -> Leases {
        let mut leases = Leases::default();
        let requests = leases.requests(configuration, "b");
        leases.record(configuration, (&requests, at(0)), &Ok(vec![true; 9]));
        leases
    }

    #[test]
    fn a_directory_is_reported_before_its_first_copy_unless_it_was_replaced() {
        let configuration = primary();
        let reported = [false, true].map(|is_replaced| {
            let mut rounds = Rounds::default();
            let own = &configuration.primaries["data"];
            rounds.identify("data", own, Some(("first".to_owned(), is_replaced)));
            let held = (&Leases::default(), &BTreeSet::new());
            rounds.status(&configuration, held, at(0))["data"]
                .identity
                .clone()
        });
        assert_eq!(reported, [Some((PAIRING, "first".to_owned())), None]);
    }

    /// Returns the seconds before `end` at which a capture begins. It holds the writers for `held` milliseconds.
    fn captures(end: u64, held: u64, failure: impl Fn(u64) -> Option<RoundFailure>) -> Vec<u64> {
        let mut rounds = Rounds::default();
        let mut all = Vec::new();
        for second in 0..end {
            for (group, task) in rounds.start_due(&primary(), &in_contact(&primary()), at(second)) {
                let is_capture = task == Task::Capture;
                all.extend(is_capture.then_some(second));
                let ending = Ending {
                    held: Duration::from_millis(held * u64::from(is_capture)),
                    result: failure(second)
                        .map_or(Ok(Round::default()), |it| Err((it, String::new()))),
                };
                rounds.end(&group, &ending, at(second));
            }
        }
        all
    }

    #[test]
    fn rounds_follow_the_interval_unless_pauses_are_long() {
        assert_eq!(captures(30, 100, |_| None), [0, 10, 20]);
        assert_eq!(captures(60, 3000, |_| None), [0, 27, 54]);
    }

    #[test]
    fn a_failing_standby_costs_the_writers_nothing_more() {
        let until = |end| move |second| (second < end).then_some(RoundFailure::Transfer);
        assert_eq!(captures(30, 100, until(5)), [0, 10, 20]);
        assert_eq!(captures(45, 100, until(30)), [0, 32, 42]);
        assert_eq!(captures(700, 100, until(700)), [0, 301, 601]);
    }

    #[test]
    fn other_failures_are_retried_with_a_growing_delay() {
        assert_eq!(
            captures(20, 0, |_| Some(RoundFailure::Other)),
            [0, 1, 3, 7, 15]
        );
        assert_eq!(
            captures(20, 1000, |_| Some(RoundFailure::Other)),
            [0, 9, 18]
        );
        assert_eq!(
            captures(80, 1000, |_| Some(RoundFailure::Expensive)),
            [0, 10, 30, 70]
        );
    }

    #[test]
    fn a_round_needs_a_standby_and_a_free_place() {
        let mut configuration = primary();
        for name in ["b", "c", "d", "e", "f"].map(str::to_owned) {
            let mut other = configuration.primaries["data"].clone();
            other.group.clone_from(&name);
            configuration.primaries.insert(name, other);
        }
        let mut rounds = Rounds::default();
        let leases = in_contact(&configuration);
        let started = [&Leases::default(), &leases, &leases]
            .map(|it| rounds.start_due(&configuration, it, at(0)).len());
        assert_eq!(started, [0, MAX_CONCURRENCY, 0]);
    }
}
