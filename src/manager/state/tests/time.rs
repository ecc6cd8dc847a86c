//! A clock that is set harms no backup and no copy.

use super::certificates::record;
use super::protection::{replicated, standby, step};
use super::*;
use crate::protection::ProtectionStep;
use crate::volume_holds::{Whereabouts, hold_recovered, is_unknown};

fn set_time(world: &mut World, to: i64) {
    let from = second(world.now);
    let to = second(to);
    world.now = to.as_second();
    world.ok(Command::SetTime { from, to });
}

#[test]
fn backups_continue_their_history_after_the_clock_is_set_back() {
    let mut world = replicated();
    let volume = |world: &World| world.cluster.volume("data").unwrap().clone();
    let created = volume(&world).created;
    let began = second(world.now);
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
    let set_standby = |world: &mut World, number| {
        let previous = Some(standby(world).pairing);
        let node = Some(node(number));
        world.ok(step("data", ProtectionStep::SetStandby { previous, node }));
        standby(world).pairing
    };
    let old = set_standby(&mut world, 2);
    hold_recovered(&mut world.cluster);
    let found = Whereabouts::on(node(1));
    let name = "data".to_owned();
    world.ok(Command::LocateVolume { name, found });
    // The former managers' clock was an hour ahead, and the time of their pairing has come.
    let ahead = old + 3_600_000_000;
    world.now += 7200;
    let new = set_standby(&mut world, 2);
    let is_kept = |pairing| is_unknown(&world.cluster, "other", pairing);
    assert_eq!([old, ahead, new].map(is_kept), [true, true, false]);
}

#[test]
fn certificates_outlast_a_clock_that_is_a_year_ahead() {
    const YEAR: i64 = 365 * 24 * 3600;
    let mut world = replicated();
    world.ok(record(1, "ci", YEAR / 2));
    set_time(&mut world, YEAR);
    world.ok(record(2, "admin", 2 * YEAR));
    assert_eq!(world.cluster.certificates().count(), 2);
}

#[test]
fn tombstones_outlast_a_boot_with_a_wrong_clock() {
    const DAY: i64 = 24 * 3600;
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel {
        level: crate::OWNERS,
    });
    world.ok(Command::Reserve(reservation(1, "web", 1)));
    world.ok(Command::Release {
        request: request(1),
    });
    let mut is_kept_after = |days| {
        world.now += days * DAY;
        world.ok(down(1));
        world.cluster.tombstone(request(1)).is_some()
    };
    assert!(is_kept_after(365));
    let further_days = (0..100).take_while(|_| is_kept_after(1)).count();
    assert_eq!(further_days, 28);
}
