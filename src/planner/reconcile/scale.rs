//! The rule of autoscaling. A service grows to what the last 15 seconds needed. It shrinks to what would have been enough at
//! every moment of the last 5 minutes.
//!
//! This file uses the standard library alone, because `tests/scaling` compiles it by itself.
//!
//! **Invariant**: the need is the total load over the target of one replica, so replicas that start do not change it.

use std::collections::VecDeque;
use std::time::Duration;

/// The pause between two samples.
pub const TICK: Duration = Duration::from_secs(5);
/// The number of samples whose mean is the present need.
const RECENT: usize = 3;
/// Two samples above this part of the target are a jump: the mean lags behind, so the latest one counts.
const JUMP: f64 = 1.2;
/// Replicas are enough up to this part of their target.
const HIGH: f64 = 1.1;
/// A service shrinks once they have stayed below this part.
const LOW: f64 = 0.89;
/// Most replicas that one decision adds. Each of them has to be planned.
const STEP: u64 = 50;

/// The limits that a service's labels set.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The fewest replicas.
    pub min: u64,
    /// The most replicas.
    pub max: u64,
    /// The time for which a peak is remembered.
    pub calm: Duration,
}

/// One measurement of a service.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// The load, in replicas.
    pub needed: f64,
    /// False if a replica or a manager gave no figures.
    pub is_complete: bool,
}

/// The reason for a number of replicas.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Why {
    /// The last 15 seconds needed this many.
    Recent(f64),
    /// They needed this many, which may have been one short burst.
    Burst(f64),
    /// The highest need of the calm time was this.
    Peak(f64),
    /// Fewer would do for this peak, but they are not worth a change yet.
    Near(f64),
    /// The load has not been watched for the whole calm time.
    Unwatched,
    /// Figures are missing.
    Unmeasured,
    /// An update is under way.
    Updating,
}

/// The recent load of one service. Times count from any fixed moment.
#[derive(Debug, Clone)]
pub struct Demand {
    limits: Limits,
    now: Duration,
    /// The samples of the last 30 seconds. The latest is first.
    recent: VecDeque<Sample>,
    /// The needs that no later one has reached, with their times. The first is the highest.
    peaks: VecDeque<(Duration, f64)>,
    held_until: Duration,
}

impl Demand {
    /// Begins to watch a service. Its past is unknown, so it does not shrink for the calm time.
    pub fn new(limits: Limits, now: Duration) -> Self {
        Self {
            limits,
            now,
            recent: VecDeque::new(),
            peaks: VecDeque::new(),
            held_until: now + limits.calm,
        }
    }

    /// Adds a sample. One with missing figures counts as no less than the one before it.
    pub fn record(&mut self, now: Duration, mut sample: Sample) {
        if let Some(last) = self.recent.front().filter(|_| !sample.is_complete) {
            sample.needed = sample.needed.max(last.needed);
        }
        self.recent.push_front(sample);
        self.recent.truncate(2 * RECENT);
        self.now = now;
        let (needed, calm) = (self.needed(), self.limits.calm);
        self.peaks
            .retain(|(at, peak)| *peak > needed && now < *at + calm);
        // A mean has the time of its middle sample.
        self.peaks.push_back((now.saturating_sub(TICK), needed));
    }

    /// Notes that somebody else has changed the number. More holds for the calm time, and less forgets the past.
    pub fn overrule(&mut self, now: Duration, from: u64, to: u64) {
        if to > from {
            self.held_until = now + self.limits.calm;
        } else if to < from {
            *self = Self::new(self.limits, now);
        }
    }

    /// The need of the last 15 seconds, in replicas.
    pub fn needed(&self) -> f64 {
        self.mean(0)
    }

    /// The number that a service with this many replicas should have.
    pub fn decide(&self, replicas: u64, is_updating: bool) -> (u64, Why) {
        let (wanted, why) = match self.needed() > replicas as f64 * HIGH {
            true => self.grow(replicas),
            false => self.shrink(replicas, is_updating),
        };
        (wanted.min(self.limits.max).max(self.limits.min), why)
    }

    fn latest(&self) -> f64 {
        self.recent.front().map_or(0.0, |one| one.needed)
    }

    /// The mean of 15 seconds, without so many of the latest samples.
    fn mean(&self, skipped: usize) -> f64 {
        let samples = self.recent.iter().skip(skipped).take(RECENT);
        let count = samples.len().max(1) as f64;
        samples.fold(0.0, |sum, one| sum + one.needed) / count
    }

    /// Waits for a second high sample. The first one has only a part of a step, so it would lead to two changes.
    fn grow(&self, replicas: u64) -> (u64, Why) {
        let before = self.recent.get(1).filter(|one| one.is_complete);
        let lasting = before.map_or(self.latest(), |one| one.needed.min(self.latest()));
        let have = replicas as f64;
        let needed = match lasting > have * JUMP {
            true => self.needed().max(self.latest()),
            false => self.needed(),
        };
        let wanted = (needed.ceil() as u64).min(replicas + STEP);
        match lasting > have || self.mean(RECENT) > have * HIGH {
            true => (wanted, Why::Recent(needed)),
            false => (replicas, Why::Burst(needed)),
        }
    }

    fn shrink(&self, replicas: u64, is_updating: bool) -> (u64, Why) {
        let peak = self.peaks.front().map_or(0.0, |(_, peak)| *peak);
        if self.recent.front().is_none_or(|last| !last.is_complete) {
            (replicas, Why::Unmeasured)
        } else if (peak.ceil() as u64).max(self.limits.min) >= replicas {
            (replicas, Why::Peak(peak))
        } else if peak.max(self.latest()) > replicas as f64 * LOW || self.will_fall(peak) {
            (replicas, Why::Near(peak))
        } else if is_updating {
            (replicas, Why::Updating)
        } else if self.now < self.held_until {
            (replicas, Why::Unwatched)
        } else {
            (enough_for(peak), Why::Peak(peak))
        }
    }

    /// Returns true if the peak is about to give way to a much lower one. Waiting for that makes one change instead of three.
    fn will_fall(&self, peak: f64) -> bool {
        let soon = self.now + TICK * RECENT as u32;
        let next = self
            .peaks
            .iter()
            .find(|(at, _)| soon < *at + self.limits.calm);
        next.is_some_and(|(_, next)| *next < peak * LOW)
    }
}

/// The replicas for a peak. It is rounded to the nearest number, if that carries it without growing again.
fn enough_for(peak: f64) -> u64 {
    peak.round().max((peak / HIGH).ceil()) as u64
}

/// A service that wants more replicas.
#[derive(Debug, Clone)]
pub struct Share<E> {
    /// The replicas that it has got so far.
    pub granted: u64,
    /// The replicas that it wants.
    pub wanted: u64,
    /// The reason why it gets no more.
    pub obstacle: Option<E>,
}

/// Hands out replicas one by one, each to the service that has the smallest part of its wish. `add` takes the room for one
/// replica of the service with that index.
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
