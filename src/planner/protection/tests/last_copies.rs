//! Standby copies that may be all that is left of a volume.

use flotilla_state::volume_holds::hold_recovered;
use serde_json::json;

use super::*;

fn remove(name: &str) -> Command {
    let (name, on, due) = (name.to_owned(), None, Vec::new());
    Command::RemoveVolume { name, on, due }
}

#[test]
fn a_node_leaves_with_its_copy_only_if_the_original_is_intact() {
    type Event = fn(&mut World);
    let lose: Event = |world| {
        let (name, node) = ("data".to_owned(), node(1));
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
    let new = CopyStatus {
        pairing: u64::MAX,
        ..old.clone()
    };
    listed.extend([("unknown".to_owned(), old), ("removed".to_owned(), new)]);
    world
        .cluster
        .begin_log_at(Timestamp::from_second(1 << 32).unwrap());
    hold_recovered(&mut world.cluster);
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
    world.apply(remove("unknown"));
    assert_eq!(
        outcome(&world),
        (vec![], vec!["data", "removed", "unknown"])
    );
}
