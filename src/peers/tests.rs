//! Several managers in one process, with real connections.

use std::path::Path;
use std::time::Duration;

use flotilla_model::{Caller, RequestId};
use flotilla_runtime::clock;
use flotilla_state::{Command, Envelope, Settings};
use raft_store::ProposeError;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use super::*;
use crate::storage::data_dir::{Data, Folder};

/// Most time for anything that has to happen.
const PATIENCE: Duration = Duration::from_secs(20);

struct Machine {
    folder: TempDir,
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
    /// Starts a manager as `serve` does, without anything for clients.
    async fn start(folder: TempDir, invitation: Option<Invitation>) -> Self {
        let (listener, address) = listen().await;
        let locked = Folder::lock(folder.path()).expect("locked");
        if let Some(invitation) = &invitation {
            let prepared = prepare(&locked, invitation, &address).await;
            prepared.expect("prepared");
        }
        let data = Data::open_in(locked).expect("opened");
        let managers = Managers::start(data.links, data.store, Some(address.clone()));
        let ready = managers.ready(&[&listener], invitation.as_ref()).await;
        ready.expect("ready");
        let accepting = Arc::clone(&managers);
        spawn_stream(tracing::Span::none(), async move {
            tokio::select! {
                () = accepting.receive_at(&listener) => {}
                _ = accepting.store.ended() => {}
            }
        });
        Self {
            folder,
            data: Some(data.lock),
            managers,
            address,
        }
    }

    fn invitation(&self) -> Invitation {
        Invitation {
            address: self.address.clone(),
            token: self.managers.token(),
            force: false,
        }
    }

    /// Ends it without passing leadership on or saying good-bye in another way.
    async fn stop(mut self) -> TempDir {
        self.managers.store.shutdown().await;
        drop(self.data.take());
        self.folder
    }
}

fn folder() -> TempDir {
    tempfile::tempdir().expect("a folder")
}

/// Waits until something holds.
async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let waited = tokio::time::timeout(PATIENCE, waiting).await;
    assert!(waited.is_ok(), "{what}: not in time");
}

/// Commits a command at whichever manager leads.
async fn commit(machines: &[&Machine], command: Command) {
    let request = RequestId::from_bytes(clock::random_bytes());
    let envelope = Envelope::new(request, Caller::local(), clock::now(), command).encode();
    let deadline = clock::deadline(PATIENCE);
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
        assert!(clock::instant() < deadline, "nobody leads");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn founding(machine: &Machine) -> Command {
    Command::InitCluster {
        cluster: machine.managers.trust().cluster(),
        settings: Settings {
            name: "test".to_owned(),
            policy: flotilla_model::Policy::default(),
        },
    }
}

fn votes(machine: &Machine) -> usize {
    let all = machine.managers.list();
    all.iter().filter(|it| it.role != Role::Learner).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn managers_join_decide_together_and_outlive_one() {
    let first = Machine::start(folder(), None).await;
    commit(&[&first], founding(&first)).await;
    let second = Machine::start(folder(), Some(first.invitation())).await;
    until("the second one is known", || {
        first.managers.list().len() == 2
    })
    .await;
    assert_eq!(votes(&first), 1, "two voters are no safer than one");
    // Any manager can be asked to let one in.
    let third = Machine::start(folder(), Some(second.invitation())).await;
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
    // It comes back with another address, and the others hear of it.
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_that_stops_while_it_joins_goes_on_under_the_same_id() {
    let first = Machine::start(folder(), None).await;
    commit(&[&first], founding(&first)).await;
    let (folder, invitation) = (folder(), first.invitation());
    let locked = Folder::lock(folder.path()).expect("locked");
    let prepared = prepare(&locked, &invitation, &first.address).await;
    prepared.expect("prepared");
    let begun = Data::open_in(locked).expect("opened");
    begun.store.shutdown().await;
    assert_eq!(first.managers.list().len(), 1, "it was not added yet");
    let id = begun.member;
    drop(begun);
    let second = Machine::start(folder, Some(invitation)).await;
    assert_eq!(second.managers.me(), id);
    assert_eq!(first.managers.list().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_was_removed_ends() {
    let first = Machine::start(folder(), None).await;
    commit(&[&first], founding(&first)).await;
    let second = Machine::start(folder(), Some(first.invitation())).await;
    until("it is reached", || {
        first.managers.list().iter().all(|it| it.reachable)
    })
    .await;
    let refused = first.managers.remove(&second.address, false).await;
    assert_eq!(refused, Err(MemberError::Answers(second.managers.me())));
    first
        .managers
        .remove(&second.address, true)
        .await
        .expect("removed");
    let ended = tokio::time::timeout(PATIENCE, second.managers.store.ended()).await;
    assert_eq!(ended, Ok(raft_store::Ended::Removed));
    let leads = first.managers.remove(&first.address, true).await;
    assert_eq!(leads, Err(MemberError::Leads(first.managers.me())));
}

async fn why_not(folder: &Path, invitation: &Invitation, own: &str) -> String {
    let folder = Folder::lock(folder).expect("locked");
    let refused = prepare(&folder, invitation, own).await;
    refused.expect_err("refused").to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_cannot_join_is_told_why() {
    let first = Machine::start(folder(), None).await;
    commit(&[&first], founding(&first)).await;
    let (_listener, own) = listen().await;
    let (empty, good) = (folder(), first.invitation());
    let check = async |invitation: &Invitation, own: &str, expected: &str| {
        let said = why_not(empty.path(), invitation, own).await;
        assert!(said.contains(expected), "{said}");
    };
    let mut wrong = good.clone();
    wrong.token.secret[0] ^= 1;
    check(&wrong, &own, "the token is wrong").await;
    let mut other = good.clone();
    other.token.issuer[0] ^= 1;
    check(&other, &own, "is of another cluster than the token").await;
    check(&good, "127.0.0.1:1", "give --advertise HOST:PORT").await;
    check(&good, "here", "`here` is no address").await;
    commit(&[&first], Command::RotateJoinToken { generation: 1 }).await;
    check(&good, &own, "not valid any more").await;
    // A directory with a cluster of its own does not join another one.
    let second = Machine::start(folder(), None).await;
    commit(&[&second], founding(&second)).await;
    let kept = second.stop().await;
    let said = why_not(kept.path(), &good, &own).await;
    assert!(said.contains("--join is for another one"), "{said}");
}

#[tokio::test]
async fn only_managers_come_in_as_managers() {
    let first = Machine::start(folder(), None).await;
    let me = first.managers.me();
    let theirs = |key| Trust::new(first.managers.trust().cluster(), key, me);
    let good = theirs(first.managers.trust().seal_key());
    let address = &first.address;
    let connected = stream::connect(&good, me, address, Purpose::Log).await;
    connected.expect("the same cluster");
    let other = ManagerId::from_bytes([9; 16]);
    let refused = stream::connect(&good, other, address, Purpose::Log).await;
    refused.expect_err("it is not the one that is meant");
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
    let first = Machine::start(folder(), None).await;
    commit(&[&first], founding(&first)).await;
    let second = Machine::start(folder(), Some(first.invitation())).await;
    // In place of the proxy, the second one says who has come.
    let (listener, address) = listen().await;
    let managers = Arc::clone(&second.managers);
    spawn_stream(tracing::Span::none(), async move {
        let (stream, _) = listener.accept().await.expect("accepted");
        let acceptor = rustls::server::Acceptor::default();
        let start = tokio_rustls::LazyConfigAcceptor::new(acceptor, stream).await;
        let start = start.expect("a first message");
        let purpose = Purpose::of(&start.client_hello()).expect("a manager");
        let visit = managers.meet(start, purpose).await.expect("met");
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
    let connected = stream::connect(trust, id, &address, Purpose::Api).await;
    let mut said = String::new();
    let mut connection = connected.expect("connected");
    connection.read_to_string(&mut said).await.expect("read");
    assert_eq!(said, first.managers.me().to_string());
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
