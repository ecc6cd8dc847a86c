//! The data directories of commit 3f221b0, whose log is in format 1. `entries` has only commands; `snapshot` has the
//! same state in a snapshot that the release computed itself.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use flotilla_model::{OnNodeLoss, PortOrigin, Resources};
use flotilla_peers::storage::data_dir::Data;
use flotilla_peers::storage::recovery;
use flotilla_state::{Cluster, DeferredJob, Format1Replay, deferred};
use raft_store::{Format1Log, Machine as _};
use serde_json::{Value, json};

use crate::{assert_containers, create_spec, node, nodes, open, placement, sorted, unpack};

const RELEASE: &str = "3f221b0";
const MIB: u64 = 1 << 20;

#[tokio::test]
async fn everything_is_migrated_and_the_old_log_is_kept() {
    let fixture = unpack(RELEASE);
    for (name, has_snapshot) in [("entries", false), ("snapshot", true)] {
        let path = fixture.path().join(name);
        let old = fs::read(path.join("log.redb")).expect("reads");
        let log = Format1Log::open(&path).expect("opens");
        assert_eq!(log.snapshot().is_some(), has_snapshot);
        let member = log.identity().member;
        drop(log);
        // The second start finds the log migrated.
        for _ in 0..2 {
            let (data, cluster) = open(&path).await;
            assert_eq!(*data.member.as_bytes(), member.0);
            assert_containers(&cluster, fixture.path());
            assert_nodes_and_settings(&cluster);
            assert_placements(&cluster);
            assert_other_objects(&cluster);
            for name in ["web", "drained"] {
                let spec = create_spec(&data, placement(&cluster, name)).await;
                assert!(spec.contains(r#""Name":"always""#), "{spec}");
            }
            data.store.shutdown().await;
        }
        assert_eq!(logs(&path), ["log.redb", "log.redb.format1"]);
        let backup = path.join("log.redb.format1");
        assert!(fs::read(&backup).expect("reads") == old);
        let mode = fs::metadata(backup).expect("exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}

fn assert_nodes_and_settings(cluster: &Cluster) {
    assert_eq!(
        nodes(cluster),
        [
            r#"alpha Active {"com.flotilla.resource.fpga": "2", "zone": "a"}"#,
            r#"beta Drain {"zone": "b"}"#,
            r#"delta Pause {"zone": "d"}"#,
            "gamma Active {}",
        ]
    );
    assert_eq!(node(cluster, "beta").address.as_deref(), Some("192.0.2.7"));
    assert!(node(cluster, "alpha").is_ready() && node(cluster, "gamma").is_down());
    // The removed node is the lab's fourth host, and alpha its first.
    let endpoint = node(cluster, "alpha").endpoint.replace(".11:", ".14:");
    let retired = cluster.retired(&endpoint).expect("a removed node");
    assert_eq!(retired.name, Some("retired".parse().expect("a name")));
    assert_eq!(cluster.settings().expect("settings").name, "stored");
    let policy = cluster.policy();
    let ports = policy.random_ports;
    assert_eq!((ports.first, ports.last), (20_000, 20_999));
    assert_eq!(policy.on_node_loss, OnNodeLoss::Hold);
}

fn assert_placements(cluster: &Cluster) {
    let web = placement(cluster, "web");
    assert_eq!(web.claim, Resources::new(0, 32 * MIB));
    assert_eq!(json!(web.generic), json!({"fpga": 1}));
    assert_eq!(web.volumes, ["uploads"]);
    let port = |origin| web.ports.iter().find(|port| port.origin == origin);
    assert_eq!(
        port(PortOrigin::Requested).expect("a port").port.number,
        8080
    );
    assert!((20_000..21_000).contains(&port(PortOrigin::Chosen).expect("a port").port.number));
    assert!(web.holds_resources && !placement(cluster, "stopped").holds_resources);
    assert_eq!(placement(cluster, "renamed").claim.memory_bytes, 24 * MIB);
    // Reading a create spec again is what makes a container movable.
    assert!(web.lacks_create_spec() && !placement(cluster, "drained").lacks_create_spec());
}

fn assert_other_objects(cluster: &Cluster) {
    let networks = sorted(cluster.networks().map(|it| it.name.clone()));
    assert_eq!(networks, ["front", "net-1", "net-2"]);
    let network = |name| cluster.network_named(name).expect(name);
    assert!(network("front").spec.contains(r#""tier":"front""#));
    assert_eq!(placement(cluster, "web").networks, [network("front").id]);
    let volumes = sorted(cluster.volumes().map(|it| it.spec.name.clone()));
    assert_eq!(volumes, ["unused", "uploads"]);
    let uploads = cluster.volume("uploads").expect("a volume");
    assert_eq!(uploads.location.bound(), Some(node(cluster, "alpha").id));
    assert_eq!(json!(uploads.spec.labels), json!({"keep": "yes"}));
    assert!(cluster.tags().any(|tag| tag.name.ends_with("app:v1")));

    // The jobs of gamma's first outage were done, those of the second were not.
    let jobs = deferred::deferred_on(cluster, node(cluster, "gamma").id).map(|job| match job {
        DeferredJob::RemoveContainer { request } => cluster
            .tombstone(*request)
            .expect("a tombstone")
            .name
            .clone(),
        DeferredJob::Disconnect { request, network } => format!(
            "{} from {}",
            cluster.placement(*request).expect("a placement").name,
            cluster.network(*network).expect("a network").name
        ),
        DeferredJob::RemoveVolume { name } => name.clone(),
        DeferredJob::RemoveImage { image, .. } => image.clone(),
        DeferredJob::RemoveHelpers => "helpers".to_owned(),
    });
    assert_eq!(
        sorted(jobs),
        [
            "disconnected-2 from net-2",
            "image-2:latest",
            "removed-2",
            "volume-2"
        ]
    );
}

#[tokio::test]
async fn replaying_the_commands_gives_the_state_that_the_release_computed() {
    let fixture = unpack(RELEASE);
    let mut states = Vec::new();
    for name in ["entries", "snapshot"] {
        let (data, cluster) = open(&fixture.path().join(name)).await;
        data.store.shutdown().await;
        let mut state: Value = serde_json::from_slice(&Cluster::snapshot(&cluster)).expect("JSON");
        // The snapshot is later and does not record when the log began. Tombstones are kept longer today.
        state["now"].take();
        state["founding"]["at"].take();
        for stone in state["tombstones"].as_array_mut().expect("a list") {
            stone["until"].take();
        }
        states.push(state);
    }
    for (key, replayed) in states[0].as_object().expect("an object") {
        assert_eq!(*replayed, states[1][key], "{key}");
    }
}

/// Format 1 kept the tombstone of a released reservation for an hour, and today's rules keep it for a month.
#[test]
fn a_container_is_adopted_once_its_tombstone_of_format_1_has_expired() {
    let id = "01".repeat(16);
    let container = "02".repeat(32);
    let promise = json!({
        "request": id, "name": "late", "node": id, "claim": Resources::ZERO,
        "ports": [], "networks": [], "volumes": [], "acting": id, "recipe": null,
    });
    let mut reserve = promise.clone();
    reserve["command"] = "reserve".into();
    let adopt =
        json!({"command": "adopt", "promise": promise, "container": container, "claiming": true});
    for (adopted_at, placements) in [("00:59", 0), ("01:01", 1)] {
        let mut replay = Format1Replay::default();
        let mut apply = |time: &str, body: &Value| {
            let envelope = json!({
                "format": 1, "feature_level": 1, "request_id": id, "caller": flotilla_model::Caller::local(),
                "at": format!("2026-01-01T{time}:00Z"), "body": body,
            });
            replay.apply(envelope.to_string().as_bytes())
        };
        for body in [
            json!({"command": "found", "cluster": id, "settings": {"name": "test"}}),
            json!({"command": "add_node", "node": id, "name": "alpha", "endpoint": "unix:///none", "labels": {}}),
            json!({"command": "judge_ready", "node": id}),
            reserve.clone(),
            json!({"command": "release", "request": id}),
        ] {
            apply("00:00", &body).expect("decodes");
        }
        apply(adopted_at, &adopt).expect("decodes");
        assert!(apply(adopted_at, &json!({"command": "teleport"})).is_err());
        assert_eq!(replay.finish().placements().count(), placements);
    }
}

#[tokio::test]
async fn the_backup_of_an_earlier_migration_is_not_overwritten() {
    let fixture = unpack(RELEASE);
    let path = fixture.path().join("entries");
    let old = fs::read(path.join("log.redb")).expect("reads");
    fs::write(path.join("log.redb.format1"), "earlier").expect("writes");
    open(&path).await.0.store.shutdown().await;
    assert_eq!(
        fs::read(path.join("log.redb.format1")).expect("reads"),
        b"earlier"
    );
    assert!(fs::read(path.join("log.redb.format1.2")).expect("reads") == old);
}

#[test]
fn a_directory_that_is_refused_is_not_migrated() {
    let fixture = unpack(RELEASE);
    let newer = unpack("dae70c0");
    let path = fixture.path().join("entries");
    let log = path.join("log.redb");
    let id_file = path.join("cluster-id");
    let id = fs::read_to_string(&id_file).expect("reads");
    let refuses = |error: &dyn Fn() -> String, expected: &str| {
        let before = fs::read(&log).expect("reads");
        let error = error();
        assert!(error.contains(expected), "{error}");
        assert_eq!(logs(&path), ["log.redb"]);
        assert!(fs::read(&log).expect("reads") == before);
    };
    let start = || Data::open(&path).expect_err("refused").to_string();
    let recover = || recovery::inspect(&path).expect_err("refused").to_string();
    let restore = || {
        let restored = recovery::restore(&newer.path().join("backup"), &path);
        restored.expect_err("refused").to_string()
    };
    refuses(&recover, "is the only one of its cluster: start it");
    refuses(&restore, "has the log of a cluster already");

    let belongs = format!("belongs to cluster {}", id.trim());
    fs::remove_file(&id_file).expect("removes");
    refuses(&start, &belongs);
    fs::write(&id_file, "7".repeat(32)).expect("writes");
    refuses(&start, &belongs);
    fs::write(&id_file, id).expect("writes");

    let damaged = fs::read(&log).expect("reads").into_iter();
    let damaged: Vec<_> = damaged
        .map(|byte| if byte == b'{' { b'[' } else { byte })
        .collect();
    fs::write(&log, damaged).expect("writes");
    refuses(&start, "is damaged");
}

/// Returns the names of the log and of the files that derive from it.
fn logs(path: &Path) -> Vec<String> {
    let files = fs::read_dir(path).expect("lists");
    let names = files.map(|file| file.expect("a file").file_name().display().to_string());
    sorted(names.filter(|name| name.starts_with("log.redb")))
}
