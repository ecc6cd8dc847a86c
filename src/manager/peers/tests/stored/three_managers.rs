//! The data directories of three managers of commit dae70c0, and a backup of their cluster.

use std::path::Path;

use flotilla_model::Strategy;
use flotilla_peers::storage::data_dir::Data;
use flotilla_peers::storage::recovery;
use flotilla_state::Cluster;

use crate::{
    assert_containers, create_spec, decrypt, node, nodes, open, placement, sorted, unpack,
};

const RELEASE: &str = "dae70c0";

#[tokio::test]
async fn each_manager_has_everything() {
    let fixture = unpack(RELEASE);
    for number in 0..3 {
        let path = fixture.path().join(format!("manager-{number}"));
        let survivor = recovery::inspect(&path).expect("opens");
        assert_eq!(survivor.others.len(), 2);
        survivor.force_new_cluster().expect("recovers");
        assert_everything(&path, fixture.path()).await;
    }
}

#[tokio::test]
async fn the_backup_has_everything() {
    let fixture = unpack(RELEASE);
    let path = fixture.path().join("restored");
    recovery::restore(&fixture.path().join("backup"), &path).expect("restores");
    assert_everything(&path, fixture.path()).await;
}

async fn assert_everything(path: &Path, fixture: &Path) {
    let (data, cluster) = open(path).await;
    assert_containers(&cluster, fixture);
    assert_eq!(
        nodes(&cluster),
        [r#"alpha Active {"zone": "a"}"#, "beta Pause {}"]
    );
    assert_eq!(cluster.settings().expect("settings").name, "stored");
    let policy = cluster.policy();
    assert_eq!(
        (policy.strategy, policy.random_ports.first),
        (Strategy::Binpack, 20_000)
    );
    assert!(cluster.tags().any(|tag| tag.name.ends_with("app:v1")));
    let uploads = cluster.volume("uploads").expect("a volume");
    assert_eq!(uploads.location.bound(), Some(node(&cluster, "alpha").id));
    let spec = create_spec(&data, placement(&cluster, "plain")).await;
    assert!(spec.contains("uploads:/uploads"), "{spec}");
    assert_certificates(&data, &cluster);
    assert_services(&data, &cluster).await;
    data.store.shutdown().await;
}

fn assert_certificates(data: &Data, cluster: &Cluster) {
    let authority = cluster.authority().expect("a CA");
    let key = data
        .seal
        .open(b"certificate authority", &authority.sealed_key);
    assert!(key.is_ok());
    let clients = cluster.certificates();
    let clients = clients.map(|it| format!("{} revoked={}", it.name, it.revoked.is_some()));
    assert_eq!(sorted(clients), ["alice revoked=false", "bob revoked=true"]);
}

async fn assert_services(data: &Data, cluster: &Cluster) {
    let networks = sorted(cluster.networks().map(|it| it.name.clone()));
    assert_eq!(networks, ["back", "front"]);
    let back = cluster.network_named("back").expect("a network");
    let overlay = back.overlay.as_ref().expect("an overlay");
    assert_eq!(overlay.subnet.to_string(), "10.200.0.0/16");
    assert!(overlay.numbers.contains_key(&node(cluster, "beta").id));

    let services = cluster.services().map(|service| {
        service.spec.read().expect("a valid spec");
        let tasks = cluster.tasks_of(service.id).filter(|task| task.is_live());
        format!("{} {}", service.name, tasks.count())
    });
    assert_eq!(sorted(services), ["agent 2", "nightly 0", "web 2"]);
    let web = cluster.service_named("web").expect("a service");
    assert!(web.spec.text.contains("VERSION=2") && web.previous.is_some());
    assert_eq!(web.spec.ports[0].published, 8080);
    assert!(web.addresses.contains_key(&back.id));
    let nightly = cluster.service_named("nightly").expect("a job");
    assert!(nightly.spec.text.contains("0 3 * * *"));

    let mut files = Vec::new();
    for file in cluster.files() {
        assert!(web.spec.files.contains(&file.id));
        let content = decrypt(data, file.data, format!("file {}", file.id).as_bytes()).await;
        files.push(format!("{}: {content}", file.name));
    }
    files.sort_unstable();
    assert_eq!(files, ["password: not a real password", "site: listen 80"]);
}
