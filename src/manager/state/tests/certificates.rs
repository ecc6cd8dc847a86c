//! The certificate authority and the certificates of clients.

use flotilla_model::Serial;

use super::*;
use crate::Authority;

fn serial(number: u8) -> Serial {
    Serial::from_bytes([number; 16])
}

pub(super) fn authority(number: u8) -> Command {
    Command::InitAuthority(Authority {
        certificate: format!("certificate {number}"),
        sealed_key: vec![number],
    })
}

/// Records a certificate that is valid until this second.
pub(super) fn record(number: u8, name: &str, until: i64) -> Command {
    Command::RecordCertificate {
        serial: serial(number),
        name: name.parse().expect("a name"),
        expires: second(until),
        access: Default::default(),
    }
}

pub(super) fn revoke(numbers: &[u8]) -> Command {
    Command::RevokeCertificates {
        with_issued: true,
        serials: numbers.iter().copied().map(serial).collect(),
    }
}

#[test]
fn token_generation_never_decreases() {
    let mut world = World::new();
    assert_eq!(world.cluster.join_generation(), 0);
    for (generation, expected) in [(2, 2), (2, 2), (1, 2), (3, 3)] {
        let change = world.apply(Command::RotateJoinToken { generation });
        assert_eq!(change, Ok(Change::JoinToken(expected)));
        assert_eq!(world.cluster.join_generation(), expected);
    }
}

#[test]
fn ca_is_initialised_once() {
    let mut world = World::new();
    assert!(world.cluster.authority().is_none());
    for number in [1, 2] {
        world.apply(authority(number)).expect("accepted");
        let now = world.cluster.authority().expect("exists");
        assert_eq!(now.certificate, "certificate 1");
    }
}

#[test]
fn only_recorded_unrevoked_certificates_are_accepted() {
    let mut world = World::new();
    let check = |world: &World, expected: [bool; 3]| {
        assert_eq!([1, 2, 3].map(|n| world.cluster.admits(serial(n))), expected);
    };
    world.apply(record(1, "ci", 1000)).expect("accepted");
    world.apply(record(2, "ci", 1000)).expect("accepted");
    check(&world, [true, true, false]);
    // The serial number 3 is unknown, and stays so.
    world.apply(revoke(&[1, 3])).expect("accepted");
    check(&world, [false, true, false]);
    // A repeated command does not bring it back.
    world.apply(record(1, "ci", 1000)).expect("accepted");
    check(&world, [false, true, false]);
}

#[test]
fn an_expired_certificate_is_forgotten_after_a_week() {
    const DAY: i64 = 24 * 3600;
    let mut world = World::new();
    world.apply(record(1, "old", DAY)).expect("accepted");
    let mut count_at = |day: i64, number| {
        world.now = day * DAY;
        world
            .apply(record(number, "new", 99 * DAY))
            .expect("accepted");
        world.cluster.certificates().count()
    };
    assert_eq!(count_at(7, 2), 2);
    assert_eq!(count_at(9, 3), 2);
}

fn fingerprint(number: u8) -> flotilla_model::Digest {
    flotilla_model::Digest::from_bytes([number; 32])
}

/// Records a certificate with a fingerprint.
fn record_in(generation: usize, number: u8) -> Command {
    Command::RecordCertificate {
        serial: serial(number),
        name: "ci".parse().expect("a name"),
        expires: second(1000 * i64::from(number)),
        access: flotilla_model::ClientAccess {
            generation,
            fingerprint: Some(fingerprint(number)),
            ..Default::default()
        },
    }
}

fn rotate(generation: usize, number: u8, revoke_certificates: bool) -> Command {
    Command::RotateKeys(crate::NewKeys {
        generation,
        key: fingerprint(number),
        authority: Authority {
            certificate: format!("certificate {number}"),
            sealed_key: vec![number],
        },
        revoke_certificates,
    })
}

fn in_use(world: &World, at: i64) -> Vec<u8> {
    let all = world.cluster.authorities_in_use(second(at));
    all.map(|it| it.sealed_key[0]).collect()
}

#[test]
fn a_former_ca_stays_in_use_while_a_client_needs_it() {
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel {
        level: crate::ACCESS,
    });
    for command in [
        authority(0),
        record_in(0, 1),
        rotate(1, 1, false),
        rotate(1, 1, false),
        record_in(1, 2),
        rotate(2, 2, false),
    ] {
        world.apply(command).expect("accepted");
    }
    assert_eq!(in_use(&world, 999), [0, 1, 2]);
    assert_eq!(in_use(&world, 1000), [1, 2]);
    assert!(world.cluster.admits_certificate(serial(1), fingerprint(1)));
    assert!(!world.cluster.admits_certificate(serial(1), fingerprint(2)));
    assert_eq!(world.apply(rotate(2, 9, false)), Err(Refusal::KeysRotated));
    assert_eq!(world.apply(record_in(1, 3)), Err(Refusal::KeysRotated));
    world.apply(rotate(3, 3, true)).expect("accepted");
    assert_eq!(in_use(&world, 999), [3]);
    assert!(!world.cluster.admits(serial(2)));
}

#[test]
fn a_rotation_leaves_no_certificate_that_could_be_forged() {
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel {
        level: crate::ACCESS,
    });
    for command in [
        authority(0),
        record(1, "idle", 100_000),
        record(2, "expired", -1),
    ] {
        world.apply(command).expect("accepted");
    }
    let clients = vec![format!("idle ({})", serial(1))];
    assert_eq!(
        world.apply(rotate(1, 1, false)),
        Err(Refusal::NoFingerprint { clients })
    );
    for number in [7, 8] {
        let serial = serial(1);
        let fingerprint = fingerprint(number);
        world
            .apply(Command::SetFingerprint {
                serial,
                fingerprint,
            })
            .expect("accepted");
    }
    world.apply(rotate(1, 1, false)).expect("accepted");
    assert!(world.cluster.admits_certificate(serial(1), fingerprint(7)));
    assert!(!world.cluster.admits_certificate(serial(1), fingerprint(8)));
    assert!(!world.cluster.admits(serial(2)));
}
