//! The open connections of clients whose rights can end: holders of certificates, and accounts on this host.
//!
//! **Invariant**: a connection is closed once its certificate is revoked or its account has other rights.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use flotilla_model::{Caller, Serial};
use flotilla_planner::access::accounts::{Account, caller_of};
use flotilla_state::{Cluster, changes};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rustix::net::{Shutdown, shutdown};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::Proxy;

/// The time in which an admin who has changed their own rights still gets the response.
const RESPONSE_GRACE: Duration = Duration::from_millis(500);

/// The source of a connection's rights.
#[derive(Debug)]
pub(crate) enum Credential {
    Certificate(Serial),
    /// An account, with the rights that it had when it connected.
    Account(Account, Caller),
}

impl Credential {
    fn is_valid(&self, cluster: &Cluster) -> bool {
        match self {
            Self::Certificate(serial) => cluster.admits(*serial),
            Self::Account(account, caller) => {
                // The name changes when the account that adds the first user becomes one too.
                let now = caller_of(cluster, account);
                now.is_ok_and(|now| now.role == caller.role && now.team == caller.team)
            }
        }
    }
}

/// The registered connections.
#[derive(Debug, Clone, Default)]
pub(crate) struct Admitted(Arc<Mutex<BTreeMap<u64, (Credential, OwnedFd)>>>);

impl Admitted {
    pub(crate) fn enter(&self, credential: Credential, socket: &impl AsFd) -> io::Result<Entry> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let socket = socket.as_fd().try_clone_to_owned()?;
        self.0.lock().insert(number, (credential, socket));
        Ok(Entry {
            number,
            admitted: self.clone(),
        })
    }

    fn close_invalid(&self, cluster: &Cluster) {
        for (credential, socket) in self.0.lock().values() {
            if !credential.is_valid(cluster) {
                // The connection may already be closed.
                let _ = shutdown(socket, Shutdown::Both);
            }
        }
    }
}

/// Unregisters a connection on drop.
pub(crate) struct Entry {
    number: u64,
    admitted: Admitted,
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.admitted.0.lock().remove(&self.number);
    }
}

/// Closes connections as their certificates are revoked and their users change. Runs until it is cancelled.
pub fn close_revoked_connections(proxy: Arc<Proxy>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut changes = proxy.manager.watch();
        let mut seen = proxy.manager.cluster();
        while changes.changed().await.is_ok() {
            let now = proxy.manager.cluster();
            let users_differ = changes::users_differ(&now, &seen);
            if users_differ {
                tokio::time::sleep(RESPONSE_GRACE).await;
            }
            if users_differ || changes::certificates_differ(&now, &seen) {
                proxy.admitted.close_invalid(&proxy.manager.cluster());
            }
            seen = now;
        }
    })
}

/// A client's connection, which stays registered while it is open.
pub(crate) struct ClientStream<S> {
    pub(crate) stream: S,
    pub(crate) _entry: Option<Entry>,
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match std::task::ready!(Pin::new(&mut self.stream).poll_read(cx, buf)) {
            // Many TLS clients disconnect without `close_notify`. Treat that as EOF, as on plain TCP.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            read => Poll::Ready(read),
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    flotilla_transport::delegate_io!(stream: write, write_vectored, flush, shutdown);
}
