//! The fewest changes with which any rule can grow to what was needed and shrink to what was enough, on pulses.
//!
//! **Invariant**: each simplification favours the rule. It is never misled by noise, and each of its steps is as large as the
//! measured load can justify.

use crate::loads::{HOUR, NOISE};
use crate::run::{SHOWN, WARM_UP};

/// Replicas are enough up to this part of their target.
const ENOUGH: f64 = 1.1;

/// Changes an hour for pulses between these two needs, as the mean over both ways to measure.
pub(crate) fn changes(load: &[f64], low: f64, high: f64) -> f64 {
    let is_high: Vec<_> = load[WARM_UP..]
        .iter()
        .map(|it| *it > low.midpoint(high))
        .collect();
    let edges = |edge: [bool; 2]| is_high.windows(2).filter(|pair| *pair == edge).count();
    let in_all = |shown| edges([false, true]) * steps_up(low, high, shown) + edges([true, false]);
    let hours = (is_high.len() * SHOWN.len()) as f64 / HOUR as f64;
    SHOWN.map(in_all).iter().sum::<usize>() as f64 / hours
}

/// One replica shows no more load than `shown`, however much it turns away.
fn steps_up(low: f64, high: f64, shown: f64) -> usize {
    let next = |replicas: &f64| Some((replicas * shown).ceil());
    let numbers = std::iter::successors(Some((low * (1.0 + NOISE)).ceil()), next);
    numbers
        .take_while(|replicas| replicas * ENOUGH < high)
        .count()
}
