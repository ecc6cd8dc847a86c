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
/// The part of one replica that is not worth a change.
const TOLERANCE: f64 = 0.1;
/// A service may double in one step, or add this many replicas.
const STEP: u64 = 4;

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

    /// The mean need of the last 15 seconds, in replicas.
    pub fn needed(&self) -> f64 {
        let sum = self.recent.iter().fold(0.0, |sum, one| sum + one.needed);
        sum / self.recent.len().max(1) as f64
    }

    /// The number that a service with this many replicas should have.
    pub fn decide(&self, replicas: u64, is_updating: bool) -> (u64, Why) {
        let needed = self.needed();
        let enough = whole(needed, -TOLERANCE);
        let (wanted, why) = match enough > replicas {
            true => (
                enough.min(replicas + replicas.max(STEP)),
                Why::Recent(needed),
            ),
            false => self.shrink(replicas, is_updating),
        };
        (wanted.min(self.limits.max).max(self.limits.min), why)
    }

    fn shrink(&self, replicas: u64, is_updating: bool) -> (u64, Why) {
        let peak = self.peaks.front().map_or(0.0, |(_, peak)| *peak);
        let enough = whole(peak, TOLERANCE);
        if self.recent.back().is_none_or(|last| !last.is_complete) {
            (replicas, Why::Unmeasured)
        } else if enough.max(self.limits.min) >= replicas {
            (replicas, Why::Peak(peak))
        } else if is_updating {
            (replicas, Why::Updating)
        } else if self.now < self.held_until {
            (replicas, Why::Unwatched)
        } else {
            (enough, Why::Peak(peak))
        }
    }
}

/// Rounds a need up. Any load needs a replica, and no load needs none.
fn whole(needed: f64, margin: f64) -> u64 {
    match needed > 0.0 {
        true => ((needed + margin).ceil() as u64).max(1),
        false => 0,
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
