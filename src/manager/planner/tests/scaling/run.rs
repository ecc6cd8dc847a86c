//! Simulates an algorithm on a load, second by second.

use crate::loads::{HOUR, Rng};
use crate::rules::{Kind, LIMITS, Moment};

/// The maximum load that one replica can report: by CPU with a target of 70 % of its limit, and by clients.
pub(crate) const SATURATION: [f64; 2] = [1.0 / 0.7, f64::INFINITY];
/// The seconds until a new replica is ready.
const STARTS: [usize; 3] = [1, 5, 30];
/// The seconds at the beginning that do not count.
pub(crate) const WARM_UP: usize = 300;

#[derive(Debug, Default)]
pub(crate) struct Score {
    /// Replica-seconds that were missing, in percent of those needed.
    pub(crate) under: f64,
    /// Replica-seconds that were not needed, likewise.
    pub(crate) over: f64,
    /// Changes in an hour.
    pub(crate) changes: f64,
}

/// Returns the mean over all start times and both ways to measure.
pub(crate) fn score(kind: Kind, load: &[f64]) -> Score {
    let runs = (SATURATION.len() * STARTS.len()) as f64;
    let percent = load[WARM_UP..].iter().sum::<f64>() * runs / 100.0;
    let hours = (load.len() - WARM_UP) as f64 * runs / HOUR as f64;
    let mut score = Score::default();
    for (start, saturation) in STARTS
        .into_iter()
        .flat_map(|start| SATURATION.map(|saturation| (start, saturation)))
    {
        let timeline = simulate(kind, load, start, saturation);
        for (needed, (replicas, ready)) in load.iter().zip(&timeline).skip(WARM_UP) {
            score.under += (needed - *ready as f64).max(0.0) / percent;
            score.over += (*replicas as f64 - needed).max(0.0) / percent;
        }
        score.changes += changes(&timeline[WARM_UP..]) as f64 / hours;
    }
    score
}

pub(crate) fn changes(timeline: &[(u64, u64)]) -> usize {
    timeline
        .windows(2)
        .filter(|pair| pair[0].0 != pair[1].0)
        .count()
}

/// Returns the total and ready replicas for each second. One decision in 50 has no metrics.
pub(crate) fn simulate(kind: Kind, load: &[f64], start: usize, saturation: f64) -> Vec<(u64, u64)> {
    let (every, mut rule) = kind.rule();
    let mut rng = Rng(start as u64);
    let mut ready_at = vec![0; (load[0].ceil() as usize).max(LIMITS.min as usize)];
    let mut seen = Vec::new();
    let second = |at: usize| {
        let replicas = ready_at.len() as u64;
        let ready = ready_at.partition_point(|then| *then <= at) as u64;
        seen.push(load[at].min(ready as f64 * saturation));
        let future = &load[at + 1..load.len().min(at + 1 + start)];
        let now = Moment {
            at,
            replicas,
            ready,
            seen: &seen,
            future,
            lacks_metrics: rng.below(50) == 0,
        };
        if (at + 1).is_multiple_of(every)
            && let Some(wanted) = rule(&now)
        {
            ready_at.resize(wanted.clamp(LIMITS.min, LIMITS.max) as usize, at + start);
        }
        (replicas, ready)
    };
    (0..load.len()).map(second).collect()
}
