//! Upgrades of old logs: those of the releases, and one beside a peer that has only the handshake of older versions.

use flotilla_model::Policy;
use flotilla_model::policy_settings::format_policy;
use flotilla_state::BASE_LEVEL;
use raft_store::{Change, FRAME_BYTES, MemberId, Message};
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::purpose::LOG_V1;
use crate::storage::recovery::restore;

/// A member that runs version 0.4.0 or an older one.
struct OlderPeer {
    trust: Trust,
    address: String,
}

impl OlderPeer {
    /// Adds it to the cluster of `machine`, with this level in its contact. It is not running.
    async fn add(machine: &Machine, level: u32) -> Self {
        let (_, address) = listen().await;
        let member = ManagerId::from_bytes([7; 16]);
        let add = Change::Add {
            member: MemberId(*member.as_bytes()),
            context: Contact::of(&address, level, None).write(),
        };
        let store = &machine.managers.store;
        until("its own contact", || {
            machine.managers.leader_address().is_some() && !store.status().borrow().changing
        })
        .await;
        let added = store.change(vec![add], clock::deadline(TIMEOUT)).await;
        added.expect("added");
        let key = *machine.managers.links.keys().seal().keyring().current();
        Self {
            trust: Trust::new(machine.managers.trust().cluster(), key, member),
            address,
        }
    }

    async fn listen(&self) -> TcpListener {
        TcpListener::bind(&self.address).await.expect("listens")
    }

    /// Accepts a link, and returns true if a Raft message arrives before it is closed.
    async fn receives(&self, listener: &TcpListener) -> bool {
        let config = self.trust.server(Purpose::Log, clock::now());
        let mut config = Arc::unwrap_or_clone(config.expect("settings"));
        config.alpn_protocols = vec![LOG_V1.to_vec()];
        let (tcp, _) = listener.accept().await.expect("accepted");
        let accepting = TlsAcceptor::from(Arc::new(config)).accept(tcp);
        has_message(accepting.await.expect("a handshake")).await
    }

    /// Opens a link, and returns true if a Raft message arrives before it is closed.
    async fn is_answered_by(&self, machine: &Machine) -> bool {
        let config = self.trust.client(Purpose::Log, clock::now());
        let mut config = Arc::unwrap_or_clone(config.expect("settings"));
        config.alpn_protocols = vec![LOG_V1.to_vec()];
        let tcp = TcpStream::connect(&machine.address).await;
        let name = trust::server_name(Some(machine.managers.me()));
        let connecting =
            TlsConnector::from(Arc::new(config)).connect(name, tcp.expect("connected"));
        has_message(connecting.await.expect("a handshake")).await
    }
}

async fn has_message(mut stream: impl tokio::io::AsyncRead + Unpin) -> bool {
    let read = tokio::time::timeout(TIMEOUT, Message::read(&mut stream, FRAME_BYTES)).await;
    matches!(read.expect("a message or the end"), Ok(Some(_)))
}

fn level(machine: &Machine) -> u32 {
    machine.managers.store.view().feature_level()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_log_is_raised_only_while_no_older_manager_runs() {
    let machine = Machine::start(directory(), None).await;
    found_at(&machine, 9).await;
    let peer = OlderPeer::add(&machine, 9).await;
    let stopped = machine.stop().await;

    let listener = peer.listen().await;
    let ((machine, ready), has_received) =
        tokio::join!(Machine::try_start(stopped, None), peer.receives(&listener));
    let refused = ready.expect_err("a mixed cluster").to_string();
    assert!(refused.contains(&peer.address), "{refused}");
    assert!(refused.contains("stop all managers"), "{refused}");
    assert!(!has_received);
    assert_eq!(level(&machine), 9);
    let stopped = machine.stop().await;
    drop(listener);

    let machine = Machine::start(stopped, None).await;
    assert_eq!(level(&machine), BASE_LEVEL);

    // The older manager returns.
    assert!(!peer.is_answered_by(&machine).await);
    assert!(!peer.receives(&peer.listen().await).await);
    commit(&[&machine], Command::RotateJoinToken { generation: 1 }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn version_0_4_gets_raft_messages() {
    let machine = Machine::start(directory(), None).await;
    found(&machine).await;
    let peer = OlderPeer::add(&machine, BASE_LEVEL).await;
    assert!(peer.is_answered_by(&machine).await);
    assert!(peer.receives(&peer.listen().await).await);
}

/// Returns a data directory with a release's data: a backup that is restored, or the directory of a cluster's only manager.
/// Neither has another member, so no address in the fixture is dialled.
fn stored(release: &str, part: &str) -> TempDir {
    let fixture = directory();
    let archive = format!(
        "{}/tests/stored/{release}.tar.gz",
        env!("CARGO_MANIFEST_DIR")
    );
    let mut tar = std::process::Command::new("tar");
    tar.args(["-xzf", &archive, "--no-same-owner", "-C"]);
    assert!(tar.arg(fixture.path()).status().expect("runs").success());
    let source = fixture.path().join(part);
    let data = directory();
    if source.is_dir() {
        std::fs::rename(source, data.path()).expect("moved");
    } else {
        restore(&source, data.path()).expect("restored");
    }
    data
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_of_each_release_is_raised_with_safe_settings() {
    const KEYS: [&str; 6] = [
        "deploy-keys",
        "image-gc",
        "keep-revisions",
        "log-max-size",
        "missing-bind",
        "node-ingress",
    ];
    let defaults = format_policy(&Policy::default());
    for (release, part, expected) in [
        ("3f221b0", "entries", "image-gc=off node-ingress=off"),
        ("3f221b0", "snapshot", "image-gc=off node-ingress=off"),
        ("dae70c0", "backup", "image-gc=off node-ingress=off"),
        // These managers had --entry-point-address.
        ("b0b89726", "backup", "node-ingress=off"),
        ("5583b248", "backup", "keep-revisions=5 node-ingress=off"),
    ] {
        let mut data = stored(release, part);
        // The second start reads what the first has stored.
        for _ in 0..2 {
            let machine = Machine::start(data, None).await;
            assert_eq!(level(&machine), BASE_LEVEL, "{release}");
            let cluster = machine.managers.store.view();
            assert_eq!(flotilla_state::audit(&cluster), []);
            let settings = format_policy(cluster.policy());
            let changed = KEYS
                .into_iter()
                .filter(|key| settings[*key] != defaults[*key]);
            let changed: Vec<_> = changed
                .map(|key| format!("{key}={}", settings[key]))
                .collect();
            assert_eq!(changed.join(" "), expected, "{release} {part}");
            data = machine.stop().await;
        }
    }
}
