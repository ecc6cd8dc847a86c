//! Several managers in one process, with real connections.

#[path = "rotation_tests.rs"]
mod rotation;
#[path = "upgrade_tests.rs"]
mod upgrade;

use std::path::Path;
use std::time::Duration;

use flotilla_model::admin_api::ManagerRole;
use flotilla_model::{Caller, RequestId};
use flotilla_runtime::clock;
use flotilla_state::{Command, Envelope, Settings};
use futures_util::FutureExt as _;
use raft_store::ProposeError;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use super::*;
use crate::storage::data_dir::{Data, DataDir};

/// Timeout for every expected condition.
const TIMEOUT: Duration = Duration::from_secs(20);

struct Machine {
    directory: TempDir,
    data: Option<crate::storage::data_dir::Lock>,
    managers: Arc<Managers>,
    address: String,
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("listens");
    let address = listener.local_addr().expect("an address").to_string();
    (listener, address)
}

impl Machine {
    /// Starts a manager as `serve` does, without the client API.
    async fn start(directory: TempDir, invitation: Option<JoinOptions>) -> Self {
        let (machine, ready) = Self::try_start(directory, invitation).await;
        ready.expect("ready");
        machine
    }

    async fn try_start(
        directory: TempDir,
        invitation: Option<JoinOptions>,
    ) -> (Self, Result<(), ReadyError>) {
        let (listener, address) = listen().await;
        let locked = DataDir::lock(directory.path()).expect("locked");
        if let Some(invitation) = &invitation {
            let prepared = prepare(&locked, invitation, &address).await;
            prepared.expect("prepared");
        }
        let data = Data::open_in(locked).expect("opened");
        let managers =
            Managers::start(data.links, data.store, Some(address.clone()), Build::at(""));
        let ready = managers.ready(&[&listener], invitation.as_ref()).await;
        let accepting = Arc::clone(&managers);
        spawn_detached(tracing::Span::none(), async move {
            tokio::select! {
                () = accepting.accept_peers(&listener) => {}
                _ = accepting.store.ended() => {}
            }
        });
        let machine = Self {
            directory,
            data: Some(data.lock),
            managers,
            address,
        };
        (machine, ready)
    }

    fn invitation(&self) -> JoinOptions {
        JoinOptions {
            address: self.address.clone(),
            token: self.managers.token(),
            force: false,
        }
    }

    /// Shuts down the store and returns the data directory.
    async fn stop(mut self) -> TempDir {
        self.managers.store.shutdown().await;
        drop(self.data.take());
        self.directory
    }
}

fn directory() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

/// Waits for a condition.
async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let waited = tokio::time::timeout(TIMEOUT, waiting).await;
    assert!(waited.is_ok(), "{what}: not in time");
}

/// Commits a command on the current leader.
async fn commit(machines: &[&Machine], command: Command) {
    let request = RequestId::from_bytes(clock::random_bytes());
    let envelope = Envelope::new(request, Caller::local(), clock::now(), command).encode();
    let deadline = clock::deadline(TIMEOUT);
    loop {
        for machine in machines {
            let store = &machine.managers.store;
            let proposed = store.propose(*request.as_bytes(), envelope.clone(), deadline);
            match proposed.await {
                Ok(_) => return,
                Err(ProposeError::NotLeader { .. } | ProposeError::Unknown) => {}
                Err(error) => panic!("{error}"),
            }
        }
        assert!(clock::instant() < deadline, "no leader");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Creates a cluster at this feature level.
async fn found_at(machine: &Machine, level: u32) {
    let init = Command::InitCluster {
        cluster: machine.managers.trust().cluster(),
        settings: Settings {
            name: "test".to_owned(),
            policy: flotilla_model::Policy::default(),
        },
    };
    commit(&[machine], init).await;
    commit(&[machine], Command::RaiseFeatureLevel { level }).await;
}

async fn found(machine: &Machine) {
    found_at(machine, flotilla_state::FEATURE_LEVEL).await;
}

fn votes(machine: &Machine) -> usize {
    let all = machine.managers.list();
    all.iter()
        .filter(|it| it.role != ManagerRole::Learner)
        .count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_managers_replicate_and_survive_one_failure() {
    let first = Machine::start(directory(), None).await;
    found(&first).await;
    let second = Machine::start(directory(), Some(first.invitation())).await;
    until("the second one is known", || {
        first.managers.list().len() == 2
    })
    .await;
    assert_eq!(votes(&first), 1, "two voters are no safer than one");
    // Joining works through any manager.
    let third = Machine::start(directory(), Some(second.invitation())).await;
    until("all vote", || votes(&third) == 3).await;
    let all = [&first, &second, &third];
    commit(&all, Command::RotateJoinToken { generation: 1 }).await;
    for machine in all {
        let store = &machine.managers.store;
        until("all know", || store.view().join_generation() == 1).await;
        let known = machine.managers.list();
        let addresses = known.iter().filter_map(|it| it.address.as_deref());
        assert_eq!(addresses.count(), 3, "{known:?}");
    }
    let kept = first.stop().await;
    commit(
        &[&second, &third],
        Command::RotateJoinToken { generation: 2 },
    )
    .await;
    // It restarts with a new address, which the others learn.
    let first = Machine::start(kept, None).await;
    let store = &first.managers.store;
    until("it knows the rest", || store.view().join_generation() == 2).await;
    until("the address is known", || {
        let address = second.managers.address_of(first.managers.me());
        address.as_ref() == Some(&first.address)
    })
    .await;
    for machine in [first, second, third] {
        machine.stop().await;
    }
}

#[tokio::test]
async fn a_leader_outlasts_a_busy_runtime_but_not_one_that_hangs() {
    let first = Machine::start(directory(), None).await;
    found(&first).await;
    let second = Machine::start(directory(), Some(first.invitation())).await;
    let third = Machine::start(directory(), Some(first.invitation())).await;
    until("all vote", || votes(&third) == 3).await;
    let all = [&first, &second, &third];
    let stores = all.map(|machine| &machine.managers.store);
    let all_know = |generation| {
        stores
            .iter()
            .all(|it| it.view().join_generation() == generation)
    };
    commit(&all, Command::RotateJoinToken { generation: 1 }).await;
    until("all know", || all_know(1)).await;

    // Nothing below yields, so no other task of this runtime runs.
    let request = RequestId::from_bytes(clock::random_bytes());
    let command = Command::RotateJoinToken { generation: 2 };
    let envelope = Envelope::new(request, Caller::local(), clock::now(), command).encode();
    let deadline = clock::deadline(TIMEOUT);
    let mut proposals = Vec::new();
    while !all_know(2) {
        assert!(clock::instant() < deadline, "nothing was committed");
        for store in stores {
            let proposing = store.propose(*request.as_bytes(), envelope.clone(), deadline);
            let mut proposing = Box::pin(tokio::task::unconstrained(proposing));
            drop((&mut proposing).now_or_never());
            proposals.push(proposing);
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    drop(proposals);
    let deadline = clock::deadline(TIMEOUT);
    while stores.iter().any(|it| it.status().borrow().is_leader()) {
        assert!(
            clock::instant() < deadline,
            "a manager that hangs still leads"
        );
        std::thread::sleep(Duration::from_millis(100));
    }

    commit(&all, Command::RotateJoinToken { generation: 3 }).await;
    for machine in [first, second, third] {
        machine.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_join_resumes_with_the_same_id() {
    let first = Machine::start(directory(), None).await;
    found(&first).await;
    let directory = directory();
    let invitation = first.invitation();
    let locked = DataDir::lock(directory.path()).expect("locked");
    let prepared = prepare(&locked, &invitation, &first.address).await;
    prepared.expect("prepared");
    let begun = Data::open_in(locked).expect("opened");
    begun.store.shutdown().await;
    assert_eq!(first.managers.list().len(), 1, "it was not added yet");
    let id = begun.member;
    drop(begun);
    let second = Machine::start(directory, Some(invitation)).await;
    assert_eq!(second.managers.me(), id);
    assert_eq!(first.managers.list().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_was_removed_ends() {
    let first = Machine::start(directory(), None).await;
    found(&first).await;
    let second = Machine::start(directory(), Some(first.invitation())).await;
    until("it is reached", || {
        first.managers.list().iter().all(|it| it.reachable)
    })
    .await;
    let refused = first.managers.remove(&second.address, false).await;
    assert_eq!(
        refused,
        Err(MemberError::StillReachable(second.managers.me()))
    );
    first
        .managers
        .remove(&second.address, true)
        .await
        .expect("removed");
    let ended = tokio::time::timeout(TIMEOUT, second.managers.store.ended()).await;
    assert_eq!(ended, Ok(raft_store::Ended::Removed));
    let leads = first.managers.remove(&first.address, true).await;
    assert_eq!(leads, Err(MemberError::IsLeader(first.managers.me())));
}

async fn join_error(directory: &Path, invitation: &JoinOptions, own: &str) -> String {
    let directory = DataDir::lock(directory).expect("locked");
    let refused = prepare(&directory, invitation, own).await;
    refused.expect_err("refused").to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_joins_report_the_reason() {
    let first = Machine::start(directory(), None).await;
    found(&first).await;
    let (_listener, own) = listen().await;
    let empty = directory();
    let good = first.invitation();
    let check = async |invitation: &JoinOptions, own: &str, expected: &str| {
        let actual = join_error(empty.path(), invitation, own).await;
        assert!(actual.contains(expected), "{actual}");
    };
    let mut wrong = good.clone();
    wrong.token.secret[0] ^= 1;
    check(&wrong, &own, "the token is wrong").await;
    let mut other = good.clone();
    other.token.issuer[0] ^= 1;
    check(&other, &own, "and the token belong to different clusters").await;
    check(&good, "127.0.0.1:1", "give --advertise HOST:PORT").await;
    check(&good, "here", "`here` is not a valid address").await;
    commit(&[&first], Command::RotateJoinToken { generation: 1 }).await;
    check(&good, &own, "not valid any more").await;
    // A directory with a cluster of its own does not join another one.
    let second = Machine::start(directory(), None).await;
    found(&second).await;
    let kept = second.stop().await;
    let actual = join_error(kept.path(), &good, &own).await;
    assert!(actual.contains("--join is for another one"), "{actual}");
}

#[tokio::test]
async fn peer_connections_require_mutual_authentication() {
    let first = Machine::start(directory(), None).await;
    let me = first.managers.me();
    let theirs = |key| Trust::new(first.managers.trust().cluster(), key, me);
    let good = theirs(*first.managers.links.keys().seal().keyring().current());
    let address = &first.address;
    let connected = stream::connect(&good, me, address, Purpose::Log).await;
    connected.expect("the same cluster");
    let other = ManagerId::from_bytes([9; 16]);
    let refused = stream::connect(&good, other, address, Purpose::Log).await;
    refused.expect_err("wrong manager ID");
    let refused = stream::connect(&theirs([7; 32]), me, address, Purpose::Log).await;
    refused.expect_err("the issuer is another one");
    // Without a certificate the connection ends before anything is read.
    let config = good.client(Purpose::Log, clock::now()).expect("settings");
    let mut config = Arc::unwrap_or_clone(config);
    config.client_auth_cert_resolver = Arc::new(NoCertificate);
    let tcp = TcpStream::connect(address).await.expect("connected");
    let connector = TlsConnector::from(Arc::new(config));
    if let Ok(mut stream) = connector.connect(trust::server_name(Some(me)), tcp).await {
        let _ = stream.write_all(&[0; 100]).await;
        assert!(stream.read(&mut [0]).await.is_err());
    }
}

#[tokio::test]
async fn requests_go_from_one_manager_to_another() {
    let first = Machine::start(directory(), None).await;
    found(&first).await;
    let second = Machine::start(directory(), Some(first.invitation())).await;
    // A stand-in for the proxy responds with the caller's ID.
    let (listener, address) = listen().await;
    let managers = Arc::clone(&second.managers);
    spawn_detached(tracing::Span::none(), async move {
        let (stream, _) = listener.accept().await.expect("accepted");
        let acceptor = rustls::server::Acceptor::default();
        let start = tokio_rustls::LazyConfigAcceptor::new(acceptor, stream).await;
        let start = start.expect("a first message");
        let purpose = Purpose::of(&start.client_hello()).expect("a manager");
        let visit = managers
            .accept_handshake(start, purpose)
            .await
            .expect("met");
        let (mut connection, from) = managers.receive(visit).expect("requests");
        let text = from.to_string();
        connection
            .write_all(text.as_bytes())
            .await
            .expect("written");
        connection.shutdown().await.expect("ended");
    });
    let id = second.managers.me();
    let trust = first.managers.trust();
    let connected = stream::connect(&trust, id, &address, Purpose::Api).await;
    let mut actual = String::new();
    let mut connection = connected.expect("connected");
    connection.read_to_string(&mut actual).await.expect("read");
    assert_eq!(actual, first.managers.me().to_string());
    let unknown = first.managers.connect(ManagerId::from_bytes([9; 16]));
    let Err(error) = unknown.await else {
        panic!("there is no such manager")
    };
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
}

#[derive(Debug)]
struct NoCertificate;

impl rustls::client::ResolvesClientCert for NoCertificate {
    fn resolve(
        &self,
        _: &[&[u8]],
        _: &[rustls::SignatureScheme],
    ) -> Option<Arc<rustls::sign::CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}
