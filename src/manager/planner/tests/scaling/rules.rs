//! The algorithms under comparison. Third-party ones use their defaults and receive metrics without delay.

use std::collections::VecDeque;
use std::time::Duration;

use crate::scale::{Demand, Limits, Sample, TICK};

const WINDOW: usize = 300;
pub(crate) const LIMITS: Limits = Limits {
    min: 2,
    max: 40,
    stabilisation: Duration::from_secs(WINDOW as u64),
};

/// The input of an algorithm in one second.
pub(crate) struct Moment<'a> {
    pub(crate) at: usize,
    pub(crate) replicas: u64,
    pub(crate) ready: u64,
    /// The total load of each second so far, as it is measured.
    pub(crate) seen: &'a [f64],
    /// The load until a replica that starts now is ready. For the oracle.
    pub(crate) future: &'a [f64],
    /// Metrics are unavailable.
    pub(crate) lacks_metrics: bool,
}

impl Moment<'_> {
    fn mean(&self, seconds: usize) -> f64 {
        self.seen.iter().rev().take(seconds).sum::<f64>() / seconds.min(self.seen.len()) as f64
    }
}

/// Returns the number of replicas, or `None` to leave it.
pub(crate) type Rule = Box<dyn FnMut(&Moment<'_>) -> Option<u64>>;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    Flotilla,
    Kubernetes,
    Nomad,
    Maximum,
    Oracle,
}

impl Kind {
    pub(crate) const ALL: [Self; 5] = [
        Self::Flotilla,
        Self::Kubernetes,
        Self::Nomad,
        Self::Maximum,
        Self::Oracle,
    ];

    /// Returns the seconds between two decisions, and the rule.
    pub(crate) fn rule(self) -> (usize, Rule) {
        match self {
            Self::Flotilla => (TICK.as_secs() as usize, flotilla()),
            Self::Kubernetes => (15, kubernetes()),
            Self::Nomad => (10, nomad()),
            Self::Maximum => (1, Box::new(|_| Some(LIMITS.max))),
            Self::Oracle => (
                1,
                Box::new(|now| Some(now.future.iter().copied().reduce(f64::max)?.ceil() as u64)),
            ),
        }
    }
}

fn flotilla() -> Rule {
    let mut demand = Demand::new(LIMITS, Duration::ZERO);
    Box::new(move |now| {
        let needed = if now.lacks_metrics { 0.0 } else { now.mean(5) };
        demand.record(
            Duration::from_secs(now.at as u64),
            Sample {
                needed,
                is_complete: !now.lacks_metrics,
            },
        );
        Some(demand.decide(now.replicas, false).0)
    })
}

/// Models an autoscaler without `behavior`: a 10 % tolerance, the highest recommendation of 5 minutes, and at most
/// twice the pods or 4. Starting pods count as idle.
fn kubernetes() -> Rule {
    let mut recommendations = VecDeque::new();
    Box::new(move |now| {
        let load = (!now.lacks_metrics).then(|| now.mean(15))?;
        let is_near = (0.9 * now.ready as f64..=1.1 * now.replicas as f64).contains(&load);
        let desired = if is_near {
            now.replicas
        } else {
            load.ceil() as u64
        };
        recommendations.push_back((now.at, desired));
        recommendations.retain(|(at, _)| now.at < at + WINDOW);
        let highest = recommendations.iter().map(|(_, desired)| *desired).max()?;
        Some(highest.min((2 * now.replicas).max(4)))
    })
}

/// Models a 1 % tolerance and a 5-minute cooldown after each change.
fn nomad() -> Rule {
    let mut cooldown_until = 0;
    Box::new(move |now| {
        let factor = now.mean(10) / now.ready as f64;
        let desired = ((now.replicas as f64 * factor).ceil() as u64).clamp(LIMITS.min, LIMITS.max);
        if now.lacks_metrics
            || now.at < cooldown_until
            || (factor - 1.0).abs() <= 0.01
            || desired == now.replicas
        {
            return None;
        }
        cooldown_until = now.at + WINDOW;
        Some(desired)
    })
}
