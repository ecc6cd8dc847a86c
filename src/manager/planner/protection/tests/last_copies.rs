//! Standby copies that may be all that is left of a volume.

use flotilla_state::volume_holds::{Whereabouts, hold_recovered};
use serde_json::json;

use super::*;

fn remove(name: &str) -> Command {
    let name = name.to_owned();
    let on = None;
    let due = Vec::new();
    Command::RemoveVolume { name, on, due }
}

#[test]
fn a_node_leaves_with_its_copy_only_if_the_original_is_intact() {
    type Event = fn(&mut World);
    let lose: Event = |world| {
        let name = "data".to_owned();
        let node = node(1);
        world.apply(Command::LoseVolume { name, node });
    };
    let rows: [(Event, Option<bool>, (bool, bool)); 5] = [
        (|_| {}, Some(false), (false, false)),
        (|_| {}, Some(true), (true, true)),
        (|_| {}, None, (false, true)),
        (|world| world.loses(1), None, (true, true)),
        (lose, None, (true, true)),
    ];
    for (number, (event, is_replaced, expected)) in rows.into_iter().enumerate() {
        let mut world = world("wait");
        let mut statuses = report(&world, |_| {});
        if let Some(is_replaced) = is_replaced {
            let primary = PrimaryStatus {
                is_replaced,
                ..PrimaryStatus::default()
            };
            let primaries = [("data".to_owned(), primary)].into();
            statuses.insert(
                node(1),
                Status {
                    primaries,
                    ..idle()
                },
            );
        }
        event(&mut world);
        let outcome = world.view(|view| {
            let is_refused = copies::last_on(view, &statuses, node(2)).is_some();
            (
                is_refused,
                copies::must_outlast_node(view, &statuses, node(2)),
            )
        });
        assert_eq!(outcome, expected, "row {number}");
    }
}

#[test]
fn restored_managers_hold_a_volume_that_they_know_only_from_its_copy() {
    let mut world = world("wait");
    let mut statuses = report(&world, |_| {});
    let listed = &mut statuses.get_mut(&node(2)).unwrap().copies;
    let old = listed["data"].clone();
    hold_recovered(&mut world.cluster);
    let name = "data".to_owned();
    let found = Whereabouts::on(node(1));
    world.apply(Command::LocateVolume { name, found });
    let step = ProtectionStep::SetStandby {
        previous: Some(old.pairing),
        node: Some(node(3)),
    };
    let name = "data".to_owned();
    world.apply(Command::ProtectVolume { name, step });
    let after_restore = volume(&world).protection.standby.unwrap().pairing;
    let new = CopyStatus {
        pairing: after_restore,
        ..old.clone()
    };
    listed.extend([("unknown".to_owned(), old), ("removed".to_owned(), new)]);
    world.apply(remove("data"));
    for number in 1..=3 {
        world.lists_volumes(number, &json!([]));
    }
    let outcome = |world: &World| {
        world.view(|view| {
            let mut discarded = vec!["data", "removed", "unknown"];
            discarded.retain(|it| copies::is_obsolete(view, &statuses, node(2), it));
            (
                Vec::from_iter(decide(view, &statuses, |_| false)),
                discarded,
            )
        })
    };
    let name = "unknown".to_owned();
    let work = vec![Work::HoldUnknown(name.clone())];
    assert_eq!(outcome(&world), (work, vec!["data", "removed"]));
    world.apply(Command::HoldUnknownVolume { name });
    assert_eq!(outcome(&world), (vec![], vec!["data", "removed"]));
    let mut both = statuses.clone();
    let mut newer = statuses[&node(2)].clone();
    newer
        .copies
        .values_mut()
        .for_each(|it| it.pairing = after_restore);
    both.insert(node(3), newer);
    let chosen = world.view(|view| whereabouts::last_copy(view, &both, "unknown").map(|it| it.0));
    assert_eq!(chosen, Some(node(2)));
    world.apply(remove("unknown"));
    assert_eq!(
        outcome(&world),
        (vec![], vec!["data", "removed", "unknown"])
    );
}

#[test]
fn a_forgotten_copy_stays_until_its_original_is_recognised() {
    for (found, is_given_up, is_kept) in [
        (None, false, true),
        (Some("other"), false, true),
        (Some("own"), false, false),
        (Some("other"), true, false),
    ] {
        let mut statuses = report(&world("wait"), |it| it.identity = Some("own".to_owned()));
        let inspected = [("data".to_owned(), found.map(str::to_owned))].into();
        statuses.insert(
            node(1),
            Status {
                inspected,
                ..idle()
            },
        );
        let mut world = World::swarm(&[Resources::ZERO; 3]);
        let spec = VolumeSpec::plain("data");
        let on = Some(node(1));
        let is_created = true;
        world.apply(Command::AddVolume {
            spec,
            on,
            is_created,
        });
        world.lists_volumes(1, &json!([{"Name": "data", "Driver": "local"}]));
        hold_recovered(&mut world.cluster);
        if is_given_up {
            let overrides = [("com.flotilla.replica".to_owned(), "off".to_owned())].into();
            let step = ProtectionStep::SetOverrides {
                overrides,
                changes_fencing: false,
            };
            world.apply(Command::ProtectVolume {
                name: "data".to_owned(),
                step,
            });
        }
        world.view(|view| {
            assert_eq!(
                copies::is_obsolete(view, &statuses, node(2), "data"),
                !is_kept,
                "{found:?}"
            );
            assert_eq!(
                copies::may_begin(view, &statuses, node(3), "data"),
                !is_kept
            );
            let problems = status::of(view, &statuses, volume(&world), Vec::new()).problems;
            assert_eq!(
                problems.concat().contains("host2 has a standby copy"),
                is_kept
            );
        });
    }
}

#[test]
fn the_copy_of_a_lost_volume_is_deleted_only_after_it_was_given_up() {
    // Whether the volume is lost, its copy is reported, its standby is down, and its replica was turned off.
    let rows = [
        ([false, true, false, false], None),
        ([true, true, false, false], Some("host2 has a standby copy")),
        ([true, false, true, false], Some("host2 has not reported")),
        ([true, false, false, false], None),
        ([true, true, false, true], None),
        ([true, false, true, true], None),
    ];
    for (row, expected) in rows {
        let [is_lost, is_reported, is_down, is_off] = row;
        let mut world = world("wait");
        let mut statuses = report(&world, |_| {});
        statuses.retain(|_, _| is_reported);
        let name = || "data".to_owned();
        if is_lost {
            world.apply(Command::LoseVolume {
                name: name(),
                node: node(1),
            });
        }
        if is_down {
            world.loses(2);
        }
        if is_off {
            let step = ProtectionStep::SetOverrides {
                overrides: [("com.flotilla.replica".to_owned(), "off".to_owned())].into(),
                changes_fencing: true,
            };
            world.apply(Command::ProtectVolume { name: name(), step });
        }
        let checked = world.view(|view| whereabouts::check_copy_given_up(view, &statuses, "data"));
        let why = checked.err().map(|it| it.to_string());
        assert_eq!(why.is_some(), expected.is_some(), "{row:?}: {why:?}");
        assert!(
            why.unwrap_or_default()
                .contains(expected.unwrap_or_default())
        );
    }
}

#[test]
fn the_copy_is_advised_first_and_tells_another_directory_from_its_original() {
    let mut world = world("wait");
    let mut statuses = report(&world, |it| it.identity = Some("own".to_owned()));
    let name = "data".to_owned();
    world.apply(Command::LoseVolume {
        name,
        node: node(1),
    });
    let find = |world: &World, statuses: &Statuses| {
        world.view(|view| whereabouts::find(view, statuses, volume(world)).unwrap())
    };
    let advice = find(&world, &statuses).unwrap_err().to_string();
    let (before, _) = advice.split_once("volume restore").unwrap();
    assert!(before.contains("volume promote"), "{advice}");
    world.lists_volumes(1, &json!([{"Name": "data", "Driver": "local"}]));
    for found in ["own", "other"] {
        let inspected = [("data".to_owned(), Some(found.to_owned()))].into();
        statuses.insert(
            node(1),
            Status {
                inspected,
                ..idle()
            },
        );
        assert_eq!(find(&world, &statuses).is_ok(), found == "own");
    }
}
