//! An OpenSSH control master: one login shared by several connections, so that only the first pays for a handshake.
//!
//! The master process exits a few seconds after its last connection. If it stalls, the next connection starts a new
//! one. A login continues when its dial is cancelled, because a slow host needs longer than a probe's timeout.
//!
//! **Invariant**: a master is a child of the manager and does not outlive it. A master with connections is never
//! stopped.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flotilla_model::SshTarget;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_runtime::wait::poll_until;
use parking_lot::{Mutex, MutexGuard};
use raft_store::watch;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::sync::Notify;

use crate::advice;
use crate::ssh::forwarding::Forwarding;
use crate::ssh::process::{Ended, Process, Purpose};
use crate::ssh::throttle::Throttle;
use crate::ssh::traffic::Traffic;

/// Timeout for a login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for a connection that waits for its login while no other login to the host works. It is shorter than a
/// health probe may take on a new connection, so that the error is about ssh.
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// The polling interval for the control socket, which appears once `ssh` has logged in.
const SOCKET_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval between idle checks.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Sessions per login. By default a host accepts ten (`MaxSessions`), the login's own included.
pub(super) const CONNECTIONS: usize = 8;
/// The last connection is reserved for the health probe, which has no time to wait for an additional login.
pub(super) const CONNECTIONS_WITH_PROBE: usize = CONNECTIONS + 1;
/// The interval between echoes while the host is being checked.
const ECHO_INTERVAL: Duration = Duration::from_millis(250);
/// The number of echoes after a check. They last until the next one.
const ECHOES: usize = 20;
/// Length limit of the socket's directory. A socket path has at most 107 bytes, and both `ssh` and this module append
/// to it.
const MAX_DIRECTORY_BYTES: usize = 60;

/// All logins in use.
static MASTERS: Mutex<BTreeMap<SshTarget, Vec<Weak<Master>>>> = Mutex::new(BTreeMap::new());

/// One login to one host.
pub(super) struct Master {
    target: SshTarget,
    /// How long a connection waits for this login by default.
    dial_timeout: Duration,
    throttle: Arc<Throttle>,
    login: watch::Sender<Login>,
    traffic: Arc<Mutex<Traffic>>,
    /// By the engine's socket.
    forwardings: Mutex<BTreeMap<Option<String>, Arc<Forwarding>>>,
    has_retried_forwarding: AtomicBool,
    /// The processes of closed connections whose remote command still runs.
    closing: Mutex<Vec<Process>>,
    /// Signals a check of the host.
    checked: Notify,
}

/// The state of a login.
#[derive(Debug, Clone)]
enum Login {
    /// The login is in progress.
    Connecting,
    /// The master accepts connections on this control socket.
    Ready(Arc<Path>),
    /// The host forces a command, or this is Windows, so each connection must log in separately.
    Unsupported,
    /// The login failed.
    Failed(Arc<io::Error>),
    /// The login has ended.
    Ended,
}

impl Master {
    /// Returns a login to `target`: an existing one if it has fewer than `limit` connections, else a new one.
    pub(super) fn to(target: &SshTarget, limit: usize) -> Arc<Self> {
        let now = clock::instant();
        let mut all = MASTERS.lock();
        all.retain(|_, masters| masters.iter().any(|master| master.strong_count() > 0));
        let masters = all.entry(target.clone()).or_default();
        masters.retain(|master| master.strong_count() > 0);
        let live = masters.iter().filter_map(Weak::upgrade);
        if let Some(master) = live
            .into_iter()
            .find(|master| master.has_capacity(limit, now))
        {
            master.traffic().dialled(now);
            return master;
        }
        // A burst of requests needs further logins just when both machines are busy and logins are slow.
        let mut others = masters.iter().filter_map(Weak::upgrade);
        let dial_timeout = match others.any(|master| master.works(now)) {
            true => LOGIN_TIMEOUT,
            false => DIAL_TIMEOUT,
        };
        let master = Arc::new(Self {
            target: target.clone(),
            dial_timeout,
            throttle: Throttle::of(target),
            login: watch::Sender::new(Login::Connecting),
            traffic: Arc::new(Mutex::new(Traffic::new(now))),
            forwardings: Mutex::default(),
            has_retried_forwarding: AtomicBool::new(false),
            closing: Mutex::default(),
            checked: Notify::new(),
        });
        masters.push(Arc::downgrade(&master));
        let span = tracing::debug_span!("ssh", host = target.host);
        spawn_detached(span, log_in(Arc::clone(&master)));
        master
    }

    /// Returns the forwarding of a working login to an engine's socket on `target`, if one can take a connection.
    pub(super) fn find_forwarding(
        target: &SshTarget,
        engine: &Option<String>,
    ) -> Option<Arc<Forwarding>> {
        let now = clock::instant();
        let all = MASTERS.lock();
        let masters = all.get(target)?.iter().filter_map(Weak::upgrade);
        masters.filter(|it| it.is_usable(now)).find_map(|master| {
            let forwarding = master
                .forwardings
                .lock()
                .get(engine)
                .and_then(Forwarding::if_available)?;
            master.traffic().dialled(now);
            Some(forwarding)
        })
    }

    /// Returns this login's forwarding to an engine's socket, if it can take a connection. The first call sets it up.
    pub(super) fn forwarding(
        self: &Arc<Self>,
        login: &Arc<Path>,
        engine: &Option<String>,
    ) -> Option<Arc<Forwarding>> {
        let start = || {
            let traffic = Arc::clone(&self.traffic);
            let new = Arc::new(Forwarding::new(
                self.target.clone(),
                Arc::clone(login),
                traffic,
            ));
            let master = Arc::clone(self);
            let forwarding = Arc::clone(&new);
            let engine = engine.clone();
            spawn_detached(
                tracing::debug_span!("ssh", host = self.target.host),
                async move {
                    forwarding.set_up(engine.as_deref()).await;
                    // Until here the setup counts as a session, since it needs one.
                    drop(master);
                },
            );
            new
        };
        let mut forwardings = self.forwardings.lock();
        forwardings
            .entry(engine.clone())
            .or_insert_with(start)
            .if_available()
    }

    /// Lets a refused forwarding be tried once more, because a session has shown that the engine now runs.
    pub(super) fn retry_forwarding(&self, engine: &Option<String>) {
        let mut forwardings = self.forwardings.lock();
        let is_refused = forwardings.get(engine).is_some_and(|it| it.is_refused());
        if is_refused && !self.has_retried_forwarding.swap(true, Ordering::Relaxed) {
            forwardings.remove(engine);
        }
    }

    /// Returns true if a login to `target` has received data within this time. The logins then exchange echoes for some
    /// seconds, so that the answer stays true while only the engine is silent.
    pub(super) fn check_logins(target: &SshTarget, within: Duration) -> bool {
        let all = MASTERS.lock();
        let masters = all.get(target).into_iter().flatten();
        let times = masters.filter_map(Weak::upgrade).filter_map(|master| {
            master.checked.notify_one();
            master.traffic().received
        });
        times.max().is_some_and(|at| clock::instant() < at + within)
    }

    fn works(&self, now: Instant) -> bool {
        let has_logged_in = matches!(*self.login.borrow(), Login::Ready(_) | Login::Unsupported);
        has_logged_in && !self.traffic().is_stuck(now)
    }

    fn has_capacity(self: &Arc<Self>, limit: usize, now: Instant) -> bool {
        // The caller and the login's own task hold one reference each.
        let is_full = Arc::strong_count(self) + self.reap_closing() >= limit + 2;
        !is_full && self.is_usable(now)
    }

    fn is_usable(&self, now: Instant) -> bool {
        let is_over = matches!(*self.login.borrow(), Login::Failed(..) | Login::Ended);
        // A login that seems stuck may have recovered, and is the only chance while the host rejects new ones.
        let is_stuck = self.traffic().is_stuck(now) && !self.throttle.pauses_logins();
        !is_over && !is_stuck
    }

    /// Returns the host of this login.
    pub(super) const fn target(&self) -> &SshTarget {
        &self.target
    }

    /// Waits for the login. Returns its socket, or `None` if the connection must log in by itself.
    pub(super) async fn socket(&self, timeout: Option<Duration>) -> io::Result<Option<Arc<Path>>> {
        let timeout = timeout.unwrap_or(self.dial_timeout);
        let mut login = self.login.subscribe();
        let known = login.wait_for(|login| !matches!(login, Login::Connecting));
        // The sender cannot be gone, since `self` holds it.
        match tokio::time::timeout(timeout, known).await {
            Ok(Ok(login)) => login.socket(),
            Ok(Err(_)) | Err(_) => {
                let message = advice::of_slow_login(&self.target, timeout);
                Err(io::Error::new(io::ErrorKind::TimedOut, message))
            }
        }
    }

    /// Records that a connection received data.
    pub(super) fn received(&self) {
        self.traffic().received(clock::instant());
    }

    /// Notes that a connection ended without having received any data.
    pub(super) fn closed_without_data(&self, opened: Instant) {
        self.traffic().closed_without_data(opened);
    }

    /// Takes the process of a closed connection. The host counts its session until the remote command exits, and if the host
    /// refused a session, `ssh` would log in by itself and bypass the throttle.
    pub(super) fn keep_until_exit(&self, process: Process) {
        let mut closing = self.closing.lock();
        closing.push(process);
    }

    /// Reaps the processes that have exited, and returns the number of the others.
    fn reap_closing(&self) -> usize {
        let mut closing = self.closing.lock();
        closing.retain_mut(Process::is_running);
        closing.len()
    }

    fn has_forwarded_connections(&self) -> bool {
        let forwardings = self.forwardings.lock();
        forwardings.values().any(|it| Arc::strong_count(it) > 1)
    }

    fn traffic(&self) -> MutexGuard<'_, Traffic> {
        self.traffic.lock()
    }
}

impl Login {
    fn socket(&self) -> io::Result<Option<Arc<Path>>> {
        match self {
            Self::Ready(socket) => Ok(Some(Arc::clone(socket))),
            Self::Failed(error) => Err(advice::duplicate(error)),
            Self::Connecting | Self::Unsupported | Self::Ended => Ok(None),
        }
    }
}

/// Runs the master process until it is idle.
async fn log_in(master: Arc<Master>) {
    if cfg!(windows) {
        master.login.send_replace(Login::Unsupported);
        return;
    }
    let admitted = master.throttle.admit_login().await;
    let started = admitted.and_then(|permit| {
        let directory = directory()?;
        let socket = directory.path().join("s");
        let started = Process::start(&master.target, &Purpose::LogIn(&socket))?;
        Ok((permit, directory, socket, started))
    });
    // The stdin pipe closes when the manager exits, which ends the remote command.
    let (permit, _directory, socket, (mut process, mut stdin, mut stdout)) = match started {
        Ok(started) => started,
        Err(error) => {
            let failed = Login::Failed(Arc::new(error));
            master.login.send_replace(failed);
            return;
        }
    };
    let login = tokio::select! {
        ended = process.end() => of_early_end(&ended, &master.target),
        () = wait_for_socket(&socket) => Login::Ready(socket.as_path().into()),
        () = tokio::time::sleep(LOGIN_TIMEOUT) => {
            let message = advice::of_slow_login(&master.target, LOGIN_TIMEOUT);
            Login::Failed(Arc::new(io::Error::new(io::ErrorKind::TimedOut, message)))
        }
    };
    match &login {
        Login::Failed(error) if !is_silence(error.kind()) => {
            master.throttle.rejected(advice::duplicate(error));
        }
        _ => master.throttle.reset(),
    }
    drop(permit);
    let is_ready = matches!(login, Login::Ready(_));
    master.login.send_replace(login);
    if is_ready {
        tokio::select! {
            ended = process.end() => {
                let error = ended.error(&master.target);
                tracing::debug!(%error, "ssh control master exited");
            }
            () = until_idle(&master) => {}
            () = echo(&master, &mut stdin, &mut stdout) => {}
        }
        master.login.send_replace(Login::Ended);
    }
}

/// Passes bytes through the login's remote `cat` after each check of the host. Never returns.
async fn echo(master: &Master, stdin: &mut ChildStdin, stdout: &mut ChildStdout) {
    loop {
        master.checked.notified().await;
        for _ in 0..ECHOES {
            // A host may force another command, which can end while the login's connections go on.
            if stdin.write_u8(b'\n').await.is_err() || stdout.read_u8().await.is_err() {
                return std::future::pending().await;
            }
            master.received();
            tokio::time::sleep(ECHO_INTERVAL).await;
        }
    }
}

/// Returns true if a login that has failed in this way did not reach the host.
const fn is_silence(kind: io::ErrorKind) -> bool {
    matches!(
        kind,
        io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable
    )
}

/// Returns the state of a login whose process ended before its socket appeared.
fn of_early_end(ended: &Ended, target: &SshTarget) -> Login {
    if ended.had_logged_in() {
        return Login::Unsupported;
    }
    let error = ended.error(target);
    Login::Failed(Arc::new(error))
}

async fn wait_for_socket(socket: &Path) {
    poll_until(SOCKET_POLL_INTERVAL, || socket.exists()).await;
}

async fn until_idle(master: &Arc<Master>) {
    loop {
        tokio::time::sleep(IDLE_POLL_INTERVAL).await;
        master.reap_closing();
        // Each session holds a reference, and so does this task.
        let is_used = Arc::strong_count(master) > 1 || master.has_forwarded_connections();
        if !is_used && master.traffic().is_idle(clock::instant()) {
            return;
        }
    }
}

/// Creates a private directory for the socket, at a short and plain path.
fn directory() -> io::Result<TempDir> {
    let usual = std::env::temp_dir();
    let place = match usual.to_str() {
        Some(text) if is_safe_socket_path(text) => usual,
        _ => PathBuf::from("/tmp"),
    };
    let mut builder = tempfile::Builder::new();
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    builder
        .prefix("flotilla-")
        .tempdir_in(&place)
        .map_err(|error| {
            io::Error::other(format!(
                "cannot create a directory for ssh control sockets in {}: {error}",
                place.display()
            ))
        })
}

/// Returns true for a short path that `ssh` takes literally. It interprets percent signs, spaces and other characters.
fn is_safe_socket_path(directory: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    directory.starts_with('/')
        && directory.len() <= MAX_DIRECTORY_BYTES
        && directory.chars().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Nothing is awaited, so no `ssh` process starts.
    #[tokio::test]
    async fn a_probe_shares_a_login_that_requests_have_filled() {
        use crate::{DialFactory as _, Transports};
        use flotilla_model::Endpoint;

        let endpoint: Endpoint = "ssh://full.invalid".parse().expect("an endpoint");
        let logins = || {
            let all = MASTERS.lock();
            let found = all.iter().find(|(target, _)| target.host == "full.invalid");
            found.map_or(0, |(_, masters)| masters.len())
        };
        let dial = Transports::default().dialler(&endpoint);
        let _requests: Vec<_> = (0..CONNECTIONS).map(|_| dial.dial()).collect();
        let probe = dial.for_probes().expect("a reserved connection").dial();
        assert_eq!(logins(), 1);
        drop(probe);
        let _request = dial.dial();
        assert_eq!(logins(), 2);
    }

    #[test]
    fn socket_paths_must_be_short_and_literal() {
        for (directory, is_fit) in [
            ("/tmp", true),
            ("/var/tmp/x-1_y.z", true),
            ("tmp", false),
            ("/my tmp", false),
            ("/100%", false),
            (&format!("/{}", "x".repeat(60)), false),
        ] {
            assert_eq!(is_safe_socket_path(directory), is_fit, "{directory}");
        }
    }
}
