//! Secrets and configs.

use api_compat::swarm::file_spec::Kind;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Attempts, Slot};

use super::services::{service, wanted};
use super::*;

fn file(number: u8) -> FileId {
    FileId::from_number(number.into())
}

fn blob(number: u8) -> BlobId {
    BlobId::from_bytes([number; 32])
}

fn add(number: u8, kind: Kind, name: &str) -> Command {
    Command::AddFile(NewFile {
        id: file(number),
        kind,
        name: name.to_owned(),
        labels: BTreeMap::new(),
        is_template: false,
        data: blob(number),
    })
}

fn rotate(from: u8, to: u8, rolls: bool) -> Command {
    let Command::AddFile(new) = add(to, Kind::Secret, "key") else {
        unreachable!("constructed above");
    };
    Command::RotateFile {
        from: file(from),
        new,
        rolling: rolls.then(|| service(1)).into_iter().collect(),
    }
}

fn uses(number: u8) -> DesiredService {
    DesiredService {
        files: [file(number)].into(),
        ..wanted(&format!("\"{}\"", file(number)), 80)
    }
}

impl World {
    fn released_blobs(&mut self) -> Vec<BlobId> {
        let released = self.cluster.released();
        let ids = released.into_iter().map(|id| BlobId::from_bytes(id.0));
        ids.collect()
    }
}

#[test]
fn names_are_unique_per_kind() {
    let mut world = World::with_swarm();
    world.ok(add(1, Kind::Secret, "key"));
    world.ok(add(2, Kind::Config, "key"));
    let refused = world.refused(add(3, Kind::Secret, "key"));
    assert_eq!(refused, "secret key already exists");
    // The blob of a rejected create is released.
    assert_eq!(world.released_blobs(), [blob(3)]);
    let named = world.cluster.file_named(Kind::Config, "key");
    assert_eq!(named.map(|known| known.id), Some(file(2)));
    // A repeated request has encrypted the data again.
    let Command::AddFile(again) = add(1, Kind::Secret, "key") else {
        unreachable!("constructed above");
    };
    let data = blob(4);
    world
        .apply(Command::AddFile(NewFile { data, ..again }))
        .expect("accepted");
    assert_eq!(world.released_blobs(), [data]);
}

#[test]
fn label_update_requires_the_current_version() {
    let mut world = World::with_swarm();
    world.ok(add(1, Kind::Secret, "key"));
    let version = |world: &World| world.cluster.file(file(1)).expect("exists").version;
    let label = |version| Command::LabelFile {
        file: file(1),
        version,
        labels: [("a".to_owned(), "b".to_owned())].into(),
    };
    let seen = version(&world);
    world.apply(label(seen)).expect("accepted");
    assert!(version(&world) > seen);
    assert_eq!(world.refused(label(seen)), "update out of sequence");
}

#[test]
fn secret_in_use_cannot_be_removed() {
    let mut world = World::with_swarm();
    let remove = |number| Command::RemoveFile { file: file(number) };
    let create = |number| Command::AddService {
        service: service(1),
        name: "web".to_owned(),
        wanted: uses(number),
    };
    assert!(world.refused(create(1)).ends_with("not found"));
    world.ok(add(1, Kind::Secret, "key"));
    world.ok(add(2, Kind::Secret, "new"));
    world.ok(create(1));
    assert_eq!(world.refused(remove(1)), "secret 'key' is used by web");
    // Once the service uses another secret, this one can be removed with its data.
    world
        .update(ServiceChange::Tasks(uses(2)))
        .expect("accepted");
    world.ok(remove(1));
    assert_eq!(world.released_blobs(), [blob(1)]);
    assert_eq!(world.cluster.blobs().collect::<Vec<_>>(), [blob(2)]);
    // Only an automatic rollback may restore a spec whose secret is missing.
    let rollback = |is_automatic| ServiceChange::Rollback {
        why: String::new(),
        is_automatic,
    };
    let missing = Refusal::NoSuchFile { file: file(1) };
    assert_eq!(world.update(rollback(false)), Err(missing));
    world.update(rollback(true)).expect("accepted");
}

#[test]
fn retired_data_is_kept_for_rollback() {
    let mut world = World::with_swarm();
    world.ok(add(1, Kind::Secret, "key"));
    world.ok(Command::AddService {
        service: service(1),
        name: "web".to_owned(),
        wanted: uses(1),
    });
    for (from, rolls, released) in [
        (1, true, vec![]),
        (2, true, vec![blob(1)]),
        (3, false, vec![blob(2), blob(3)]),
        (4, true, vec![]),
    ] {
        world
            .apply(rotate(from, from + 1, rolls))
            .expect("accepted");
        assert_eq!(world.released_blobs(), released, "from {from}");
    }
    assert_eq!(world.refused(rotate(4, 6, true)), "update out of sequence");
    assert_eq!(world.released_blobs(), [blob(6)]);
    let mut restored = Cluster::new();
    restored
        .restore(&Cluster::snapshot(&world.cluster))
        .expect("restored");
    assert!(restored == world.cluster);
    world.ok(Command::RemoveService {
        service: service(1),
    });
    assert_eq!(world.released_blobs(), [blob(4)]);
}

#[test]
fn retired_data_is_kept_for_old_tasks() {
    let mut world = World::with_swarm();
    world.ok(add(1, Kind::Secret, "key"));
    world.ok(Command::AddService {
        service: service(1),
        name: "web".to_owned(),
        wanted: uses(1),
    });
    for number in [1, 2] {
        world.steps(vec![TaskStep::Add {
            slot: Slot::Replica(number),
            desired: TaskState::Running,
            not_before: None,
            attempts: Attempts::default(),
            moved: None,
            uses_previous: false,
        }]);
    }
    world.apply(rotate(1, 2, true)).expect("accepted");
    let second = ServiceChange::Tasks(uses(2));
    world.update(second).expect("accepted");
    for number in [1, 2] {
        assert_eq!(world.released_blobs(), []);
        world.steps(vec![TaskStep::Want {
            task: TaskId::nth(service(1), number),
            desired: TaskState::Shutdown,
        }]);
    }
    assert_eq!(world.released_blobs(), [blob(1)]);
}

#[test]
fn files_survive_snapshots_and_are_removed_with_the_swarm() {
    let mut world = World::with_swarm();
    world.ok(add(1, Kind::Config, "conf"));
    let mut restored = Cluster::new();
    restored
        .restore(&Cluster::snapshot(&world.cluster))
        .expect("restored");
    assert!(restored == world.cluster);
    world
        .apply(Command::LeaveSwarm { force: false })
        .expect("accepted");
    assert_eq!(world.cluster.files().count(), 0);
    assert_eq!(world.released_blobs(), [blob(1)]);
}

#[test]
fn a_repeated_create_does_not_undo_a_removal() {
    let mut world = World::with_swarm();
    world.ok(Command::RaiseFeatureLevel { level: SAFE_MOVES });
    world.ok(add(1, Kind::Secret, "key"));
    world.ok(Command::RemoveFile { file: file(1) });
    assert_eq!(world.released_blobs(), [blob(1)]);
    let repeated = world.apply(add(1, Kind::Secret, "key"));
    assert_eq!(repeated, Ok(Change::File(file(1))));
    assert!(world.cluster.file_named(Kind::Secret, "key").is_none());
    assert_eq!(world.released_blobs(), [blob(1)]);
}
