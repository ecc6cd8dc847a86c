//! Passes the connections of containers to the leader.
//!
//! **Invariant**: nothing is read from a client until a leader has accepted it, so it can wait for the next one.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use flotilla_protocol::sockets::MAX_CONNECTIONS;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::link::{Dialer, Stream};

/// How long a client waits for a leader. It covers an election, or the restart of a single manager.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a rejected client may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(100);
/// The delay after a failed accept, or a stream that could not be opened.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The newest link to a leader.
#[derive(Debug, Default)]
pub(crate) struct Uplink {
    dialer: Mutex<Option<Dialer>>,
    replaced: Notify,
}

impl Uplink {
    /// Accepts links. Each closes the previous one, whose leader may have vanished. If not, it connects again.
    pub(crate) async fn accept_links(self: Arc<Self>, listener: UnixListener) {
        let mut current = JoinSet::new();
        loop {
            if let Ok((dialer, driver)) = Dialer::over(accept(&listener).await).await {
                current.shutdown().await;
                current.spawn(driver);
                *self.dialer() = Some(dialer);
                self.replaced.notify_waiters();
            }
        }
    }

    /// Serves the clients of one socket. Cancelling it closes their connections.
    pub(crate) async fn accept_clients(self: Arc<Self>, scope: String, listener: UnixListener) {
        let mut open = JoinSet::new();
        loop {
            let client = accept(&listener).await;
            while open.try_join_next().is_some() {}
            match open.len() < MAX_CONNECTIONS {
                true => drop(open.spawn(Arc::clone(&self).serve(scope.clone(), client))),
                false => {
                    reject(
                        client,
                        "this Docker socket has too many connections: close some",
                    )
                    .await
                }
            }
        }
    }

    async fn serve(self: Arc<Self>, scope: String, client: UnixStream) {
        match timeout(LEADER_TIMEOUT, self.open(&scope)).await {
            Ok(Some(stream)) => stream.relay_client(client).await,
            Ok(None) => reject(client, "the leader refuses the connection: this Docker socket has too many, or no container").await,
            Err(_) => reject(client, "the cluster's leader is not connected to this node: try again").await,
        }
    }

    /// Waits for a leader's response. Returns `None` if it refuses.
    async fn open(&self, scope: &str) -> Option<Stream> {
        loop {
            let replaced = self.replaced.notified();
            let dialer = self.dialer().clone();
            if let Some(dialer) = dialer
                && let Ok(stream) = dialer.open(scope).await
            {
                return stream;
            }
            let _ = timeout(RETRY_DELAY, replaced).await;
        }
    }

    fn dialer(&self) -> MutexGuard<'_, Option<Dialer>> {
        self.dialer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn accept(listener: &UnixListener) -> UnixStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

/// Responds with an error of the Docker API.
async fn reject(mut client: UnixStream, message: &str) {
    // A client that cannot send its request would not read the response.
    let _ = timeout(REQUEST_TIMEOUT, client.read(&mut vec![0; 16 << 10])).await;
    let body = serde_json::json!({"message": message}).to_string();
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    let _ = timeout(REQUEST_TIMEOUT, client.write_all(response.as_bytes())).await;
}
