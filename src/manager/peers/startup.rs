//! Waits at startup until the manager has the cluster state.
//!
//! A new manager receives the state from its peers, and a restarted one may need their votes. It therefore accepts peer
//! connections before it serves clients.
//!
//! **Invariant**: a manager that gets no state reports why, and what to do.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use flotilla_runtime::clock;
use flotilla_runtime::fd_budget::run_unauthenticated;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_runtime::wait::{either, next, wait_until};
use futures_util::future::{BoxFuture, join_all};
use raft_store::{Ended, Status};
use rustls::server::Acceptor;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::LazyConfigAcceptor;

use crate::Managers;
use crate::join::{self, JoinOptions, request_membership};
use crate::purpose::Purpose;
use crate::stream::with_timeout;
use crate::upgrade::MixedCluster;

/// Delay before logging that there is no quorum.
const WARNING_DELAY: Duration = Duration::from_secs(2);
/// How long a new manager waits for its first state.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long it waits if it was started without a join token.
const NO_TOKEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a new leader waits to apply earlier commits.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed accept.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// A failure to obtain the cluster state.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Joining failed.
    #[error(transparent)]
    Join(#[from] join::Error),
    /// Another manager is too old for a rolling upgrade.
    #[error(transparent)]
    Mixed(#[from] MixedCluster),
    /// The manager is not a member and has no join token.
    #[error(
        "this manager has not joined its cluster yet: start it with the --join and --token that `flotilla \
         manager token` on another manager's host prints"
    )]
    NotInvited,
    /// The manager was added but received no state.
    #[error(
        "this manager belongs to the cluster, and got no state within {}s: the leader must reach it at {address}. Open that port, or \
         give --advertise HOST:PORT",
        TIMEOUT.as_secs()
    )]
    StateTimeout {
        /// Its advertised address.
        address: String,
    },
    /// The manager was removed from the cluster.
    #[error(
        "this manager was removed from the cluster. To add it again, empty its data directory and let it join \
         again: `flotilla manager token` on another manager's host prints how"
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

/// Returns true if the manager can start serving. A sole voter becomes leader immediately.
fn is_ready(status: &Status, has_state: bool) -> bool {
    status.is_leader() || has_state && status.members.len() > 1
}

impl Managers {
    /// Waits until this manager has the cluster state, at no less than the base feature level. Accepts peers on
    /// `listeners` meanwhile.
    pub fn ready<'a>(
        self: &'a Arc<Self>,
        listeners: &'a [&'a TcpListener],
        invitation: Option<&'a JoinOptions>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let ready = async {
                let store = &self.store;
                let signal = || either(next(store.status()), next(store.watch()));
                wait_until(signal, || {
                    is_ready(&store.status().borrow(), store.view().id().is_some())
                })
                .await;
                if self.leads() {
                    self.catch_up().await;
                }
                self.upgrade_log().await
            };
            let receiving = async {
                join_all(listeners.iter().map(|listener| self.accept_peers(listener))).await;
                std::future::pending().await
            };
            tokio::select! {
                biased;
                upgraded = ready => Ok(upgraded?),
                why = self.store.ended() => Err(why.into()),
                error = self.enter(invitation) => Err(error),
                error = receiving => Err(error),
            }
        })
    }

    /// Waits until all entries committed in earlier terms are applied.
    async fn catch_up(&self) {
        let deadline = clock::deadline(CATCH_UP_TIMEOUT);
        if let Ok(index) = self.store.read_index(deadline).await {
            // A timeout is harmless, since decisions wait for these entries too.
            let _ = self.store.at_least(index, deadline).await;
        }
    }

    /// Waits until the store has stopped, and returns the reason.
    pub async fn ended(&self) -> Error {
        self.store.ended().await.into()
    }

    /// Requests membership if this manager is new. Returns only on failure.
    async fn enter(&self, invitation: Option<&JoinOptions>) -> Error {
        let is_new = self.store.status().borrow().members.is_empty();
        if !is_new {
            tokio::time::sleep(WARNING_DELAY).await;
            tracing::warn!("waiting for other managers: no quorum");
            return std::future::pending().await;
        }
        let (Some(invitation), Some(own)) = (invitation, self.contact()) else {
            // It may have been added before it stopped.
            tokio::time::sleep(NO_TOKEN_TIMEOUT).await;
            return Error::NotInvited;
        };
        let JoinOptions { address, token, .. } = invitation;
        if let Err(error) = request_membership(address, *token, self.me(), own.clone()).await {
            return error.into();
        }
        tracing::info!("this manager belongs to the cluster, and waits for its state");
        tokio::time::sleep(TIMEOUT).await;
        Error::StateTimeout {
            address: own.address,
        }
    }

    /// Accepts peer connections. API clients are disconnected and must retry.
    pub(super) async fn accept_peers(self: &Arc<Self>, listener: &TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, address)) => {
                    let managers = Arc::clone(self);
                    spawn_detached(tracing::debug_span!("early", %address), async move {
                        let handshake = Box::pin(managers.handle_connection(stream));
                        match run_unauthenticated(with_timeout(HANDSHAKE_TIMEOUT, handshake)).await
                        {
                            Ok(()) => {}
                            Err(why) => tracing::debug!(%why, "connection rejected"),
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    async fn handle_connection(self: &Arc<Self>, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let purpose = Purpose::of(&start.client_hello());
        let early = || io::Error::other("this manager does not know the cluster's state yet");
        match purpose.ok_or_else(early)? {
            Purpose::Api => Err(early()),
            purpose @ (Purpose::Log | Purpose::Join | Purpose::Keys) => {
                let visit = self.accept_handshake(start, purpose).await?;
                drop(self.receive(visit));
                Ok(())
            }
        }
    }
}
