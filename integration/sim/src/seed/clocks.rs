//! Gives the managers wrong clocks, which jump in both directions.

use jiff::SignedDuration;
use raft_store::sim::SeededRng;

use super::millis;
use crate::faults::Effect;
use crate::world::World;

/// How far a clock is off: noticeably, by a time zone, or by a year.
const ERRORS_SECONDS: [i64; 3] = [20, 7200, 365 * 86_400];

/// Sets the clock of a manager at random, a few times. Some errors are too short for it to follow them.
pub(super) async fn disturb(world: &World, rng: &mut SeededRng) {
    let mut pick = |count: usize| usize::try_from(rng.below(count as u64)).unwrap_or_default();
    let jumps = Vec::from_iter((0..=pick(3)).map(|_| {
        let seconds = ERRORS_SECONDS[pick(ERRORS_SECONDS.len())] * [1, 0, -1][pick(3)];
        (pick(world.managers()), seconds, [5000, 100_000][pick(2)])
    }));
    for (number, seconds, limit) in jumps {
        set(world, number, SignedDuration::from_secs(seconds));
        tokio::time::sleep(millis(rng, limit)).await;
    }
}

/// Corrects all clocks.
pub(super) fn synchronise(world: &World) {
    (0..world.managers()).for_each(|it| set(world, it, SignedDuration::ZERO));
}

fn set(world: &World, number: usize, error: SignedDuration) {
    let skew = world.skew(number);
    let by = error - skew.get();
    if !by.is_zero() {
        skew.add(by);
        world.steps.faults.count(Effect::ClockJump);
        let number = number + 1;
        let seconds = error.as_secs();
        world
            .steps
            .print(format!("the clock of manager {number} is {seconds}s ahead"));
    }
}
