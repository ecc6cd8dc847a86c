//! Lets a rule follow a load, second by second.

use crate::loads::{Dice, HOUR};
use crate::rules::{Kind, LIMITS, Moment};

/// The most load that one replica shows: by CPU with a target of 70 % of its limit, and by clients.
pub(crate) const SHOWN: [f64; 2] = [1.0 / 0.7, f64::INFINITY];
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

/// The mean over all start times and both ways to measure.
pub(crate) fn score(kind: Kind, load: &[f64]) -> Score {
    let runs = (SHOWN.len() * STARTS.len()) as f64;
    let percent = load[WARM_UP..].iter().sum::<f64>() * runs / 100.0;
    let hours = (load.len() - WARM_UP) as f64 * runs / HOUR as f64;
    let mut score = Score::default();
    for (start, shown) in STARTS
        .into_iter()
        .flat_map(|start| SHOWN.map(|shown| (start, shown)))
    {
        let course = follow(kind, load, start, shown);
        for (needed, (replicas, ready)) in load.iter().zip(&course).skip(WARM_UP) {
            score.under += (needed - *ready as f64).max(0.0) / percent;
            score.over += (*replicas as f64 - needed).max(0.0) / percent;
        }
        score.changes += changes(&course[WARM_UP..]) as f64 / hours;
    }
    score
}

pub(crate) fn changes(course: &[(u64, u64)]) -> usize {
    course
        .windows(2)
        .filter(|pair| pair[0].0 != pair[1].0)
        .count()
}

/// The replicas of each second, and those of them that are ready. One decision in 50 has no figures.
pub(crate) fn follow(kind: Kind, load: &[f64], start: usize, shown: f64) -> Vec<(u64, u64)> {
    let ((every, mut rule), mut dice) = (kind.rule(), Dice(start as u64));
    let mut ready_at = vec![0; (load[0].ceil() as usize).max(LIMITS.min as usize)];
    let mut seen = Vec::new();
    let second = |at: usize| {
        let (replicas, ready) = (
            ready_at.len() as u64,
            ready_at.partition_point(|then| *then <= at) as u64,
        );
        seen.push(load[at].min(ready as f64 * shown));
        let future = &load[at + 1..load.len().min(at + 1 + start)];
        let now = Moment {
            at,
            replicas,
            ready,
            seen: &seen,
            future,
            is_blind: dice.below(50) == 0,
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
