//! Keeps connections from using up the process's file descriptors. A manager without any cannot reach its engines or the other
//! managers, and takes them for lost.
//!
//! | connections | may have of the limit |
//! | --- | --- |
//! | of strangers, who have shown neither a certificate nor a token yet | an eighth. A further one ends the oldest |
//! | of clients | all but the last quarter. A further one is refused |
//!
//! **Invariant**: a stranger keeps nobody out by staying. The newest connection always gets its chance.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsRawFd;

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::sync::oneshot;

/// Most strangers under any limit, since each takes memory too.
const STRANGERS_MAX: usize = 8192;

/// The limit is that of the process, so all listeners share one lobby.
static LOBBY: Lobby = Lobby::new();

/// Raises the limit of open files to the maximum. Every connection needs a file descriptor, and the usual limit of
/// 1,024 is meant for programs that use `select`.
pub fn raise_limit() {
    let mut limits = getrlimit(Resource::Nofile);
    limits.current = limits.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limits) {
        tracing::warn!(%error, "the limit of open files cannot be raised");
    }
}

/// Runs `work`, which holds the connection of a stranger. Drops it with an error once too many newer strangers have come.
pub async fn as_stranger<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    LOBBY.hold((limit() / 8).min(STRANGERS_MAX), work).await
}

/// Returns true if a client that was just accepted would take a descriptor that the manager needs.
///
/// The system hands out the lowest free number, so all below that of `socket` are in use. Published ports may be the cause, so
/// the first few clients come in anyway.
pub fn is_one_too_many(socket: &impl AsRawFd, clients: usize) -> bool {
    let (in_use, limit) = (usize::try_from(socket.as_raw_fd()).unwrap_or(0), limit());
    in_use >= limit / 4 * 3 && clients >= limit / 16
}

fn limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(usize::MAX, |it| it.try_into().unwrap_or(usize::MAX))
}

/// The strangers by the order of their coming, and the next one's number. Dropping a sender ends that stranger.
struct Lobby(Mutex<(BTreeMap<u64, oneshot::Sender<()>>, u64)>);

/// A stranger's place in the lobby, until it is dropped.
struct Place<'a>(&'a Lobby, u64);

impl Lobby {
    const fn new() -> Self {
        Self(Mutex::new((BTreeMap::new(), 0)))
    }

    async fn hold<T>(
        &self,
        most: usize,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let (sender, pushed_out) = oneshot::channel();
        let _place = self.enter(most, sender);
        tokio::select! {
            biased;
            done = work => done,
            _ = pushed_out => Err(io::Error::other("too many newer connections wait to come in")),
        }
    }

    fn enter(&self, most: usize, sender: oneshot::Sender<()>) -> Place<'_> {
        let (strangers, next) = &mut *self.0.lock();
        if strangers.len() >= most {
            strangers.pop_first();
        }
        *next += 1;
        strangers.insert(*next, sender);
        Place(self, *next)
    }
}

impl Drop for Place<'_> {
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
    fn a_further_stranger_ends_the_oldest_and_one_that_has_left_makes_room() {
        let lobby = Lobby::new();
        let stay = || {
            let mut staying = Box::pin(lobby.hold(2, pending::<io::Result<()>>()));
            assert!((&mut staying).now_or_never().is_none());
            staying
        };
        let mut oldest = stay();
        assert!(lobby.hold(2, ready(Ok(()))).now_or_never().is_some());
        let mut second = stay();
        assert!((&mut oldest).now_or_never().is_none());
        let _third = stay();
        assert!(oldest.now_or_never().is_some_and(|ended| ended.is_err()));
        assert!((&mut second).now_or_never().is_none());
    }
}
