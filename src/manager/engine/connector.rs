//! Opens the connections of hyper's pools, and limits how many of them stay open.
//!
//! A node needs three file descriptors for as long as it is a member. Idle connections to thousands of nodes would take the
//! rest, and the manager could then reach no engine.
//!
//! **Invariant**: a request never waits for the budget.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use flotilla_transport::{Connection, Dial, DialFuture};
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection as PoolInfo};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError};

/// Permits for the connections of all nodes that may be reused. A connection keeps its permit while it is busy, so each
/// kind of pool has its own: streams may last for days.
#[derive(Debug)]
pub(crate) struct Budget {
    pub(crate) calls: Arc<Semaphore>,
    pub(crate) streams: Arc<Semaphore>,
}

impl Budget {
    pub(crate) fn new(connections: usize) -> Self {
        let half = || Arc::new(Semaphore::new(connections / 2));
        Self {
            calls: half(),
            streams: half(),
        }
    }
}

/// Adapts [`Dial`] to hyper's connection pool.
#[derive(Clone)]
pub(crate) struct Connector {
    pub(crate) dial: Arc<dyn Dial>,
    /// One permit for each connection that may be reused. `None` if all may be.
    pub(crate) budget: Option<Arc<Semaphore>>,
}

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<Pooled>;
    type Error = io::Error;
    type Future = std::pin::Pin<Box<dyn Future<Output = io::Result<TokioIo<Pooled>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let dialling: DialFuture = self.dial.dial();
        let budget = self.budget.clone();
        Box::pin(async move {
            let connection = dialling.await?;
            let permit = budget.map(Semaphore::try_acquire_owned).transpose();
            Ok(TokioIo::new(Pooled { connection, permit }))
        })
    }
}

/// A connection in the pool.
pub(crate) struct Pooled {
    connection: Connection,
    /// An error if the budget was used up.
    permit: Result<Option<OwnedSemaphorePermit>, TryAcquireError>,
}

impl PoolInfo for Pooled {
    fn connected(&self) -> Connected {
        let connected = Connected::new();
        if self.permit.is_err() {
            connected.poison();
        }
        connected
    }
}

impl AsyncRead for Pooled {
    flotilla_transport::delegate_io!(connection: read);
}

impl AsyncWrite for Pooled {
    flotilla_transport::delegate_io!(connection: write, write_vectored, flush, shutdown);
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use flotilla_runtime::spawn::spawn_detached;
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;
    use crate::call::EngineCall;
    use crate::client::Client;

    /// Responds to every request, and counts its connections.
    #[derive(Debug, Default)]
    struct Server {
        accepted: AtomicUsize,
        open: Arc<AtomicUsize>,
    }

    impl Dial for Server {
        fn dial(&self) -> DialFuture {
            let (near, far) = tokio::io::duplex(1024);
            let open = Arc::clone(&self.open);
            self.accepted.fetch_add(1, Ordering::Relaxed);
            open.fetch_add(1, Ordering::Relaxed);
            spawn_detached(tracing::Span::none(), async move {
                let mut lines = BufReader::new(far).lines();
                while let Ok(Some(line)) = lines.next_line().await {
                    if line.is_empty() {
                        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
                        lines.get_mut().write_all(response).await.expect("a write");
                    }
                }
                open.fetch_sub(1, Ordering::Relaxed);
            });
            Box::pin(async { Ok(Box::new(near) as Connection) })
        }
    }

    /// Makes three calls. Returns the number of connections that the server has accepted so far, and of open ones.
    async fn call_thrice((server, client): &(Arc<Server>, Client)) -> [usize; 2] {
        for _ in 0..3 {
            client
                .call_checked(EngineCall::get("/info"))
                .await
                .expect("a response");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        [&server.accepted, &server.open].map(|count| count.load(Ordering::Relaxed))
    }

    #[tokio::test(start_paused = true)]
    async fn connections_beyond_the_budget_are_closed_after_their_request() {
        let budget = Budget::new(2);
        let [first, second] = ["a", "b"].map(|name| {
            let server = Arc::<Server>::default();
            let name = name.parse().expect("a name");
            let client = Client::with_budget(name, Arc::<Server>::clone(&server), Some(&budget));
            (server, client)
        });
        assert_eq!(call_thrice(&first).await, [1, 1]);
        assert_eq!(call_thrice(&second).await, [3, 0]);
        drop(first);
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(call_thrice(&second).await, [4, 1]);
    }
}
