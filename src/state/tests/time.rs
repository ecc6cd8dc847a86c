//! A clock that is set harms no backup and no copy.

use super::protection::{replicated, step};
use super::*;
use crate::protection::ProtectionStep;
use crate::volume_holds::{hold_recovered, is_unknown};

fn set_time(world: &mut World, to: i64) {
    let (from, to) = (second(world.now), second(to));
    world.now = to.as_second();
    world.ok(Command::SetTime { from, to });
}

#[test]
fn backups_continue_their_history_after_the_clock_is_set_back() {
    let mut world = replicated();
    let volume = |world: &World| {
        world
            .cluster
            .volume(Realm::DEFAULT, "data")
            .unwrap()
            .clone()
    };
    let (created, began) = (volume(&world).created, second(world.now));
    world.ok(step("data", ProtectionStep::BackedUp(began)));
    set_time(&mut world, -7200);
    // This one was running meanwhile.
    world.ok(step("data", ProtectionStep::BackedUp(began)));
    assert_eq!(volume(&world).protection.backed_up, Some(second(-7200)));
    assert_eq!(volume(&world).created, created);
}

#[test]
fn restored_managers_keep_a_copy_that_was_paired_under_another_clock() {
    let mut world = replicated();
    world.now = 10_000;
    set_time(&mut world, 10_000);
    set_time(&mut world, 1000);
    hold_recovered(&mut world.cluster);
    world.cluster.begin_log_at(second(1100));
    let is_kept = |seconds: u64| is_unknown(&world.cluster, "other", seconds * 1_000_000);
    assert_eq!([10_050, 10_100, 99_000].map(is_kept), [true, false, true]);
}
