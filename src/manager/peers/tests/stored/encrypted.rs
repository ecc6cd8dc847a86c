//! The encrypted data directory of version 0.3.0 after a key rotation, and a backup of its cluster.

use std::path::Path;

use flotilla_model::ClientRole;
use flotilla_peers::storage::data_dir::Data;
use flotilla_peers::storage::recovery;
use flotilla_state::{Cluster, protection, uploads};

use crate::{
    assert_containers, create_spec, decrypt, node, open, placement, read_sealed, sorted, unpack,
};

const RELEASE: &str = "b0b89726";

#[tokio::test]
async fn the_manager_has_everything() {
    let fixture = unpack(RELEASE);
    assert_everything(&fixture.path().join("manager-0"), fixture.path()).await;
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
    assert_eq!((cluster.feature_level(), data.seal.generation()), (9, 1));
    assert_containers(&cluster, fixture);
    assert_secrets(&data, &cluster).await;
    assert_team(&cluster);
    assert_uploads(&data, &cluster).await;
    assert_protection(&data, &cluster);
    data.store.shutdown().await;
}

/// One was encrypted with each key.
async fn assert_secrets(data: &Data, cluster: &Cluster) {
    let mut files = Vec::new();
    for file in cluster.files() {
        let content = decrypt(data, file.data, format!("file {}", file.id).as_bytes()).await;
        files.push(format!("{}: {content}", file.name));
    }
    files.sort_unstable();
    assert_eq!(files, ["after: second key", "before: first key"]);
}

fn assert_team(cluster: &Cluster) {
    let name = "shop".parse().expect("a name");
    let team = cluster.team(&name).expect("a team");
    assert_eq!(
        (team.quota.cpu_nanos, team.quota.memory_bytes),
        (4_000_000_000, 2 << 30)
    );
    assert!(team.has(&"cap:NET_ADMIN".parse().expect("a grant")));
    assert_eq!(placement(cluster, "cart").team.as_ref(), Some(&name));
    assert_eq!(cluster.team_usage(&name).memory_bytes, 512 << 20);
    let access = |client: &str| {
        let mut all = cluster.certificates();
        let found = all.find(|it| it.name.as_str() == client).expect(client);
        let access = &found.access;
        (access.role, access.team.clone(), access.generation)
    };
    assert_eq!(access("ci"), (ClientRole::Deployer, Some(name), 0));
    assert_eq!(access("alice"), (ClientRole::Admin, None, 1));
}

async fn assert_uploads(data: &Data, cluster: &Cluster) {
    let mut content = Vec::new();
    for upload in uploads::all(cluster).filter(|it| it.source.ends_with("/conf")) {
        assert!(upload.is_complete);
        for (index, chunk) in upload.chunks.iter().enumerate() {
            let context = format!("upload {} {index}", upload.id);
            content.extend(read_sealed(data, *chunk, context.as_bytes()).await);
        }
    }
    let content = String::from_utf8_lossy(&content);
    assert!(content.contains("site.conf") && content.contains("listen 80"));
    assert_eq!(uploads::data_volumes(cluster).count(), 1);
    let spec = create_spec(data, placement(cluster, "web")).await;
    assert!(spec.contains("/conf"), "{spec}");
}

fn assert_protection(data: &Data, cluster: &Cluster) {
    let alpha = node(cluster, "alpha").id;
    let beta = node(cluster, "beta").id;
    let volume = cluster.volume("data").expect("a volume");
    let state = &volume.protection;
    assert_eq!(volume.primary(), Some(alpha));
    assert_eq!(state.standby.map(|it| it.node), Some(beta));
    assert!(state.identity.is_some() && state.backed_up.is_some());
    assert_eq!(
        sorted(state.overrides.values().cloned()),
        ["1h", "2s", "auto"]
    );
    let repository = protection::repository(cluster).expect("a repository");
    assert_eq!(repository.node, Some(beta));
    let access = repository.access.as_bytes();
    assert!(data.seal.open(b"backup repository", access).is_ok());
}
