//! An ssh login to a host, shared by several connections: only the first of them costs a handshake.
//!
//! The login is an `ssh` process. It ends some seconds after its last connection. If no more data comes through it, the
//! next connection logs in anew. If an attempt is given up, the login goes on for the next one, because a probe has less
//! time than a slow host needs for a login.
//!
//! **Invariant**: a login's process is always a child of the manager and does not outlive it. A login with connections is
//! never ended.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use flotilla_model::SshTarget;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_stream;
use raft_store::watch;
use tempfile::TempDir;

use crate::advice;
use crate::ssh::process::{Ended, Process, Purpose};

/// Time limit for a login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for a connection that waits for its login while no other login to the host works. It is shorter than the
/// first contact with an engine may take, so that the error is about ssh.
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// Pause between checks for the socket by which `ssh` shows that it has logged in.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Time after which an unused login ends.
const IDLE: Duration = Duration::from_secs(10);
/// Pause between checks for that.
const LOOK_FOR_IDLE: Duration = Duration::from_secs(2);
/// Connections per login. By default a host accepts ten (`MaxSessions`), the login's own included.
pub(crate) const CONNECTIONS: usize = 8;
/// The last connection is reserved for the health probe, which has no time to wait for an additional login.
pub(crate) const CONNECTIONS_WITH_PROBE: usize = CONNECTIONS + 1;
/// Time after which a login counts as stuck. It starts when a connection is given up that received nothing, and data on
/// any connection resets it.
const SILENCE: Duration = Duration::from_secs(6);
/// Longest path of the socket's folder. A socket's path may have 107 bytes, and both `ssh` and this module add some.
const FOLDER_MAX_BYTES: usize = 60;

/// All logins in use.
static LINKS: Mutex<BTreeMap<SshTarget, Vec<Weak<Link>>>> = Mutex::new(BTreeMap::new());

/// One login to one host.
pub(crate) struct Link {
    target: SshTarget,
    /// How long a connection waits for this login.
    dial_timeout: Duration,
    login: watch::Sender<Login>,
    traffic: Mutex<Traffic>,
}

/// The state of a login.
#[derive(Debug, Clone)]
enum Login {
    /// The login has begun.
    Begun,
    /// Connections can go through the login, by this socket.
    There(Arc<Path>),
    /// The host allows only the command that reaches the engine, so each connection logs in by itself.
    Useless,
    /// The login failed.
    Failed(io::ErrorKind, String),
    /// The login has ended.
    Ended,
}

impl Link {
    /// Returns a login to `target`: an existing one if it has fewer than `limit` connections, else a new one.
    pub(crate) fn to(target: &SshTarget, limit: usize) -> Arc<Self> {
        let now = clock::instant();
        let mut all = LINKS.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, links| links.iter().any(|link| link.strong_count() > 0));
        let links = all.entry(target.clone()).or_default();
        links.retain(|link| link.strong_count() > 0);
        let there = links.iter().filter_map(Weak::upgrade);
        if let Some(link) = there
            .into_iter()
            .find(|link| link.takes_one_more(limit, now))
        {
            link.traffic().dialled(now);
            return link;
        }
        // A burst of requests needs further logins just when both machines are busy and logins are slow.
        let mut others = links.iter().filter_map(Weak::upgrade);
        let dial_timeout = match others.any(|link| link.works(now)) {
            true => LOGIN_TIMEOUT,
            false => DIAL_TIMEOUT,
        };
        let link = Arc::new(Self {
            target: target.clone(),
            dial_timeout,
            login: watch::Sender::new(Login::Begun),
            traffic: Mutex::new(Traffic::new(now)),
        });
        links.push(Arc::downgrade(&link));
        let span = tracing::debug_span!("ssh", host = target.host);
        spawn_stream(span, log_in(Arc::clone(&link)));
        link
    }

    fn works(&self, now: Instant) -> bool {
        let has_logged_in = matches!(*self.login.borrow(), Login::There(_) | Login::Useless);
        has_logged_in && !self.traffic().is_stuck(now)
    }

    fn takes_one_more(self: &Arc<Self>, limit: usize, now: Instant) -> bool {
        let is_over = matches!(*self.login.borrow(), Login::Failed(..) | Login::Ended);
        // The caller and the login's own task hold one reference each.
        let is_full = Arc::strong_count(self) >= limit + 2;
        !is_over && !is_full && !self.traffic().is_stuck(now)
    }

    /// The host of this login.
    pub(crate) const fn target(&self) -> &SshTarget {
        &self.target
    }

    /// Waits for the login. Returns its socket, or `None` if the connection must log in by itself.
    pub(crate) async fn socket(&self) -> io::Result<Option<Arc<Path>>> {
        let mut login = self.login.subscribe();
        let known = login.wait_for(|login| !matches!(login, Login::Begun));
        // The sender cannot be gone, since `self` holds it.
        match tokio::time::timeout(self.dial_timeout, known).await {
            Ok(Ok(login)) => login.socket(),
            Ok(Err(_)) | Err(_) => {
                let words = advice::of_slow_login(&self.target, self.dial_timeout);
                Err(io::Error::new(io::ErrorKind::TimedOut, words))
            }
        }
    }

    /// Notes that data came by a connection.
    pub(crate) fn heard(&self) {
        self.traffic().heard();
    }

    /// Notes that a connection ended without having received any data.
    pub(crate) fn unheard(&self) {
        self.traffic().unheard(clock::instant());
    }

    fn traffic(&self) -> MutexGuard<'_, Traffic> {
        self.traffic.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Login {
    fn socket(&self) -> io::Result<Option<Arc<Path>>> {
        match self {
            Self::There(socket) => Ok(Some(Arc::clone(socket))),
            Self::Failed(kind, words) => Err(io::Error::new(*kind, words.clone())),
            Self::Begun | Self::Useless | Self::Ended => Ok(None),
        }
    }
}

/// Logs in, and stays until the login is idle.
async fn log_in(link: Arc<Link>) {
    let started = folder().and_then(|folder| {
        let socket = folder.path().join("s");
        let started = Process::start(&link.target, &Purpose::LogIn(&socket))?;
        Ok((folder, socket, started))
    });
    // The pipe to its input ends with the manager. The other end then ends too.
    let (_folder, socket, (mut process, _stdin, _stdout)) = match started {
        Ok(started) => started,
        Err(error) => {
            let failed = Login::Failed(error.kind(), error.to_string());
            link.login.send_replace(failed);
            return;
        }
    };
    let login = tokio::select! {
        ended = process.end() => of_early_end(&ended, &link.target),
        () = until_made(&socket) => Login::There(socket.as_path().into()),
        () = tokio::time::sleep(LOGIN_TIMEOUT) => Login::Failed(
            io::ErrorKind::TimedOut,
            advice::of_slow_login(&link.target, LOGIN_TIMEOUT),
        ),
    };
    let is_there = matches!(login, Login::There(_));
    link.login.send_replace(login);
    if is_there {
        tokio::select! {
            ended = process.end() => {
                let error = ended.error(&link.target);
                tracing::debug!(%error, "a login by ssh ended");
            }
            () = until_idle(&link) => {}
        }
        link.login.send_replace(Login::Ended);
    }
}

/// The state of a login whose process ended before its socket appeared.
fn of_early_end(ended: &Ended, target: &SshTarget) -> Login {
    if ended.had_logged_in() {
        return Login::Useless;
    }
    let error = ended.error(target);
    Login::Failed(error.kind(), error.to_string())
}

async fn until_made(socket: &Path) {
    while !socket.exists() {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn until_idle(link: &Arc<Link>) {
    loop {
        tokio::time::sleep(LOOK_FOR_IDLE).await;
        // Each connection holds the link, and so does this task.
        if Arc::strong_count(link) == 1 && link.traffic().is_idle(clock::instant()) {
            return;
        }
    }
}

/// Creates a private folder for the socket, at a short and plain path.
fn folder() -> io::Result<TempDir> {
    let usual = std::env::temp_dir();
    let place = match usual.to_str() {
        Some(text) if is_fit_for_a_socket(text) => usual,
        _ => PathBuf::from("/tmp"),
    };
    use std::os::unix::fs::PermissionsExt as _;
    tempfile::Builder::new()
        .prefix("flotilla-")
        .permissions(std::fs::Permissions::from_mode(0o700))
        .tempdir_in(&place)
        .map_err(|error| {
            io::Error::other(format!(
                "no folder for the sockets of ssh can be made in {}: {error}",
                place.display()
            ))
        })
}

/// Returns true for a path that `ssh` takes literally. It gives percent signs, blanks and more a meaning of their own.
fn is_fit_for_a_socket(folder: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    folder.starts_with('/') && folder.len() <= FOLDER_MAX_BYTES && folder.chars().all(is_plain)
}

/// The use of a login: when it was last needed, and since when it is silent. Pure.
#[derive(Debug, Clone, Copy)]
struct Traffic {
    dialled: Instant,
    silent_since: Option<Instant>,
}

impl Traffic {
    const fn new(now: Instant) -> Self {
        Self {
            dialled: now,
            silent_since: None,
        }
    }

    const fn dialled(&mut self, now: Instant) {
        self.dialled = now;
    }

    const fn heard(&mut self) {
        self.silent_since = None;
    }

    fn unheard(&mut self, now: Instant) {
        self.silent_since.get_or_insert(now);
    }

    fn is_stuck(&self, now: Instant) -> bool {
        self.silent_since
            .is_some_and(|since| now.duration_since(since) >= SILENCE)
    }

    fn is_idle(&self, now: Instant) -> bool {
        now.duration_since(self.dialled) >= IDLE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a script of `what@seconds`, and checks whether the login is stuck and idle at `at`.
    fn check(script: &str, at: u64, is_stuck: bool, is_idle: bool) {
        let start = clock::instant();
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut traffic = Traffic::new(start);
        for step in script.split_whitespace() {
            let (what, at) = step.split_once('@').expect("what@seconds");
            let now = after(at.parse().expect("seconds"));
            match what {
                "dial" => traffic.dialled(now),
                "heard" => traffic.heard(),
                "unheard" => traffic.unheard(now),
                other => panic!("no such step: {other}"),
            }
        }
        let now = after(at);
        assert_eq!(traffic.is_stuck(now), is_stuck, "{script}, stuck at {at}");
        assert_eq!(traffic.is_idle(now), is_idle, "{script}, idle at {at}");
    }

    #[test]
    fn a_login_is_stuck_when_nothing_comes_by_any_connection() {
        check("dial@0 unheard@1", 6, false, false);
        check("dial@0 unheard@1 unheard@5", 7, true, false);
        check("dial@0 unheard@1 heard@5", 9, false, false);
        check("dial@0 unheard@1 heard@5 unheard@6", 11, false, true);
        check("dial@0 unheard@1 heard@5 unheard@6", 12, true, true);
    }

    // Nothing is awaited, so no `ssh` process starts.
    #[tokio::test]
    async fn a_probe_shares_a_login_that_requests_have_filled() {
        use crate::{Dials as _, Transports};
        use flotilla_model::Endpoint;

        let endpoint: Endpoint = "ssh://full.invalid".parse().expect("an endpoint");
        let logins = || {
            let all = LINKS.lock().expect("not poisoned");
            let found = all.iter().find(|(target, _)| target.host == "full.invalid");
            found.map_or(0, |(_, links)| links.len())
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
    fn a_login_is_idle_when_nobody_dials() {
        check("dial@3", 12, false, false);
        check("dial@3", 13, false, true);
        check("", 10, false, true);
    }

    #[test]
    fn sockets_are_made_in_short_and_plain_places() {
        for (folder, is_fit) in [
            ("/tmp", true),
            ("/var/tmp/x-1_y.z", true),
            ("tmp", false),
            ("/my tmp", false),
            ("/100%", false),
            (&format!("/{}", "x".repeat(60)), false),
        ] {
            assert_eq!(is_fit_for_a_socket(folder), is_fit, "{folder}");
        }
    }
}
