//! Where a volume's data is found after the managers were restored.

use flotilla_state::volume_holds::hold_recovered;
use serde_json::json;

use super::*;
use crate::requests::volumes::lookup;

/// Returns the node and the standby that are found, or the reason for waiting. The record has the volume on host1, and
/// its standby on host2. Each node is described by words: it `lists` the volume, has `installed=N` or has a `copy=N` with
/// the Nth pairing after the recorded one, whose directory may be `foreign`; its keeper may report its own directory as
/// `identified`; or it is `down`, or confirmed to be `off`.
fn outcome(nodes: [&str; 3]) -> String {
    let mut world = world("auto");
    let pairing = volume(&world).protection.standby.unwrap().pairing;
    let name = "data".to_owned();
    let identity = "own".to_owned();
    let step = ProtectionStep::Identify { pairing, identity };
    world.apply(Command::ProtectVolume { name, step });
    hold_recovered(&mut world.cluster);
    let mut statuses = Statuses::new();
    for (number, words) in (1..).zip(nodes) {
        let pairing_of = |key: &str| {
            let offset = words.split(' ').find_map(|it| it.strip_prefix(key))?;
            pairing.checked_add_signed(offset.parse().unwrap())
        };
        let list = words
            .contains("lists")
            .then(|| json!({"Name": "data", "Driver": "local"}));
        world.lists_volumes(number, &json!(Vec::from_iter(list)));
        if matches!(words, "down" | "off") {
            world.loses(number);
            let node = node(number);
            let reason = String::new();
            world.apply(Command::MarkNodeDown { node, reason });
            let is_off = words == "off";
            world.apply(Command::ConfirmLost { node, is_off });
            continue;
        }
        let copy = pairing_of("copy=").map(|pairing| CopyStatus {
            pairing,
            age: Some(Duration::ZERO),
            identity: Some(
                if words.contains("foreign") {
                    "other"
                } else {
                    "own"
                }
                .to_owned(),
            ),
            ..CopyStatus::default()
        });
        let status = Status {
            installed: [("data".to_owned(), pairing_of("installed="))].into(),
            identities: BTreeMap::from_iter(
                words
                    .contains("identified")
                    .then(|| ("data".to_owned(), "own".to_owned())),
            ),
            copies: copy.map(|it| ("data".to_owned(), it)).into_iter().collect(),
            ..idle()
        };
        statuses.insert(node(number), status);
    }
    world.view(|view| {
        let work = decide(view, &statuses, |_| false);
        assert!(
            work.iter().all(|it| matches!(it, Work::Locate(_))),
            "{work:?}"
        );
        match whereabouts::find(view, &statuses, volume(&world)).unwrap() {
            Ok(found) => format!(
                "on {}, copy on [{}]",
                view.node_name(found.node),
                view.node_names(found.copy.map(|it| it.0))
            ),
            Err(why) => why.to_string(),
        }
    })
}

#[test]
fn the_newest_data_wins_and_doubt_waits() {
    let rows = [
        (["lists", "copy=0", ""], "on host1, copy on [host2]"),
        (["lists", "", "copy=1"], "on host1, copy on [host3]"),
        // Failovers.
        (["lists", "lists installed=0", ""], "on host2, copy on []"),
        (
            ["lists copy=1", "lists installed=0", ""],
            "on host2, copy on [host1]",
        ),
        (
            ["lists", "lists installed=0", "lists installed=1"],
            "on host3",
        ),
        (["lists installed=1", "lists installed=0", ""], "on host1"),
        (["off", "lists installed=0", ""], "on host2"),
        (["off", "copy=0", ""], "on host1, copy on [host2]"),
        // The node that took over is lost too, so its copy has to be promoted.
        (
            ["lists copy=1 foreign", "off", ""],
            "on host2, copy on [host1]",
        ),
        (
            ["lists", "off", "copy=1 foreign"],
            "on host2, copy on [host3]",
        ),
        (
            ["lists copy=1 foreign", "", ""],
            "a node that is not in the cluster",
        ),
        (
            ["lists", "lists installed=0 identified", "copy=1"],
            "on host2, copy on [host3]",
        ),
        (
            [
                "lists copy=2 foreign",
                "lists installed=0 identified",
                "off",
            ],
            "on host3, copy on [host1]",
        ),
        // Moves.
        (
            ["off", "copy=0", "lists"],
            "`docker volume create host3/data`",
        ),
        (["", "", "lists"], "on host3"),
        (["lists", "", "lists"], "it exists on host1 and host3"),
        (
            ["lists", "", "lists installed=-1"],
            "it exists on host1 and host3",
        ),
        // Any node may have taken over.
        (["lists", "down", ""], "confirm-lost host2"),
        (["lists", "copy=0", "down"], "confirm-lost host3"),
    ];
    for (nodes, expected) in rows {
        let outcome = outcome(nodes);
        assert!(outcome.contains(expected), "{nodes:?}: {outcome}");
    }
}

#[test]
fn a_lost_volume_continues_by_itself_only_with_the_data_of_its_node() {
    let own = Some(Some("own"));
    let doubt = Some("`docker volume rm host1/data`");
    for (holder, is_restoring, reported, expected) in [
        (1, false, own, None),
        (1, false, Some(Some("other")), doubt),
        (1, false, Some(None), doubt),
        (1, false, None, Some("has not checked")),
        (1, true, own, doubt),
        (2, false, own, Some("`docker volume create host2/data`")),
    ] {
        let mut world = world("wait");
        let name = || "data".to_owned();
        let pairing = volume(&world).protection.standby.unwrap().pairing;
        let identity = "own".to_owned();
        let step = ProtectionStep::Identify { pairing, identity };
        world.apply(Command::ProtectVolume { name: name(), step });
        let inspected = BTreeMap::from_iter(reported.map(|it| (name(), it.map(str::to_owned))));
        let statuses = [(
            node(holder),
            Status {
                inspected,
                ..idle()
            },
        )]
        .into();
        world.apply(Command::LoseVolume {
            name: name(),
            node: node(1),
        });
        if is_restoring {
            let step = ProtectionStep::BeginRestore;
            world.apply(Command::ProtectVolume { name: name(), step });
        }
        world.lists_volumes(holder, &json!([{"Name": "data", "Driver": "local"}]));
        world.view(|view| {
            let why = whereabouts::find(view, &statuses, volume(&world))
                .unwrap()
                .err()
                .map(|why| why.to_string());
            assert_eq!(why.is_some(), expected.is_some(), "{why:?}");
            assert!(
                why.unwrap_or_default()
                    .contains(expected.unwrap_or_default())
            );
            let is_removable =
                |it: &str| whereabouts::check_removal(&lookup::find(view, it)).is_ok();
            assert!(!is_removable("data") && is_removable(&format!("host{holder}/data")));
        });
    }
}

#[test]
fn a_silent_node_may_have_the_newest_copy() {
    let mut world = world("wait");
    let check = |world: &World| {
        world.view(|view| whereabouts::check_all_copies_known(view, &Statuses::new(), "data"))
    };
    assert_eq!(check(&world), Ok(()));
    let problem = Some("the disk fails".to_owned());
    let failing = [(node(2), Status { problem, ..idle() })].into();
    let checked = world.view(|view| whereabouts::check_all_copies_known(view, &failing, "data"));
    assert!(checked.is_err_and(|why| why.to_string().contains("host2")));
    world.loses(3);
    assert!(check(&world).is_err_and(|why| why.to_string().contains("host3")));
}
