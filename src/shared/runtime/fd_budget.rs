//! Keeps connections from exhausting the file descriptors. Without any, a manager cannot reach its engines or peers and
//! would consider them down.
//!
//! | connections | share of the limit | on overflow |
//! | --- | --- | --- |
//! | unauthenticated | an eighth | the oldest is closed |
//! | reusable, to engines | an eighth | the new one is closed after its request |
//! | containers with a scoped socket | a quarter | the new one is refused |
//! | API clients | all but the last quarter | the new one is refused |
//!
//! **Invariant**: idle unauthenticated connections cannot lock out new ones.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsRawFd;

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::sync::oneshot;

/// The absolute cap on unauthenticated connections, since each also uses memory.
const MAX_UNAUTHENTICATED: usize = 8192;
/// The same for reusable connections to engines.
const MAX_REUSABLE: usize = 8192;

/// Shared by all listeners, because the limit is per process.
static UNAUTHENTICATED: PendingConnections = PendingConnections::new();

/// Raises the limit of open files to the maximum. Every connection needs a file descriptor, and the usual limit of
/// 1,024 is meant for programs that use `select`.
pub fn raise_limit() {
    let mut limits = getrlimit(Resource::Nofile);
    limits.current = limits.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limits) {
        tracing::warn!(%error, "the limit of open files cannot be raised");
    }
}

/// Runs `work`, which holds an unauthenticated connection. Cancels it with an error if too many newer ones arrive.
pub async fn run_unauthenticated<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    UNAUTHENTICATED
        .hold((limit() / 8).min(MAX_UNAUTHENTICATED), work)
        .await
}

/// Returns true if a newly accepted client would use a reserved descriptor.
///
/// The kernel assigns the lowest free number, so all below that of `socket` are in use. The ingress may be the cause,
/// so the first few clients are always admitted.
pub fn exceeds_client_budget(socket: &impl AsRawFd, clients: usize) -> bool {
    let in_use = usize::try_from(socket.as_raw_fd()).unwrap_or(0);
    let limit = limit();
    in_use >= limit / 4 * 3 && clients >= limit / 16
}

/// Returns the limit for the connections of scoped sockets. Each may hold a connection to an engine.
pub fn max_socket_clients() -> usize {
    limit() / 4
}

/// Returns the limit for connections to engines that stay open between requests.
pub fn max_reusable_connections() -> usize {
    (limit() / 8).min(MAX_REUSABLE)
}

fn limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(usize::MAX, |it| it.try_into().unwrap_or(usize::MAX))
}

/// Unauthenticated connections in order of arrival, and a sequence counter. Dropping a sender evicts its connection.
struct PendingConnections(Mutex<(BTreeMap<u64, oneshot::Sender<()>>, u64)>);

/// Unregisters a connection when dropped.
struct Slot<'a>(&'a PendingConnections, u64);

impl PendingConnections {
    const fn new() -> Self {
        Self(Mutex::new((BTreeMap::new(), 0)))
    }

    async fn hold<T>(
        &self,
        capacity: usize,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let (sender, evicted) = oneshot::channel();
        let _slot = self.enter(capacity, sender);
        tokio::select! {
            biased;
            done = work => done,
            _ = evicted => Err(io::Error::other("too many unauthenticated connections")),
        }
    }

    fn enter(&self, capacity: usize, sender: oneshot::Sender<()>) -> Slot<'_> {
        let (connections, next) = &mut *self.0.lock();
        if connections.len() >= capacity {
            connections.pop_first();
        }
        *next += 1;
        connections.insert(*next, sender);
        Slot(self, *next)
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.0.0.lock().0.remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn overflow_evicts_the_oldest_and_completion_frees_a_slot() {
        let connections = PendingConnections::new();
        let connect = || {
            let mut connection = Box::pin(connections.hold(2, pending::<io::Result<()>>()));
            assert!((&mut connection).now_or_never().is_none());
            connection
        };
        let mut oldest = connect();
        assert!(connections.hold(2, ready(Ok(()))).now_or_never().is_some());
        let mut second = connect();
        assert!((&mut oldest).now_or_never().is_none());
        let _third = connect();
        assert!(oldest.now_or_never().is_some_and(|ended| ended.is_err()));
        assert!((&mut second).now_or_never().is_none());
    }
}
