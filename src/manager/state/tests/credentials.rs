//! Credentials after a restore, and the sessions of accounts.

use flotilla_model::{ClientRole, Serial, User};

use super::certificates::{record, revoke};
use super::*;

fn world() -> World {
    let mut world = World::new();
    let level = FEATURE_LEVEL;
    world.ok(Command::RaiseFeatureLevel { level });
    world
}

fn set_user(name: &str, role: Option<ClientRole>) -> Command {
    let name = name.parse().expect("a name");
    let team = None;
    let user = User { name, role, team };
    Command::SetUser { user }
}

#[test]
fn restored_certificates_wait_for_a_confirmation() {
    let mut world = world();
    let admitted = |world: &World| {
        [1, 2, 3].map(|number| world.cluster.admits(Serial::from_bytes([number; 16])))
    };
    world.ok(record(1, "alice", 100));
    world.ok(record(2, "mallory", 100));
    world.cluster.suspend_credentials(7);
    world.ok(record(3, "bob", 100));
    assert_eq!(admitted(&world), [false, false, true]);

    let snapshot = Cluster::snapshot(&world.cluster);
    world.cluster = Cluster::new();
    world.cluster.restore(&snapshot).expect("restores");
    assert_eq!(admitted(&world), [false, false, true]);

    world.ok(revoke(&[2]));
    world.ok(Command::ConfirmRestore);
    assert_eq!(admitted(&world), [true, false, true]);
}

#[test]
fn a_restore_ends_tokens_and_sessions_for_good() {
    let backup = world().cluster;
    let restored = |random| {
        let mut world = world();
        world.cluster.suspend_credentials(random);
        world.ok(Command::ConfirmRestore);
        assert!(world.cluster.are_keys_exposed());
        world.cluster
    };
    let all = [backup, restored(0), restored(u64::MAX)];
    let tokens = all.iter().map(Cluster::join_generation);
    let stamps = all.iter().map(|it| it.session_stamp(None));
    assert_eq!(BTreeSet::from_iter(tokens).len(), 3);
    assert_eq!(BTreeSet::from_iter(stamps).len(), 3);
}

#[test]
fn a_session_does_not_return_with_the_rights_of_its_account() {
    let mut world = world();
    let admin = Some(ClientRole::Admin);
    let viewer = Some(ClientRole::Viewer);
    let mut seen = BTreeSet::from([world.cluster.session_stamp(Some("ann"))]);
    for (name, role, is_new) in [
        ("bob", viewer, true),
        ("ann", admin, true),
        ("ann", admin, false),
        ("bob", None, false),
        ("ann", None, true),
        ("ann", admin, true),
        ("ann", viewer, true),
        ("ann", admin, true),
    ] {
        world.ok(set_user(name, role));
        let stamp = world.cluster.session_stamp(Some("ann"));
        assert_eq!(seen.insert(stamp), is_new, "{name} {role:?}");
        assert_eq!(world.cluster.session_stamp(None), [0, 0]);
    }
}

#[test]
fn keys_are_exposed_until_their_rotation() {
    let mut world = world();
    let expose = || Command::ExposeKeys { generation: 0 };
    world.ok(expose());
    assert!(world.cluster.are_keys_exposed());
    world.ok(Command::RotateKeys(NewKeys {
        generation: 1,
        key: Digest::from_bytes([1; 32]),
        authority: Authority {
            certificate: String::new(),
            sealed_key: Vec::new(),
        },
        revoke_certificates: false,
    }));
    world.ok(expose());
    assert!(!world.cluster.are_keys_exposed());
}
