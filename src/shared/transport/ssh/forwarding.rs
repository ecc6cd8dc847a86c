//! Connections through a socket that a login forwards to the engine's socket.
//!
//! A session starts `ssh` here, and a shell and the docker CLI on the host. On an overloaded host, sessions time out before
//! they have started, and their successors keep it overloaded. A forwarded connection starts no process. But a host may
//! forbid it, and its failure has no explanation, so a session takes over whenever it is refused.
//!
//! **Invariant**: a forwarded connection reaches the socket that a session would reach, and is used only after the engine
//! has responded on it.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use flotilla_model::{Endpoint, SshTarget};
use flotilla_runtime::clock;
use parking_lot::Mutex;
use raft_store::watch;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};

use crate::ssh::process::{Process, Purpose};
use crate::ssh::traffic::Traffic;
use crate::{Connection, connect_local};

/// Timeout for a new connection.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The setup outlasts the connections that wait for it, so that a busy host has to start only one command.
const SETUP_TIMEOUT: Duration = Duration::from_secs(120);
/// The size limit of the response to a ping, and of a socket's address.
const MAX_BYTES: usize = 4 << 10;
/// A host that forbids forwarding says so within this time.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between attempts to connect to a local socket whose backlog is full.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(5);
/// Connections per login. Each takes a file descriptor of `ssh` and one of sshd, which may have only 1,024.
const MAX_CONNECTIONS: usize = 256;
const USUAL_SOCKET: &str = "/var/run/docker.sock";

/// A socket on this machine that leads to an engine.
#[derive(Debug)]
pub(super) struct Forwarding {
    target: SshTarget,
    /// The login's control socket.
    login: Arc<Path>,
    traffic: Arc<Mutex<Traffic>>,
    state: watch::Sender<State>,
    /// The connections that were given up since the last response. They stay open on the host while its engine hangs.
    abandoned: AtomicUsize,
}

#[derive(Debug, Clone)]
enum State {
    Opening,
    Open {
        socket: PathBuf,
        has_worked: bool,
    },
    /// The host forbids it, or the engine was not running.
    Refused,
}

impl Forwarding {
    /// Creates a forwarding whose connections wait for [`Self::set_up`].
    pub(super) fn new(target: SshTarget, login: Arc<Path>, traffic: Arc<Mutex<Traffic>>) -> Self {
        let state = watch::Sender::new(State::Opening);
        Self {
            target,
            login,
            traffic,
            state,
            abandoned: AtomicUsize::new(0),
        }
    }

    pub(super) fn is_refused(&self) -> bool {
        matches!(*self.state.borrow(), State::Refused)
    }

    /// Returns another reference if a further connection may be opened.
    pub(super) fn if_available(self: &Arc<Self>) -> Option<Arc<Self>> {
        let used = Arc::strong_count(self) + self.abandoned.load(Ordering::Relaxed);
        (used <= MAX_CONNECTIONS && !self.is_refused()).then(|| Arc::clone(self))
    }

    /// Forwards a socket to `engine`, or else to the engine of the host's docker CLI.
    pub(super) async fn set_up(&self, engine: Option<&str>) {
        let opening = async {
            // A host that refuses this needs its time for the sessions.
            let likely = engine.unwrap_or(USUAL_SOCKET);
            let socket = self.forward(likely).await?;
            let trial = async { ping(&mut connect_when_ready(&socket).await?).await };
            tokio::time::timeout(REFUSAL_TIMEOUT, trial)
                .await
                .unwrap_or(Ok(()))?;
            // This fails if the host forces a command, which must not be bypassed.
            let actual = locate(&self.target, &self.login, engine).await?;
            match actual == likely {
                true => Ok(socket),
                false => self.forward(&actual).await,
            }
        };
        let opened = tokio::time::timeout(SETUP_TIMEOUT, opening).await;
        let state = match opened.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(socket) => State::Open {
                socket,
                has_worked: false,
            },
            Err(error) => {
                tracing::debug!(%error, "cannot forward the engine's socket");
                State::Refused
            }
        };
        self.state.send_replace(state);
    }

    /// Opens a connection on which the engine has responded. Returns `None` if it was refused.
    pub(super) async fn connect(self: Arc<Self>) -> io::Result<Option<Connection>> {
        let connecting = async {
            let mut state = self.state.subscribe();
            let known = state.wait_for(|it| !matches!(it, State::Opening));
            let State::Open { socket, has_worked } = known.await.ok()?.clone() else {
                return None;
            };
            let connection = self.connect_to(&socket).await.ok();
            if !has_worked {
                self.state.send_modify(|state| match state {
                    State::Open {
                        has_worked: true, ..
                    } => {}
                    _ if connection.is_some() => {
                        *state = State::Open {
                            socket,
                            has_worked: true,
                        }
                    }
                    _ => *state = State::Refused,
                });
            }
            connection
        };
        tokio::time::timeout(TIMEOUT, connecting)
            .await
            .map_err(|_| {
                io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!(
                        "the ssh login to {} works, but its engine has not responded within {}s",
                        self.target,
                        TIMEOUT.as_secs()
                    ),
                )
            })
    }

    async fn connect_to(self: &Arc<Self>, socket: &Path) -> io::Result<Connection> {
        let mut connection: Connection = Box::new(Forwarded {
            stream: connect_when_ready(socket).await?,
            forwarding: Arc::clone(self),
            silent_since: Some(clock::instant()),
            end: None,
        });
        ping(&mut connection).await?;
        Ok(connection)
    }

    /// Asks the login to listen on a new socket. The host is not involved yet.
    async fn forward(&self, engine: &str) -> io::Result<PathBuf> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let socket = self
            .login
            .with_file_name(NEXT.fetch_add(1, Ordering::Relaxed).to_string());
        // Without a file of settings, the request has none of the user's own forwardings. If the login has just ended,
        // the proxy command keeps `ssh` from connecting by itself.
        let status = tokio::process::Command::new("ssh")
            .args([
                "-F",
                "/dev/null",
                "-oProxyCommand=false",
                "-O",
                "forward",
                "-S",
            ])
            .arg(&*self.login)
            .arg(format!("-L{}:{engine}", socket.display()))
            .arg("login")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .status()
            .await?;
        match status.success() {
            true => Ok(socket),
            false => Err(io::Error::other("ssh has refused the forwarding")),
        }
    }
}

/// Connects to a socket of `ssh`, and waits while its backlog is full.
async fn connect_when_ready(socket: &Path) -> io::Result<Connection> {
    loop {
        match connect_local(socket).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            connected => return connected,
        }
        tokio::time::sleep(BACKLOG_INTERVAL).await;
    }
}

/// Returns the socket that the docker CLI on the host uses.
async fn locate(target: &SshTarget, login: &Path, engine: Option<&str>) -> io::Result<String> {
    let (mut process, stdin, stdout) = Process::start(target, &Purpose::Locate { login, engine })?;
    drop(stdin);
    let mut output = String::new();
    let mut stdout = stdout.take(MAX_BYTES as u64);
    stdout.read_to_string(&mut output).await?;
    drop(stdout);
    let is_success = process.end().await.is_success();
    let path = socket_path(&output).filter(|_| is_success);
    path.ok_or_else(|| io::Error::other("the engine's socket is unknown"))
}

/// Returns the path of a `unix://` address, if `ssh` takes it literally.
fn socket_path(output: &str) -> Option<String> {
    let path = output.trim().strip_prefix("unix:///")?;
    // An endpoint has the same rules for its path.
    match format!("ssh://host/{path}").parse() {
        Ok(Endpoint::Ssh { socket, .. }) => socket,
        _ => None,
    }
}

/// `ssh` accepts a connection before the host does. Only a response shows that a request would arrive.
async fn ping(connection: &mut Connection) -> io::Result<()> {
    connection
        .write_all(b"HEAD /_ping HTTP/1.1\r\nHost: docker\r\n\r\n")
        .await?;
    let mut response = Vec::with_capacity(512);
    while !response.ends_with(b"\r\n\r\n") {
        if response.len() > MAX_BYTES || connection.read_buf(&mut response).await? == 0 {
            return Err(io::Error::other("the engine has not responded to a ping"));
        }
    }
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut parsed = httparse::Response::new(&mut headers);
    parsed.parse(&response).map_err(io::Error::other)?;
    let closes = |it: &httparse::Header<'_>| {
        it.name.eq_ignore_ascii_case("connection") && it.value.eq_ignore_ascii_case(b"close")
    };
    match parsed.version == Some(1) && !parsed.headers.iter().any(closes) {
        true => Ok(()),
        false => Err(io::Error::other("the engine closes its connections")),
    }
}

/// A connection through a [`Forwarding`].
struct Forwarded {
    stream: Connection,
    forwarding: Arc<Forwarding>,
    /// The time of its opening, until data has arrived.
    silent_since: Option<Instant>,
    /// The check at the end of the stream.
    end: Option<Pin<Box<dyn Future<Output = io::Result<()>> + Send>>>,
}

impl Forwarded {
    /// A lost login closes its connections as the engine would. A stream that it has cut off must not seem complete.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let login = Arc::clone(&self.forwarding.login);
        let check = self.end.get_or_insert_with(|| {
            Box::pin(async move {
                // A running login greets each client of its control socket.
                let greeting = async { connect_when_ready(&login).await?.read_u8().await };
                let greeted = tokio::time::timeout(TIMEOUT, greeting).await?;
                greeted.map(drop).map_err(|error| {
                    io::Error::new(
                        io::ErrorKind::ConnectionAborted,
                        format!("the ssh login is lost: {error}"),
                    )
                })
            })
        });
        let result = ready!(check.as_mut().poll(cx));
        self.end = None;
        Poll::Ready(result)
    }
}

impl AsyncRead for Forwarded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        match ready!(Pin::new(&mut self.stream).poll_read(cx, buf)) {
            // `ssh` has closed the socket without reading all of it. Its output is complete, unless the login is lost.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {}
            read => read?,
        }
        if buf.filled().len() == before && buf.remaining() > 0 {
            ready!(self.poll_end(cx))?;
        }
        self.silent_since = None;
        self.forwarding.abandoned.store(0, Ordering::Relaxed);
        self.forwarding.traffic.lock().received(clock::instant());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Forwarded {
    crate::delegate_io!(stream: write, flush, shutdown);
}

impl Drop for Forwarded {
    fn drop(&mut self) {
        if let Some(opened) = self.silent_since {
            self.forwarding.abandoned.fetch_add(1, Ordering::Relaxed);
            self.forwarding.traffic.lock().closed_without_data(opened);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_unix_socket_is_forwarded() {
        for (output, expected) in [
            (
                "unix:///var/run/docker.sock\n",
                Some("/var/run/docker.sock"),
            ),
            (
                "unix:///run/user/1000/docker.sock",
                Some("/run/user/1000/docker.sock"),
            ),
            ("tcp://10.0.0.5:2375\n", None),
            ("unix:///run/a:b.sock\n", None),
            ("unix:///run/%u.sock\n", None),
            ("unix:///\n", None),
            ("Welcome\nunix:///var/run/docker.sock\n", None),
            ("", None),
        ] {
            assert_eq!(socket_path(output).as_deref(), expected, "{output}");
        }
    }

    #[tokio::test]
    async fn a_ping_needs_a_whole_response_on_a_connection_that_stays_open() {
        for (response, is_usable) in [
            ("HTTP/1.1 200 OK\r\nApi-Version: 1.51\r\n\r\n", true),
            ("HTTP/1.1 503 Service Unavailable\r\n\r\n", true),
            ("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n", false),
            ("HTTP/1.0 200 OK\r\n\r\n", false),
            ("HTTP/1.1 200 OK\r\n", false),
            ("", false),
        ] {
            let (near, mut far) = tokio::io::duplex(MAX_BYTES);
            far.write_all(response.as_bytes()).await.expect("capacity");
            far.shutdown().await.expect("a half-close");
            let result = ping(&mut (Box::new(near) as Connection)).await;
            assert_eq!(result.is_ok(), is_usable, "{response}");
        }
    }
}
