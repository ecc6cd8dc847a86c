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
/// A sample that is this many times the mean is a jump, and counts by itself.
const JUMP: f64 = 1.5;
/// A service grows once its replicas are above this part of their target.
const HIGH: f64 = 1.1;
/// It shrinks once they have stayed below this part.
const LOW: f64 = 0.88;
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
        if let Some(last) = self.recent.back().filter(|_| !sample.is_complete) {
            sample.needed = sample.needed.max(last.needed);
        }
        if self.recent.len() == RECENT {
            self.recent.pop_front();
        }
        self.recent.push_back(sample);
        self.now = now;
        let (needed, calm) = (self.needed(), self.limits.calm);
        self.peaks
            .retain(|(at, peak)| *peak > needed && now < *at + calm);
        self.peaks.push_back((now, needed));
    }

    /// Notes that somebody else has changed the number. More holds for the calm time, and less forgets the past.
    pub fn overrule(&mut self, now: Duration, from: u64, to: u64) {
        if to > from {
            self.held_until = now + self.limits.calm;
        } else if to < from {
            *self = Self::new(self.limits, now);
        }
    }

    /// The need of the last 15 seconds, in replicas: their mean, or the latest sample after a jump.
    pub fn needed(&self) -> f64 {
        let sum = self.recent.iter().fold(0.0, |sum, one| sum + one.needed);
        let mean = sum / self.recent.len().max(1) as f64;
        let last = self.recent.back().map(|last| last.needed);
        last.filter(|last| *last > mean * JUMP).unwrap_or(mean)
    }

    /// The number that a service with this many replicas should have.
    pub fn decide(&self, replicas: u64, is_updating: bool) -> (u64, Why) {
        let needed = self.needed();
        let (wanted, why) = match needed > replicas as f64 * HIGH {
            true => (
                (needed.ceil() as u64).min(replicas + STEP),
                Why::Recent(needed),
            ),
            false => self.shrink(replicas, is_updating),
        };
        (wanted.min(self.limits.max).max(self.limits.min), why)
    }

    fn shrink(&self, replicas: u64, is_updating: bool) -> (u64, Why) {
        let peak = self.peaks.front().map_or(0.0, |(_, peak)| *peak);
        let enough = (peak.ceil() as u64).max(self.limits.min);
        if self.recent.back().is_none_or(|last| !last.is_complete) {
            (replicas, Why::Unmeasured)
        } else if enough >= replicas {
            (replicas, Why::Peak(peak))
        } else if peak > replicas as f64 * LOW || self.will_fall(peak) {
            (replicas, Why::Near(peak))
        } else if is_updating {
            (replicas, Why::Updating)
        } else if self.now < self.held_until {
            (replicas, Why::Unwatched)
        } else {
            (enough, Why::Peak(peak))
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
