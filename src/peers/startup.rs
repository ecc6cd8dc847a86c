//! The time between the start of a manager and the moment at which it knows the cluster's state.
//!
//! The state of a new manager comes from the others, and that of one that returns may need their votes. So it already listens for
//! them, while clients wait.
//!
//! **Invariant**: a manager that does not get a state says why, and what to do.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use flotilla_runtime::clock;
use flotilla_runtime::fd_budget::as_stranger;
use flotilla_runtime::spawn::spawn_stream;
use futures_util::future::{BoxFuture, join_all};
use raft_store::{Ended, Status};
use rustls::server::Acceptor;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::LazyConfigAcceptor;

use crate::Managers;
use crate::join::{self, Invitation, ask_to_be_added};
use crate::purpose::Purpose;
use crate::stream::in_time;

/// The time after which the log says that a manager still waits.
const SILENT: Duration = Duration::from_secs(2);
/// The time that a new manager waits for its first state.
const PATIENCE: Duration = Duration::from_secs(60);
/// The time that it waits if it has nobody to ask.
const UNINVITED: Duration = Duration::from_secs(10);
/// Most time that a leader waits for what was promised before.
const CATCH_UP: Duration = Duration::from_secs(5);
/// Time limit for a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The reason why a manager does not get the cluster's state.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster does not take it.
    #[error(transparent)]
    Join(#[from] join::Error),
    /// Nobody has added it, and it has nobody to ask.
    #[error(
        "this manager has not joined its cluster yet: start it with the --join and --token that `flotilla manager token`, run where \
         another manager is, prints"
    )]
    NotInvited,
    /// It belongs to the cluster, and its state does not come.
    #[error(
        "this manager belongs to the cluster, and got no state within {}s: the leader must reach it at {address}. Open that port, or \
         give --advertise HOST:PORT",
        PATIENCE.as_secs()
    )]
    Silence {
        /// The address that the leader knows.
        address: String,
    },
    /// The manager was removed from the cluster.
    #[error(
        "this manager was removed from the cluster. To have it back, empty its data directory and let it join again: \
         `flotilla manager token`, run where another manager is, prints how"
    )]
    Removed,
    /// The store has ended.
    #[error("the store has failed: {0}")]
    Ended(Ended),
}

impl From<Ended> for Error {
    fn from(ended: Ended) -> Self {
        match ended {
            Ended::Removed => Self::Removed,
            ended @ (Ended::Shutdown | Ended::Failed(_)) => Self::Ended(ended),
        }
    }
}

/// Returns true if a manager can begin to serve. One that decides alone is the leader at once.
fn is_ready(status: &Status, has_state: bool) -> bool {
    status.is_leader() || has_state && status.members.len() > 1
}

impl Managers {
    /// Waits until this manager knows the cluster's state. Meanwhile it answers other managers at `listeners`.
    pub fn ready<'a>(
        self: &'a Arc<Self>,
        listeners: &'a [&'a TcpListener],
        invitation: Option<&'a Invitation>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let ready = async {
                let (mut status, mut applied) = (self.store.status(), self.store.watch());
                while !is_ready(
                    &status.borrow_and_update(),
                    self.store.view().id().is_some(),
                ) {
                    // The end of the store is noticed below.
                    let _ = tokio::select! {
                        changed = status.changed() => changed,
                        changed = applied.changed() => changed,
                    };
                }
                if self.leads() {
                    self.catch_up().await;
                }
            };
            let receiving = async {
                join_all(listeners.iter().map(|listener| self.receive_at(listener))).await;
                std::future::pending().await
            };
            tokio::select! {
                biased;
                () = ready => Ok(()),
                why = self.store.ended() => Err(why.into()),
                error = self.enter(invitation) => Err(error),
                error = receiving => Err(error),
            }
        })
    }

    /// Waits until the view shows all that was promised, since a new leader knows only then what is committed.
    async fn catch_up(&self) {
        let deadline = clock::deadline(CATCH_UP);
        if let Ok(index) = self.store.read_index(deadline).await {
            // If it comes late, decisions wait for it too.
            let _ = self.store.at_least(index, deadline).await;
        }
    }

    /// Waits until this manager can decide nothing any more, and returns the reason.
    pub async fn ended(&self) -> Error {
        self.store.ended().await.into()
    }

    /// Has the cluster add this manager, if it is new. Returns only if that fails.
    async fn enter(&self, invitation: Option<&Invitation>) -> Error {
        let is_new = self.store.status().borrow().members.is_empty();
        if !is_new {
            tokio::time::sleep(SILENT).await;
            tracing::warn!("waiting for other managers: too few of them answer for a decision");
            return std::future::pending().await;
        }
        let (Some(invitation), Some(own)) = (invitation, self.address.as_deref()) else {
            // It may have been added before it stopped.
            tokio::time::sleep(UNINVITED).await;
            return Error::NotInvited;
        };
        let Invitation { address, token, .. } = invitation;
        if let Err(error) = ask_to_be_added(address, *token, self.me(), own).await {
            return error.into();
        }
        tracing::info!("this manager belongs to the cluster, and waits for its state");
        tokio::time::sleep(PATIENCE).await;
        Error::Silence {
            address: own.to_owned(),
        }
    }

    /// Accepts other managers. Clients have to come again.
    pub(super) async fn receive_at(self: &Arc<Self>, listener: &TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, address)) => {
                    let managers = Arc::clone(self);
                    spawn_stream(tracing::debug_span!("early", %address), async move {
                        let greeting = Box::pin(managers.greet(stream));
                        match as_stranger(in_time(HANDSHAKE_TIMEOUT, greeting)).await {
                            Ok(()) => {}
                            Err(why) => tracing::debug!(%why, "a connection was turned away"),
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn greet(self: &Arc<Self>, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let purpose = Purpose::of(&start.client_hello());
        let early = || io::Error::other("this manager does not know the cluster's state yet");
        match purpose.ok_or_else(early)? {
            Purpose::Api => Err(early()),
            purpose @ (Purpose::Log | Purpose::Join) => {
                let visit = self.meet(start, purpose).await?;
                drop(self.receive(visit));
                Ok(())
            }
        }
    }
}
