//! The data directory of version 0.4.0 with a deploy and a rollout in progress, and a backup of its cluster.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use flotilla_backup::{Part, Reader};
use flotilla_model::deploy::Role;
use flotilla_model::revision::ProjectKey;
use flotilla_model::{BlobId, ClientRole};
use flotilla_peers::storage::data_dir::Data;
use flotilla_peers::storage::recovery;
use flotilla_planner::graphs::{FrameId, Measure, Series, find_sample};
use flotilla_planner::revisions::SavedSpecs;
use flotilla_state::{Cluster, protection, uploads};
use flotilla_transport::certificates::TlsContent;
use raft_store::Machine;
use serde_json::Value;

use crate::{
    assert_containers, create_spec, decrypt, node, open, placement, read_sealed, sorted, unpack,
};

const RELEASE: &str = "5583b248";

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

/// The log has only entries, and the backup has the state to which the release had applied them. A field with a default
/// whose stored name has changed would pass the other tests unless they happen to look at it.
#[tokio::test]
async fn entries_and_snapshots_lose_no_value() {
    let fixture = unpack(RELEASE);
    let (data, replayed) = open(&fixture.path().join("manager-0")).await;
    let snapshot = snapshot_in(&fixture.path().join("backup"));
    let mut restored = Cluster::clone(&replayed);
    restored.restore(&snapshot).expect("restores");
    let stored = decode_snapshot(&data, &snapshot);
    for cluster in [&restored, &replayed] {
        assert_contains(
            &decode_snapshot(&data, &Cluster::snapshot(cluster)),
            &stored,
            "",
        );
    }
    data.store.shutdown().await;
}

#[test]
fn the_graphs_have_their_samples() {
    let fixture = unpack(RELEASE);
    let name = "0-1799165379";
    assert_eq!(FrameId::parse(name), Some(FrameId::measured(1_799_165_379)));
    let frame = fs::read(fixture.path().join("manager-0/graphs").join(name)).expect("reads");
    let memory = |series| {
        let read = |offset| {
            frame
                .get(usize::try_from(offset).ok()?..)?
                .first_chunk()
                .copied()
        };
        find_sample(series, frame.len() as u64, read)?.get(Measure::Memory)
    };
    assert_eq!(memory(Series::CLUSTER), Some(3_452_928.0));
    for series in [
        Series::node("alpha"),
        Series::service("mail_api"),
        Series::project("blog"),
    ] {
        assert!(
            memory(series).is_some_and(|bytes| bytes > 0.0),
            "{series:?}"
        );
    }
}

async fn assert_everything(path: &Path, fixture: &Path) {
    let (data, cluster) = open(path).await;
    assert_eq!(cluster.feature_level(), 13);
    assert_containers(&cluster, fixture);
    for placement in cluster.placements() {
        assert!(create_spec(&data, placement).await.contains("busybox"));
    }
    assert_access(&cluster);
    assert_credentials(&data, &cluster);
    assert_revisions(&data, &cluster).await;
    assert_kept_logs(&data, &cluster).await;
    assert_deploy(&cluster);
    assert_rollout(&data, &cluster).await;
    assert_volumes(&cluster);
    let policy = cluster.policy();
    assert_eq!(policy.create_wait, Duration::from_secs(20));
    assert_eq!(
        sorted(
            cluster
                .alerts()
                .map(|(_, it)| format!("{} {}", it.name, it.object))
        ),
        ["OomKill greedy"]
    );
    data.store.shutdown().await;
}

fn assert_access(cluster: &Cluster) {
    let shop = Some("shop".parse().expect("a name"));
    let users = cluster
        .users()
        .map(|it| (it.name.as_str(), it.role, &it.team));
    assert_eq!(
        Vec::from_iter(users),
        [
            ("alice", Some(ClientRole::Deployer), &shop),
            ("bob", Some(ClientRole::Viewer), &None),
            ("carol", None, &None)
        ]
    );
    assert!(cluster.policy().refuses_unlisted_users);
    assert_eq!(placement(cluster, "cart").team, shop);
    assert_eq!(
        cluster.scoped_sockets_on(node(cluster, "beta").id).count(),
        1
    );
    assert!(
        cluster
            .listeners()
            .values()
            .any(|ports| ports.contains(&2380))
    );
}

/// These are encrypted inside the state.
fn assert_credentials(data: &Data, cluster: &Cluster) {
    let beta = node(cluster, "beta");
    let files = beta.tls_files.as_ref().expect("TLS files");
    let files = TlsContent::open(&data.seal, beta.id, files).expect("decrypts");
    assert!(files.cert.contains("CERTIFICATE") && files.key.contains("PRIVATE KEY"));

    let idle = cluster.service_named("idle").expect("a service");
    let auth = idle.spec.registry_auth.as_ref().expect("credentials");
    assert!(
        data.seal
            .open(idle.id.to_string().as_bytes(), auth.as_bytes())
            .is_ok()
    );

    let repository = protection::repository(cluster).expect("a repository");
    assert!(
        data.seal
            .open(b"backup repository", repository.access.as_bytes())
            .is_ok()
    );
}

/// Each revision has its specs, and the version of the files or of the secret that they need.
async fn assert_revisions(data: &Data, cluster: &Cluster) {
    for (project, service, content) in [(blog(), "web", "page"), (mail(), "mail_api", "token")] {
        let revisions = cluster.revisions(&project);
        assert_eq!(Vec::from_iter(revisions.iter().map(|it| it.number)), [1, 2]);
        assert!(revisions[1].changes[service].contains("variable VERSION"));
        for revision in revisions {
            let number = revision.number;
            let stored = history_text(data, revision.specs).await;
            let specs: SavedSpecs = serde_json::from_str(&stored).expect("decodes");
            let stored = serde_json::from_str(&stored).expect("JSON");
            assert_contains(&serde_json::to_value(&specs).expect("encodes"), &stored, "");
            assert!(specs.keys().eq(revision.services.keys()));
            let saved = &specs[service];
            assert!(saved.spec.contains(&format!("VERSION={number}")));

            let mut needed = Vec::new();
            for id in &saved.uploads {
                let upload = uploads::get(cluster, *id).expect("an upload");
                for (index, chunk) in upload.chunks.iter().enumerate() {
                    let context = format!("upload {id} {index}");
                    needed.extend(read_sealed(data, *chunk, context.as_bytes()).await);
                }
            }
            for id in &saved.files {
                let file = cluster.file(*id).expect("a secret");
                needed.extend(read_sealed(data, file.data, format!("file {id}").as_bytes()).await);
            }
            let needed = String::from_utf8_lossy(&needed);
            assert!(needed.contains(&format!("{content} {number}")), "{needed}");
        }
    }
}

async fn assert_kept_logs(data: &Data, cluster: &Cluster) {
    let logs = Vec::from_iter(cluster.kept_logs());
    assert_eq!(logs.len(), 2);
    let expected = [
        ("blog-web-1.old-", "serving version 1"),
        ("blog-web-1.failed-", "serving version 3"),
    ];
    for (log, (name, line)) in logs.into_iter().zip(expected) {
        assert_eq!((&log.project, &*log.service), (&blog(), "web"));
        assert!(log.name.starts_with(name));
        assert!(history_text(data, log.text).await.contains(line));
    }
}

fn assert_deploy(cluster: &Cluster) {
    let members = Vec::from_iter(cluster.deploys_in("blog"));
    assert_eq!(members.len(), 2);
    for (placement, member) in members {
        assert_eq!(member.replica, "blog-web-1");
        match placement.name == member.replica {
            true => assert!(member.is_on_trial()),
            false => assert!(matches!(
                member.role,
                Role::Predecessor {
                    was_running: true,
                    ..
                }
            )),
        }
        let ingress = placement.ingress.as_ref().expect("a route");
        assert_eq!(ingress.labels["com.flotilla.route"], "blog.example.org");
    }
    let [failed] = cluster.failed_deploys() else {
        panic!("{:?}", cluster.failed_deploys());
    };
    assert!(failed.reason.contains("exited with code 3"));
}

async fn assert_rollout(data: &Data, cluster: &Cluster) {
    let rollout = cluster.rollout(&mail()).expect("a rollout");
    assert_eq!((rollout.timeout_seconds, &rollout.failure), (86_400, &None));
    assert_eq!(
        sorted(rollout.awaited.values().map(|it| it.name.clone())),
        ["mail_api", "mail_sender"]
    );
    // A failure restores the first, and creates the second again.
    let former = Vec::from_iter(rollout.former_specs().map(|(spec, _)| spec));
    assert!(
        former.len() == 2 && former[0].contains("VERSION=2") && former[1].contains("mail_worker")
    );

    let api = cluster.service_named("mail_api").expect("a service");
    assert!(api.spec.text.contains("VERSION=3") && cluster.awaits_pre_deploy(api.id));
    let job = cluster.service_named("mail_api-pre-deploy").expect("a job");
    assert_eq!(cluster.pre_deploy_owner(job.id), Some(api.id));
    let secret = cluster
        .file(*api.spec.files.first().expect("a secret"))
        .expect("stored");
    assert_eq!(
        decrypt(data, secret.data, format!("file {}", secret.id).as_bytes()).await,
        "token 3"
    );
}

fn assert_volumes(cluster: &Cluster) {
    let alpha = node(cluster, "alpha").id;
    let beta = node(cluster, "beta").id;
    let volume = cluster.volume("data").expect("a volume");
    assert_eq!(volume.primary(), Some(alpha));
    assert_eq!(volume.protection.standby.map(|it| it.node), Some(beta));
    assert!(volume.protection.backed_up.is_some());
    assert_eq!(
        cluster.volume("moved").expect("a volume").location.bound(),
        Some(beta)
    );
    let seeded = uploads::data_volumes(cluster)
        .next()
        .expect("a data volume");
    let (_, pushed) = cluster.last_push(&seeded.spec.name).expect("a push");
    assert_eq!(pushed.totals.files, 2);
}

fn blog() -> ProjectKey {
    ProjectKey {
        name: "blog".to_owned(),
        is_stack: false,
        team: None,
    }
}

fn mail() -> ProjectKey {
    ProjectKey {
        name: "mail".to_owned(),
        is_stack: true,
        team: None,
    }
}

async fn history_text(data: &Data, id: BlobId) -> String {
    decrypt(data, id, id.as_bytes()).await
}

fn snapshot_in(backup: &Path) -> Vec<u8> {
    let mut backup = Reader::new(File::open(backup).expect("opens")).expect("a backup");
    let mut snapshot = Vec::new();
    while let Some(part) = backup.next_part().expect("reads") {
        if let Part::State(piece) = part {
            snapshot.extend_from_slice(&piece);
        }
    }
    snapshot
}

fn decode_snapshot(data: &Data, snapshot: &[u8]) -> Value {
    let sealed = snapshot
        .strip_prefix(br#"{"format":"encrypted by a newer version"}"#)
        .expect("encrypted");
    serde_json::from_slice(&data.seal.open(b"snapshot", sealed).expect("decrypts")).expect("JSON")
}

/// Checks that `found` has every value of `stored` at the same path. It may have more fields.
fn assert_contains(found: &Value, stored: &Value, path: &str) {
    match (found, stored) {
        (Value::Object(_), Value::Object(fields)) => {
            for (name, field) in fields {
                assert_contains(&found[name], field, &format!("{path}/{name}"));
            }
        }
        (Value::Array(found), Value::Array(stored)) => {
            assert_eq!(found.len(), stored.len(), "the length of {path}");
            for (index, (found, stored)) in found.iter().zip(stored).enumerate() {
                assert_contains(found, stored, &format!("{path}/{index}"));
            }
        }
        _ => assert_eq!(found, stored, "{path}"),
    }
}
