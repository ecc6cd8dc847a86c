//! Draws the faults of a run from its seed. Pure.

use std::fmt;
use std::time::Duration;

use anyhow::{Result, ensure};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::databases;
use super::faults::{Fault, KINDS};
use super::scene::REPLICA_INTERVAL;

pub(super) struct Step {
    pub(super) fault: Fault,
    /// The index of the database whose hosts it hits. The others share those hosts.
    pub(super) database: usize,
    /// True if a backup starts before the delay.
    pub(super) has_backup: bool,
    /// Moves the fault to any point of a copy or a backup.
    pub(super) delay: Duration,
}

/// Draws each kind of fault once before any repeats, and does the same with the variants of a kind.
pub(super) fn draw(seed: u64, count: usize, filter: &str) -> Result<Vec<Step>> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut kinds = Vec::from_iter(KINDS.map(<[Fault]>::to_vec));
    for variants in &mut kinds {
        variants.retain(|(name, _)| name.contains(filter));
        variants.shuffle(&mut rng);
    }
    kinds.retain(|it| !it.is_empty());
    ensure!(!kinds.is_empty(), "no fault has {filter:?} in its name");
    let mut steps = Vec::new();
    for round in 0..count.div_ceil(kinds.len()) {
        kinds.shuffle(&mut rng);
        steps.extend(kinds.iter().map(|variants| Step {
            fault: variants[round % variants.len()],
            database: rng.random_range(0..databases::ALL.len()),
            has_backup: rng.random(),
            delay: REPLICA_INTERVAL.mul_f64(rng.random()),
        }));
    }
    steps.truncate(count);
    Ok(steps)
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let backup = if self.has_backup {
            ", during a backup"
        } else {
            ""
        };
        let database = databases::ALL[self.database].name;
        write!(formatter, "{} ({database}{backup})", self.fault.0)
    }
}
