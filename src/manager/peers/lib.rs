//! The managers of a cluster: Raft transport, mutual authentication, membership and storage on disk.
//!
//! | module | purpose |
//! | --- | --- |
//! | `trust` | keys and certificates derived from the cluster's `seal-key` |
//! | `keys`, `rotation` | the keys in use, and their replacement |
//! | `purpose`, `inbound` | accepting peer connections on the API port |
//! | `links`, `outbox` | the transport for Raft messages |
//! | `contact` | each member's address, feature level and build |
//! | `stream` | TCP and TLS with timeouts |
//! | `token`, `join`, `fingerprint_verifier`, `admission`, `wire` | the join protocol |
//! | `engine_check` | checking that a joining manager reaches the engines |
//! | `startup` | waiting for the cluster state |
//! | `upgrade` | raising an old log, and keeping managers of old versions out |
//! | `membership_plan`, `membership_loop` | promoting learners and updating addresses |
//! | `members` | listing and removing managers |
//! | [`storage`] | the data directory, backups and disaster recovery |
//!
//! **Invariant**: a peer must present a certificate from the managers' CA, or a join token. API client certificates
//! grant no access.

mod admission;
mod engine_check;
mod fingerprint_verifier;
mod inbound;
mod membership_loop;
mod membership_plan;
mod startup;
pub mod storage;

mod contact;
mod join;
mod keys;
mod link_thread;
mod links;
mod members;
mod outbox;
mod purpose;
mod rotation;
mod stream;
#[cfg(test)]
mod tests;
mod token;
mod trust;
mod upgrade;
mod wire;

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use raft_store::{ProposeError, Store, WaitError};
use tokio::sync::{Mutex, Notify, Semaphore};

pub use crate::inbound::InboundPeer;
pub use crate::startup::Error as ReadyError;
pub use contact::{address_in, is_address};
pub use join::{Error as JoinError, JoinOptions, prepare};
pub use links::Links;
pub use members::{Error as MemberError, Known};
pub use purpose::Purpose;
pub use rotation::PendingKey;
pub use token::{BadToken, Token};
pub use trust::Trust;
pub use upgrade::MixedCluster;

use flotilla_model::ManagerId;
use flotilla_model::admin_api::Build;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_state::Cluster;
use flotilla_transport::certificates::outward_address;
use flotilla_transport::{Connection, Dial, DialFuture};
use futures_util::future::BoxFuture;

use crate::storage::backup::Source;
use contact::Contact;

/// Maximum number of join requests handled concurrently.
const MAX_CONCURRENT_JOINS: usize = 8;

/// Timeout for catching up with the commit index before a backup.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// A failure to start a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// There is no leader to confirm the commit index.
    #[error(
        "there is no leader, so the latest committed state is unknown: try again. If most managers are lost, \
         `flotilla recover` continues with a surviving one"
    )]
    NoLeader(#[from] ProposeError),
    /// This manager is behind.
    #[error("this manager is behind, so its backup would be stale: use another one ({0})")]
    Behind(#[from] WaitError),
}

/// This manager's handle to its peers.
#[derive(Debug)]
pub struct Managers {
    links: Links,
    store: Store<Cluster>,
    /// This manager's advertised `HOST:PORT`. `None` without a peer listener.
    address: Option<String>,
    build: Build,
    joins: Semaphore,
    /// Keeps a manager from joining while a new key is distributed.
    membership: Mutex<()>,
    /// Signals a new pending key.
    key_stored: Notify,
}

impl Managers {
    /// Starts connecting to the peers. The tasks run until the store ends, because it needs them to transfer leadership
    /// during shutdown.
    pub fn start(
        links: Links,
        store: Store<Cluster>,
        address: Option<String>,
        build: Build,
    ) -> Arc<Self> {
        let managers = Arc::new(Self {
            links: links.clone(),
            store: store.clone(),
            address,
            build,
            joins: Semaphore::new(MAX_CONCURRENT_JOINS),
            membership: Mutex::default(),
            key_stored: Notify::new(),
        });
        links.guard().begin(&store.view());
        link_thread::start();
        spawn_detached(tracing::info_span!("links"), links.follow(store));
        let reconciler = Arc::clone(&managers);
        spawn_detached(tracing::info_span!("managers"), async move {
            tokio::join!(
                reconciler.reconcile_membership(),
                reconciler.follow_rotations()
            );
        });
        managers
    }

    /// Opens an HTTP connection to another manager.
    pub async fn connect(&self, member: ManagerId) -> io::Result<Connection> {
        let address = self.address_of(member).ok_or_else(|| {
            let text = format!("manager {member} is gone, or has no address");
            io::Error::new(io::ErrorKind::NotFound, text)
        })?;
        let stream = self
            .links
            .keys()
            .connect(member, &address, Purpose::Api)
            .await?;
        Ok(Box::new(stream))
    }

    /// Returns the leader, if known. It may be this manager.
    pub fn leader(&self) -> Option<ManagerId> {
        let leader = self.store.status().borrow().leader;
        leader.map(|leader| ManagerId::from_bytes(leader.0))
    }

    /// Returns true if this manager is the leader.
    pub fn leads(&self) -> bool {
        self.store.status().borrow().is_leader()
    }

    /// This manager's ID.
    pub fn me(&self) -> ManagerId {
        self.trust().member()
    }

    /// Returns this manager's advertised `HOST:PORT`.
    pub fn address(&self) -> Option<&str> {
        self.address.as_deref()
    }

    /// Returns the current join token.
    pub fn token(&self) -> Token {
        self.trust().token(self.store.view().join_generation())
    }

    /// Starts a backup that includes everything committed so far.
    pub fn backup(
        &self,
        lock: Option<flotilla_model::StateKey>,
    ) -> BoxFuture<'_, Result<Source, BackupError>> {
        Box::pin(async move {
            let deadline = clock::deadline(CATCH_UP_TIMEOUT);
            let index = self.store.read_index(deadline).await?;
            self.store.at_least(index, deadline).await?;
            let seal = Arc::clone(self.links.keys().seal());
            Ok(Source::new(
                self.store.clone(),
                self.trust().cluster(),
                seal,
                lock,
            ))
        })
    }

    /// Returns the `HOST:PORT` of the leader, if it is known.
    pub fn leader_address(&self) -> Option<String> {
        self.address_of(self.leader()?)
    }

    /// Returns this manager's contact. `None` without a peer listener.
    fn contact(&self) -> Option<Contact> {
        Some(Contact::at(self.address.as_deref()?, &self.build))
    }

    fn address_of(&self, member: ManagerId) -> Option<String> {
        let status = self.store.status();
        let status = status.borrow();
        let peer = status
            .members
            .get(&raft_store::MemberId(*member.as_bytes()))?;
        Some(Contact::read(&peer.context)?.address)
    }

    fn trust(&self) -> Arc<Trust> {
        self.links.keys().current()
    }
}

impl flotilla_transport::PeerDialer for Managers {
    fn feature_level(&self) -> u32 {
        contact::common_level(&self.store.status().borrow())
    }

    fn addresses(&self) -> Vec<Ipv4Addr> {
        let status = self.store.status();
        let contacts = contact::addresses(&status.borrow());
        let numeric = contacts.iter().filter_map(|contact| {
            let (host, _) = contact.rsplit_once(':')?;
            host.parse().ok()
        });
        numeric.chain(outward_address()).collect()
    }

    fn dial(self: Arc<Self>, manager: ManagerId) -> Arc<dyn Dial> {
        Arc::new(PeerDial {
            managers: self,
            manager,
        })
    }
}

/// Dials one manager for HTTP requests.
#[derive(Debug)]
struct PeerDial {
    managers: Arc<Managers>,
    manager: ManagerId,
}

impl Dial for PeerDial {
    fn dial(&self) -> DialFuture {
        let managers = Arc::clone(&self.managers);
        let manager = self.manager;
        Box::pin(async move { managers.connect(manager).await })
    }
}
