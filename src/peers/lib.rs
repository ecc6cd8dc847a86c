//! The managers of a cluster: how they find, trust and reach each other, and how a new one joins.
//!
//! | file | what |
//! | --- | --- |
//! | `trust.rs` | the keys and certificates that follow from the cluster's `seal-key` |
//! | `purpose.rs`, `visits.rs` | connections that other managers open, told apart from those of clients |
//! | `links.rs`, `outbox.rs` | messages of the replicated log on their way |
//! | `contact.rs` | what the log says of each manager: its address, and what it understands |
//! | `stream.rs` | TCP and TLS with their time limits |
//! | `token.rs`, `join.rs`, `by_fingerprint.rs`, `admit.rs`, `wire.rs` | how a machine becomes a manager, from both sides |
//! | `reached.rs` | whether a new manager reaches the engines |
//! | `ready.rs` | the time until a manager knows the cluster's state |
//! | `duties.rs`, `upkeep.rs` | votes and addresses, without being asked |
//! | `members.rs` | lists and removes managers |
//!
//! **Invariant**: whoever comes in here has shown a certificate of the managers' issuer, or has a token. A client's certificate
//! opens nothing.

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
mod links;
mod members;
mod outbox;
mod purpose;
mod stream;
#[cfg(test)]
mod tests;
mod token;
mod trust;
mod wire;

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use raft_store::{ProposeError, Store, WaitError};
use tokio::sync::Semaphore;

pub use crate::inbound::Visit;
pub use crate::startup::Error as ReadyError;
pub use contact::{address_in, is_address};
pub use join::{Error as JoinError, Invitation, prepare};
pub use links::Links;
pub use members::{Error as MemberError, Known, Role};
pub use purpose::Purpose;
pub use token::{BadToken, Token};
pub use trust::Trust;

use flotilla_model::ManagerId;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_stream;
use flotilla_state::Cluster;
use flotilla_transport::certificates::outward_address;
use flotilla_transport::{Connection, Dial, Dialling};
use futures_util::future::BoxFuture;

use crate::storage::backup::Source;
use contact::Contact;

/// Most machines whose questions are answered at a time.
const JOINS: usize = 8;

/// Time limit for learning what is committed before a backup.
const CATCH_UP: Duration = Duration::from_secs(5);

/// The reason why a backup does not begin.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Nobody says what is committed.
    #[error(
        "no manager leads, so what was promised last is not known: try again. If most managers are lost, `flotilla recover` goes on \
         with one that is left"
    )]
    NoLeader(#[from] ProposeError),
    /// This manager is behind.
    #[error("this manager is behind, and a backup by it would be too: ask another one ({0})")]
    Behind(#[from] WaitError),
}

/// The managers of the cluster, as this one reaches them.
#[derive(Debug)]
pub struct Managers {
    links: Links,
    store: Store<Cluster>,
    /// The `HOST:PORT` where the others reach this manager. `None` if it listens for nobody.
    address: Option<String>,
    joins: Semaphore,
}

impl Managers {
    /// Begins to connect to the other managers. All of that ends with the store, since a store that stops still has to pass
    /// leadership on.
    pub fn start(links: Links, store: Store<Cluster>, address: Option<String>) -> Arc<Self> {
        let managers = Arc::new(Self {
            links: links.clone(),
            store: store.clone(),
            address,
            joins: Semaphore::new(JOINS),
        });
        spawn_stream(tracing::info_span!("links"), links.follow(store));
        let upkeep = Arc::clone(&managers);
        spawn_stream(tracing::info_span!("managers"), async move {
            upkeep.keep_up().await;
        });
        managers
    }

    /// Opens a connection to another manager, which takes HTTP requests by it.
    pub async fn connect(&self, member: ManagerId) -> io::Result<Connection> {
        let address = self.address_of(member).ok_or_else(|| {
            let text = format!("manager {member} is gone, or has no address");
            io::Error::new(io::ErrorKind::NotFound, text)
        })?;
        let stream = stream::connect(self.trust(), member, &address, Purpose::Api).await?;
        Ok(Box::new(stream))
    }

    /// The manager that leads, if this one has heard of any. It may be this one.
    pub fn leader(&self) -> Option<ManagerId> {
        let leader = self.store.status().borrow().leader;
        leader.map(|leader| ManagerId::from_bytes(leader.0))
    }

    /// Returns true if this manager leads.
    pub fn leads(&self) -> bool {
        self.store.status().borrow().is_leader()
    }

    /// This manager's id.
    pub fn me(&self) -> ManagerId {
        self.trust().member()
    }

    /// The `HOST:PORT` where the others reach this manager.
    pub fn address(&self) -> Option<&str> {
        self.address.as_deref()
    }

    /// The token with which a machine joins as a manager.
    pub fn token(&self) -> Token {
        self.trust().token(self.store.view().join_generation())
    }

    /// Begins a backup with all that is committed by now.
    pub fn backup(&self) -> BoxFuture<'_, Result<Source, BackupError>> {
        Box::pin(async move {
            let deadline = clock::deadline(CATCH_UP);
            let index = self.store.read_index(deadline).await?;
            self.store.at_least(index, deadline).await?;
            let trust = self.trust();
            let (cluster, key) = (trust.cluster(), trust.seal_key());
            Ok(Source::new(self.store.clone(), cluster, key))
        })
    }

    /// The `HOST:PORT` of the leader, if it is known.
    pub fn leader_address(&self) -> Option<String> {
        self.address_of(self.leader()?)
    }

    fn address_of(&self, member: ManagerId) -> Option<String> {
        let status = self.store.status();
        let status = status.borrow();
        let peer = status
            .members
            .get(&raft_store::MemberId(*member.as_bytes()))?;
        Some(Contact::read(&peer.context)?.address)
    }

    fn trust(&self) -> &Trust {
        self.links.trust()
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
        Arc::new(Way {
            managers: self,
            manager,
        })
    }
}

/// The way to one manager, for HTTP requests.
#[derive(Debug)]
struct Way {
    managers: Arc<Managers>,
    manager: ManagerId,
}

impl Dial for Way {
    fn dial(&self) -> Dialling {
        let (managers, manager) = (Arc::clone(&self.managers), self.manager);
        Box::pin(async move { managers.connect(manager).await })
    }
}
