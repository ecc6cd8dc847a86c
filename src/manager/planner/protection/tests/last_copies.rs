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
