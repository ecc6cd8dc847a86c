//! The autoscaling algorithm. A service scales up to the demand of the last 15 seconds, and down to the peak demand of
//! the last 5 minutes.
//!
//! This file uses only the standard library, because `tests/scaling` compiles it on its own.
//!
//! **Invariant**: demand is the total load divided by the per-replica target, so starting replicas do not change it.

use std::collections::VecDeque;
use std::time::Duration;

/// The sampling interval.
pub const TICK: Duration = Duration::from_secs(5);
/// The number of samples averaged for the current demand.
const RECENT: usize = 3;
/// Two samples above this multiple of the target indicate a jump. The mean lags, so the latest sample is used.
const JUMP_FACTOR: f64 = 1.2;
/// A service scales up above this multiple of the target.
const HIGH: f64 = 1.1;
/// A service scales down once it has stayed below this multiple of the target.
const LOW: f64 = 0.89;
/// Maximum number of replicas added per decision. Each needs a trial placement.
const STEP: u64 = 50;

/// The limits that a service's labels set.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The minimum replica count.
    pub min: u64,
    /// The maximum replica count.
    pub max: u64,
    /// The stabilisation window: how long a peak is remembered.
    pub stabilisation: Duration,
}

/// One measurement of a service.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// The load, in replicas.
    pub needed: f64,
    /// False if a replica or a manager reported no metrics.
    pub is_complete: bool,
}

/// The reason for a number of replicas.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ScaleReason {
    /// The demand of the last 15 seconds.
    Recent(f64),
    /// The recent demand, which may be a single short burst.
    Burst(f64),
    /// The peak demand in the stabilisation window.
    Peak(f64),
    /// This peak needs fewer replicas, but does not justify a change yet.
    Near(f64),
    /// The load has not been observed for a full stabilisation window.
    Unwatched,
    /// Metrics are missing.
    Unmeasured,
    /// An update is in progress.
    Updating,
}

/// The recent load of one service. Times are relative to an arbitrary epoch.
#[derive(Debug, Clone)]
pub struct Demand {
    limits: Limits,
    now: Duration,
    /// The samples of the last 30 seconds. The latest is first.
    recent: VecDeque<Sample>,
    /// Timestamped peaks that no later demand has reached, highest first.
    peaks: VecDeque<(Duration, f64)>,
    held_until: Duration,
}

impl Demand {
    /// Starts tracking a service. Its past load is unknown, so it does not scale down for one stabilisation window.
    pub fn new(limits: Limits, now: Duration) -> Self {
        Self {
            limits,
            now,
            recent: VecDeque::new(),
            peaks: VecDeque::new(),
            held_until: now + limits.stabilisation,
        }
    }

    /// Adds a sample. An incomplete sample counts as at least the previous one.
    pub fn record(&mut self, now: Duration, mut sample: Sample) {
        if let Some(last) = self.recent.front().filter(|_| !sample.is_complete) {
            sample.needed = sample.needed.max(last.needed);
        }
        self.recent.push_front(sample);
        self.recent.truncate(2 * RECENT);
        self.now = now;
        let needed = self.needed();
        let stabilisation = self.limits.stabilisation;
        self.peaks
            .retain(|(at, peak)| *peak > needed && now < *at + stabilisation);
        // A mean has the time of its middle sample.
        self.peaks.push_back((now.saturating_sub(TICK), needed));
    }

    /// Records a manual change. An increase holds for one stabilisation window; a decrease clears the history.
    pub fn record_manual_change(&mut self, now: Duration, from: u64, to: u64) {
        if to > from {
            self.held_until = now + self.limits.stabilisation;
        } else if to < from {
            *self = Self::new(self.limits, now);
        }
    }

    /// Returns the demand of the last 15 seconds, in replicas.
    pub fn needed(&self) -> f64 {
        self.mean(0)
    }

    /// Returns the desired replica count, given the current one.
    pub fn decide(&self, replicas: u64, is_updating: bool) -> (u64, ScaleReason) {
        let (wanted, why) = match self.needed() > replicas as f64 * HIGH {
            true => self.grow(replicas),
            false => self.shrink(replicas, is_updating),
        };
        (wanted.min(self.limits.max).max(self.limits.min), why)
    }

    fn latest(&self) -> f64 {
        self.recent.front().map_or(0.0, |one| one.needed)
    }

    /// Returns a 15-second mean that excludes the latest `skipped` samples.
    fn mean(&self, skipped: usize) -> f64 {
        let samples = self.recent.iter().skip(skipped).take(RECENT);
        let count = samples.len().max(1) as f64;
        samples.fold(0.0, |sum, one| sum + one.needed) / count
    }

    /// Scales up after a second high sample. The first covers only part of a step, so acting on it would cause two
    /// changes.
    fn grow(&self, replicas: u64) -> (u64, ScaleReason) {
        let before = self.recent.get(1).filter(|one| one.is_complete);
        let lasting = before.map_or(self.latest(), |one| one.needed.min(self.latest()));
        let have = replicas as f64;
        let needed = match lasting > have * JUMP_FACTOR {
            true => self.needed().max(self.latest()),
            false => self.needed(),
        };
        let wanted = (needed.ceil() as u64).min(replicas + STEP);
        match lasting > have || self.mean(RECENT) > have * HIGH {
            true => (wanted, ScaleReason::Recent(needed)),
            false => (replicas, ScaleReason::Burst(needed)),
        }
    }

    fn shrink(&self, replicas: u64, is_updating: bool) -> (u64, ScaleReason) {
        let peak = self.peaks.front().map_or(0.0, |(_, peak)| *peak);
        if self.recent.front().is_none_or(|last| !last.is_complete) {
            (replicas, ScaleReason::Unmeasured)
        } else if (peak.ceil() as u64).max(self.limits.min) >= replicas {
            (replicas, ScaleReason::Peak(peak))
        } else if peak.max(self.latest()) > replicas as f64 * LOW || self.is_about_to_drop(peak) {
            (replicas, ScaleReason::Near(peak))
        } else if is_updating {
            (replicas, ScaleReason::Updating)
        } else if self.now < self.held_until {
            (replicas, ScaleReason::Unwatched)
        } else {
            (replicas_for(peak), ScaleReason::Peak(peak))
        }
    }

    /// Returns true if the peak is about to expire and the next is much lower. Waiting causes one change instead of
    /// three.
    fn is_about_to_drop(&self, peak: f64) -> bool {
        let soon = self.now + TICK * RECENT as u32;
        let next = self
            .peaks
            .iter()
            .find(|(at, _)| soon < *at + self.limits.stabilisation);
        next.is_some_and(|(_, next)| *next < peak * LOW)
    }
}

/// Returns the replica count for a peak, rounded to the nearest integer unless that would trigger a scale-up.
fn replicas_for(peak: f64) -> u64 {
    peak.round().max((peak / HIGH).ceil()) as u64
}

/// A service that wants more replicas.
#[derive(Debug, Clone)]
pub struct Share<E> {
    /// The replicas granted so far.
    pub granted: u64,
    /// The desired replica count.
    pub wanted: u64,
    /// The reason why it gets no more.
    pub obstacle: Option<E>,
}

/// Grants replicas one at a time, each to the service with the smallest fraction of its desired count. `add` reserves
/// capacity for one replica of the service at that index.
pub fn share<E>(all: &mut [Share<E>], mut add: impl FnMut(usize) -> Result<(), E>) {
    while let Some((index, next)) = (all.iter_mut().enumerate())
        .filter(|(_, one)| one.granted < one.wanted && one.obstacle.is_none())
        .min_by(|(_, a), (_, b)| (a.granted * b.wanted).cmp(&(b.granted * a.wanted)))
    {
        match add(index) {
            Ok(()) => next.granted += 1,
            Err(why) => next.obstacle = Some(why),
        }
    }
}
