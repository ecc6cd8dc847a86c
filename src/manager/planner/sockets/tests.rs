use api_compat::containers::inspect::{self, Node, RenderOptions};
use flotilla_model::{RescheduleInfo, Resources, Team, TeamName};
use flotilla_state::{Command, Reservation, TeamStep, changes};
use serde_json::Value;

use super::*;
use crate::agents::sockets::{is_outdated, plan};
use crate::view::testing::{World, node, reservation};

const BIND: &str = "/var/run/docker.sock:/var/run/docker.sock";

fn shop() -> TeamName {
    "shop".parse().unwrap()
}

fn reserve(on: u8, number: u8, team: Option<TeamName>, socket: Option<SocketRole>) -> Command {
    Command::Reserve(Reservation {
        team,
        if_lost: RescheduleInfo {
            socket,
            ..RescheduleInfo::default()
        },
        ..reservation(on, number, &format!("c{number}"), &[], &[])
    })
}

/// Requests 1 to 3 have a scoped socket. 4 is an admin's, and 5 a team's without a recorded role.
fn world() -> World {
    let mut world = World::swarm(&[Resources::ZERO; 3]);
    let after = Box::new(Team::new(shop()));
    world.apply(Command::StepTeam {
        step: TeamStep::Set {
            before: None,
            after,
        },
    });
    world.apply(reserve(1, 1, Some(shop()), Some(SocketRole::Deployer)));
    world.apply(reserve(1, 2, Some(shop()), Some(SocketRole::Discovery)));
    world.apply(reserve(2, 3, None, Some(SocketRole::Discovery)));
    world.apply(reserve(3, 4, None, None));
    world.apply(reserve(3, 5, Some(shop()), None));
    world
}

fn rewritten(host: &Value) -> Value {
    let body = json!({"Image": "it", "HostConfig": host}).to_string();
    let directory = format!("{HOST_PREFIX}c/s");
    serde_json::from_slice(&with_socket_in(body.as_bytes(), &directory, &[]).unwrap()).unwrap()
}

#[test]
fn the_owner_and_the_label_decide_the_role() {
    use SocketRole::{Deployer, Discovery};
    for (bind, has_label, has_team, expected) in [
        (BIND, false, false, None),
        (BIND, false, true, Some(Deployer)),
        (BIND, true, false, Some(Discovery)),
        (BIND, true, true, Some(Discovery)),
        ("//run/./docker.sock/:/s:ro", false, true, Some(Deployer)),
        ("/var/../run/docker.sock:/s", true, false, Some(Discovery)),
        ("/srv/docker.sock:/var/run/docker.sock", true, true, None),
    ] {
        let label = if has_label { labels::SOCKET } else { "other" };
        let body =
            json!({"Image": "it", "Labels": {label: "discovery"}, "HostConfig": {"Binds": [bind]}})
                .to_string();
        let wanted = Body::parse(body.as_bytes()).unwrap().read().unwrap();
        assert_eq!(role_of(&wanted, has_team), expected, "{body} {has_team}");
    }
}

#[test]
fn only_an_admins_container_gets_the_engines_socket() {
    let world = world();
    let body = json!({"Image": "it", "HostConfig": {"Binds": [BIND]}}).to_string();
    let wanted = Body::parse(body.as_bytes()).unwrap().read().unwrap();
    let binds = |number| {
        let request = RequestId::from_bytes([number; 16]);
        let sent = for_engine(
            &world.cluster,
            "0123456789",
            request,
            &wanted,
            (body.as_bytes(), b"{}"),
        );
        sent.map(|it| {
            it.map(|it| {
                serde_json::from_slice::<Value>(&it).unwrap()["HostConfig"]["Binds"].clone()
            })
        })
    };
    for (number, scope) in [
        (1, "deployer-shop"),
        (2, "discovery-shop"),
        (3, "discovery"),
        (5, "deployer-shop"),
    ] {
        let expected = json!([format!(
            "/run/flotilla-sockets-01234567/{scope}:/.flotilla-socket:ro"
        )]);
        assert_eq!(binds(number), Ok(Some(expected)));
    }
    assert_eq!(binds(4), Ok(None));
    assert!(
        binds(6).is_err(),
        "the owner of an ended reservation is unknown"
    );
}

#[test]
fn the_file_is_mounted_where_no_link_is_possible() {
    let mount =
        |target: &str| json!({"Type": "bind", "Source": "/run/docker.sock", "Target": target});
    for (host, is_linked) in [
        (json!({"Binds": [BIND]}), true),
        (
            json!({"Mounts": [mount("/tmp/s")], "Binds": ["data:/data"]}),
            true,
        ),
        (json!({"Binds": [BIND], "ReadonlyRootfs": true}), false),
        (json!({"Binds": [BIND], "Tmpfs": {"/run": ""}}), false),
        (json!({"Binds": [BIND, "data:/var"]}), false),
        (
            json!({"Mounts": [mount("/tmp/s"), {"Type": "tmpfs", "Target": "/tmp"}]}),
            false,
        ),
        (json!({"Mounts": [mount("/dev/s")]}), false),
        (json!({"Mounts": [mount(&"/a".repeat(51))]}), false),
    ] {
        let body = rewritten(&host);
        let sent = body["HostConfig"].to_string();
        assert!(
            !sent.contains("run/docker.sock:") && !sent.contains("\"Source\":\"/run/docker.sock"),
            "{sent}"
        );
        assert_eq!(
            sent.contains("c/s:/.flotilla-socket:ro"),
            is_linked,
            "{sent}"
        );
        assert_eq!(sent.contains("c/s/docker.sock"), !is_linked, "{sent}");
        let paths = linked_paths(json!({"Config": body}).to_string().as_bytes());
        assert_eq!(paths.len(), usize::from(is_linked), "{sent}");
    }
}

#[test]
fn no_volume_takes_the_place_of_the_socket() {
    let body = json!({"Image": "it", "Volumes": {"/var/run/docker.sock": {}, "/data": {}}, "HostConfig": {"Binds": [BIND]}});
    let sent = |volumes: &[String]| {
        let sent = with_socket_in(body.to_string().as_bytes(), "/s", volumes).unwrap();
        serde_json::from_slice::<Value>(&sent).unwrap()
    };
    assert_eq!(sent(&[])["Volumes"], json!({"/data": {}}));
    let with_volume = sent(&["/var/run/docker.sock".to_owned()]);
    assert_eq!(
        with_volume["HostConfig"]["Mounts"][0]["Source"],
        "/s/docker.sock"
    );
}

#[test]
fn an_unreadable_bind_of_the_socket_is_refused() {
    let body = json!({"Image": "it", "HostConfig": {"Binds": [format!("{BIND}:future")]}});
    assert!(with_socket_in(body.to_string().as_bytes(), "/s", &[]).is_err());
}

#[test]
fn inspect_shows_the_requested_binds() {
    let file = json!({"Type": "bind", "Source": "/run/docker.sock", "Target": "/data/s"});
    let host = json!({"Binds": [format!("{BIND}:ro"), "data:/data", "/run/docker.sock:/s"], "Mounts": [file]});
    let body = rewritten(&host);
    let mounts = json!([
        {"Source": format!("{HOST_PREFIX}c/s"), "Destination": DIRECTORY},
        {"Source": format!("{HOST_PREFIX}c/s/docker.sock"), "Destination": "/data/s"},
    ]);
    let inspected = json!({"Config": {"Labels": body["Labels"]}, "HostConfig": body["HostConfig"], "Mounts": mounts});
    let options = RenderOptions {
        node: Node::default(),
        address: None,
        prefix_name: false,
        network_id: &|_| None,
    };
    let shown = inspect::edit(inspected.to_string().as_bytes(), &options).unwrap();
    let shown: Value = serde_json::from_slice(&shown).unwrap();
    assert_eq!(
        (&shown["HostConfig"], &shown["Config"]["Labels"]),
        (&host, &json!({}))
    );
    let row = |it: &Value| json!([it["Source"], it["Destination"], it["RW"]]);
    assert_eq!(
        shown["Mounts"]
            .as_array()
            .unwrap()
            .iter()
            .map(row)
            .collect::<Value>(),
        json!([
            ["/var/run/docker.sock", "/var/run/docker.sock", false],
            ["/run/docker.sock", "/s", true],
            ["/run/docker.sock", "/data/s", true],
        ])
    );
}

#[test]
fn a_node_gets_only_the_scopes_of_its_containers() {
    let mut world = world();
    let admits = |world: &World, on, name| admitted_scope(&world.cluster, node(on), name).is_some();
    for (on, name, expected) in [
        (1, "deployer-shop", true),
        (1, "discovery-shop", true),
        (1, "discovery", false),
        (2, "discovery", true),
        (2, "deployer-shop", false),
        (3, "deployer-shop", false),
    ] {
        assert_eq!(admits(&world, on, name), expected, "{name} on {on}");
    }
    let planned = plan(&world.cluster);
    assert_eq!(
        planned.keys().copied().collect::<Vec<_>>(),
        [node(1), node(2)]
    );
    assert!(!is_outdated(&world.cluster, node(1), planned.get(&node(1))));
    assert!(is_outdated(&world.cluster, node(1), planned.get(&node(2))));
    assert!(
        is_outdated(&world.cluster, node(1), None) && !is_outdated(&world.cluster, node(3), None)
    );

    let before = world.cluster.clone();
    world.apply(reserve(1, 6, Some(shop()), Some(SocketRole::Deployer)));
    for (number, stays) in [(1, true), (6, false)] {
        world.apply(Command::Release {
            request: RequestId::from_bytes([number; 16]),
        });
        assert_eq!(admits(&world, 1, "deployer-shop"), stays);
        assert_eq!(changes::sockets_differ(&world.cluster, &before), !stays);
    }
}

#[test]
fn inherited_mounts_cannot_replace_a_scoped_socket() {
    let host = json!({"Binds": [BIND], "VolumesFrom": ["donor"]});
    let mount = &rewritten(&host)["HostConfig"]["Mounts"][0];
    assert_eq!(mount["Target"], "/var/run/docker.sock");
    let world = world();
    let body = json!({"Image": "it", "HostConfig": host}).to_string();
    let parsed = Body::parse(body.as_bytes()).unwrap();
    let wanted = parsed.read().unwrap();
    for (number, is_accepted) in [(1, true), (2, false), (3, false)] {
        let request = reservation(1, number, "c", &[], &[]).request;
        let created = world
            .view(|view| for_engine(view.cluster, "c", request, &wanted, (body.as_bytes(), b"")));
        assert_eq!(created.is_ok(), is_accepted, "{created:?}");
    }
}

#[test]
fn the_number_of_socket_binds_is_limited() {
    let binds = Vec::from_iter((0..=MAX_BINDS).map(|it| format!("/run/docker.sock:/s{it}")));
    let body = json!({"Image": "it", "HostConfig": {"Binds": binds}}).to_string();
    let refused = with_socket_in(body.as_bytes(), "/d", &[]).unwrap_err();
    assert!(refused.message.contains("at most 8 times"), "{refused:?}");
}
