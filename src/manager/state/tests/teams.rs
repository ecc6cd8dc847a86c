//! Teams, their quotas, and the certificates that depend on each other.

use flotilla_model::{ClientAccess, ClientRole, Serial, Team, TeamName};

use super::*;

pub(super) fn shop() -> TeamName {
    "shop".parse().unwrap()
}

fn team(memory_bytes: u64) -> Box<Team> {
    Box::new(Team {
        quota: Resources::new(0, memory_bytes),
        ..Team::new(shop())
    })
}

pub(super) fn set(before: Option<u64>, after: u64) -> Command {
    Command::StepTeam {
        step: TeamStep::Set {
            before: before.map(team),
            after: team(after),
        },
    }
}

pub(super) fn remove_team() -> Command {
    Command::StepTeam {
        step: TeamStep::Remove(shop()),
    }
}

fn world() -> World {
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel {
        level: FEATURE_LEVEL,
    });
    world.ok(set(None, 2 * GIB));
    world
}

fn reserve_for_shop(number: u8, volumes: &[&str]) -> Command {
    Command::Reserve(Reservation {
        team: Some(shop()),
        claim: Resources::new(0, GIB),
        volumes: volumes.iter().map(ToString::to_string).collect(),
        ..reservation(number, &format!("c{number}"), 1 + number % 2)
    })
}

fn issue(number: u8, issuer: Option<u8>, team: Option<TeamName>) -> Command {
    let serial = |number| Serial::from_bytes([number; 16]);
    let role = if team.is_some() {
        ClientRole::Deployer
    } else {
        ClientRole::Admin
    };
    Command::RecordCertificate {
        serial: serial(number),
        name: "ci".parse().unwrap(),
        expires: second(1000),
        access: ClientAccess {
            role,
            team,
            issuer: issuer.map(serial),
            ..ClientAccess::default()
        },
    }
}

fn admitted(world: &World) -> Vec<u8> {
    (1..9)
        .filter(|it| world.cluster.admits(Serial::from_bytes([*it; 16])))
        .collect()
}

#[test]
fn quota_covers_all_nodes_starts_and_updates() {
    let mut world = world();
    world.ok(reserve_for_shop(1, &[]));
    world.ok(reserve_for_shop(2, &[]));
    let over = "the memory quota of team shop is exceeded";
    assert!(world.refused(reserve_for_shop(3, &[])).starts_with(over));
    let grow = Command::SetClaim {
        request: request(1),
        claim: Resources::new(0, GIB + 1),
        observed: false,
    };
    assert!(world.refused(grow).starts_with(over));
    world.ok(Command::Bind {
        request: request(1),
        container: container(1),
    });
    world.ok(exited(1, 1));
    world.ok(reserve_for_shop(3, &[]));
    assert!(world.refused(acquire_resources(1)).starts_with(over));
    let started_by_engine = Command::AcquireResources {
        request: request(1),
        running: true,
    };
    assert!(world.refused(started_by_engine).starts_with(over));
    world.ok(set(Some(2 * GIB), 3 * GIB));
    world.apply(acquire_resources(1)).unwrap();
    assert_eq!(world.cluster.team_usage(&shop()).memory_bytes, 3 * GIB);
}

#[test]
fn a_volume_keeps_its_first_owner() {
    let mut world = world();
    world.ok(Command::Reserve(Reservation {
        volumes: vec!["db".to_owned()],
        ..reservation(1, "admins", 1)
    }));
    assert_eq!(
        world.refused(reserve_for_shop(2, &["db"])),
        "volume db does not belong to team shop: use another name"
    );
}

#[test]
fn removal_needs_an_empty_team_and_revokes_its_certificates() {
    let mut world = world();
    world.ok(issue(1, None, None));
    world.ok(issue(2, Some(1), Some(shop())));
    world.ok(reserve_for_shop(1, &[]));
    assert!(
        world
            .refused(remove_team())
            .contains("still owns container c1")
    );
    world.ok(remove(1));
    world.ok(remove_team());
    world.ok(set(None, GIB));
    assert_eq!(admitted(&world), [1]);
}

#[test]
fn revocation_reaches_all_that_was_issued() {
    let mut world = world();
    for (number, issuer) in [
        (1, None),
        (2, Some(1)),
        (3, Some(2)),
        (4, Some(3)),
        (5, Some(1)),
    ] {
        world.ok(issue(number, issuer, None));
    }
    world.ok(certificates::revoke(&[2]));
    assert_eq!(admitted(&world), [1, 5]);
    assert_eq!(
        world.refused(issue(6, Some(3), None)),
        "your certificate was revoked"
    );
}

#[test]
fn stored_records_keep_their_names() {
    let team = serde_json::json!({
        "name": "shop",
        "quota": Resources::new(1, 2),
        "default_limits": Resources::new(3, 4),
        "pids_limit": 5,
        "constraints": ["node.labels.team==shop"],
        "grants": ["bind:/a", "bind:/b/*", "bind-ro:/c", "cap:KILL", "ports:1-2", "route:d", "registry:e", "image:f", "network:g", "subnets", "traefik", "builds"],
    });
    let stored = serde_json::json!([
        [{"set": {"before": null, "after": team}}, {"pulled": ["shop", "a:1"]}, {"remove": "shop"}],
        {"team": team, "images": {"a:1": "2026-01-01T00:00:00Z"}},
        {"role": "deployer", "team": "shop", "issuer": "01".repeat(16)},
        {"number": 1, "hash": "02".repeat(32)},
    ]);
    let read: (
        Vec<TeamStep>,
        crate::teams::TeamRecord,
        ClientAccess,
        AuditMark,
    ) = serde_json::from_value(stored.clone()).unwrap();
    assert_eq!(serde_json::json!(read), stored);
}
