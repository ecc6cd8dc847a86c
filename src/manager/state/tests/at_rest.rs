//! The encryption of entries and snapshots.

use flotilla_model::encryption::Seal;

use super::*;

fn keyed(key: u8) -> Cluster {
    Cluster::with_key(Seal::new(&[key; 32]).into())
}

fn commit(cluster: &mut Cluster, command: Command) -> Vec<u8> {
    let entry = cluster.encode(&Envelope::new(
        request(0),
        Caller::local(),
        second(0),
        command,
    ));
    read_outcome(&raft_store::Machine::apply(cluster, 1, &entry))
        .unwrap()
        .unwrap();
    entry.to_vec()
}

fn shows_a_node(bytes: &[u8]) -> bool {
    String::from_utf8_lossy(bytes).contains("tcp://10.0.0.")
}

fn encrypted() -> Cluster {
    let mut cluster = keyed(1);
    commit(&mut cluster, init_cluster());
    assert!(
        shows_a_node(&commit(&mut cluster, add_node(1)))
            && shows_a_node(&Cluster::snapshot(&cluster))
    );
    commit(&mut cluster, Command::RaiseFeatureLevel { level: ACCESS });
    cluster
}

#[test]
fn encryption_begins_with_its_feature_level_and_outlasts_a_restore() {
    let cluster = encrypted();
    let mut restored = keyed(1);
    let snapshot = Cluster::snapshot(&cluster);
    assert!(!shows_a_node(&snapshot));
    assert!(keyed(2).restore(&snapshot).is_err() && Cluster::new().restore(&snapshot).is_err());
    restored.restore(&snapshot).unwrap();
    assert_eq!(restored, cluster);
    assert!(!shows_a_node(&commit(&mut restored, add_node(2))));
}

#[test]
fn stored_data_opens() {
    let mut cluster = keyed(1);
    cluster
        .restore(include_bytes!("encrypted.snapshot"))
        .unwrap();
    raft_store::Machine::apply(&mut cluster, 2, include_bytes!("encrypted.entry"));
    assert_eq!(cluster.nodes().count(), 2);
}
