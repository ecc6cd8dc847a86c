//! The thread that carries Raft messages.
//!
//! A leader steps down if it hears from no quorum for 300 ms. On the manager's main runtime, a heartbeat can wait longer than
//! that behind other work, as when a thousand engines reconnect.
//!
//! **Invariant**: links outlast a busy main runtime, but not one that hangs. Such a leader must be replaced.

use std::convert::Infallible;
use std::io;
use std::os::fd::AsFd as _;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, EnterGuard, Runtime};

/// The interval at which the main runtime shows that it runs.
const WATCHDOG_INTERVAL: Duration = Duration::from_secs(1);
/// The time without that sign after which the manager stops sending.
const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(5);

/// `None` if it could not be created. The links then use the main runtime.
static RUNTIME: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    let runtime = builder
        .worker_threads(1)
        .thread_name("links")
        .enable_all()
        .build();
    runtime
        .inspect_err(
            |error| tracing::warn!(%error, "cannot start a thread for links to other managers"),
        )
        .ok()
});

/// Detects that the main runtime hangs.
#[derive(Debug)]
pub(crate) struct Watchdog(Mutex<Instant>);

impl Watchdog {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(clock::deadline(WATCHDOG_TIMEOUT)))
    }

    /// Keeps the watchdog from expiring. Must run on the main runtime.
    pub(crate) async fn feed(&self) -> Infallible {
        loop {
            *self.0.lock() = clock::deadline(WATCHDOG_TIMEOUT);
            tokio::time::sleep(WATCHDOG_INTERVAL).await;
        }
    }

    pub(crate) fn has_expired(&self) -> bool {
        clock::instant() > *self.0.lock()
    }
}

/// Starts the thread now, so that a lack of threads shows at startup and not when a manager joins.
pub(crate) fn start() {
    LazyLock::force(&RUNTIME);
}

fn enter() -> Option<EnterGuard<'static>> {
    RUNTIME.as_ref().map(Runtime::enter)
}

/// Starts a detached task on the thread.
pub(crate) fn spawn(span: tracing::Span, task: impl Future<Output = ()> + Send + 'static) {
    let _entered = enter();
    spawn_detached(span, task);
}

/// Moves an accepted socket to the thread. A socket is polled by the runtime that created it, whichever task reads it.
pub(crate) fn adopt(stream: &mut TcpStream) -> io::Result<()> {
    let copy = stream.as_fd().try_clone_to_owned()?;
    let _entered = enter();
    *stream = TcpStream::from_std(copy.into())?;
    Ok(())
}
