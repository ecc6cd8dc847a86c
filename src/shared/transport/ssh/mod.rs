//! The SSH transport. Connections share a login; see [`master`]. Each is either a *session*, which as in the docker CLI
//! is an `ssh` process that runs `docker system dial-stdio` remotely, or goes through a [`forwarding`].
//!
//! **Invariant**: an `ssh` process exits with its remote command, or at the latest with its login. If it fails, its standard
//! error becomes the connection's error.

mod forwarding;
mod host_check;
mod master;
pub(crate) mod process;
mod throttle;
mod traffic;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use flotilla_model::SshTarget;
use flotilla_runtime::clock;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::process::{ChildStdin, ChildStdout};

use crate::ssh::host_check::SshHost;
use crate::ssh::master::{CONNECTIONS, CONNECTIONS_WITH_PROBE, Master};
use crate::ssh::process::{Ended, Process, Purpose};
use crate::{Connection, Dial, DialFuture, HostProbeFuture};

/// How long to wait for a process to exit after EOF.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Connects over SSH.
#[derive(Debug, Clone)]
pub(super) struct SshDial {
    target: SshTarget,
    /// The engine's socket on that host. `None` is the one that the docker CLI there uses without a context.
    engine: Option<String>,
    may_forward: bool,
    host: Arc<SshHost>,
    connections_per_login: usize,
    /// How long a connection waits for its login. `None` leaves that to the login.
    login_timeout: Option<Duration>,
}

impl SshDial {
    pub(super) fn new(target: SshTarget, engine: Option<String>, may_forward: bool) -> Self {
        let host = Arc::new(SshHost::new(target.clone()));
        Self {
            target,
            engine,
            may_forward,
            host,
            connections_per_login: CONNECTIONS,
            login_timeout: None,
        }
    }

    /// Connects through a login that has a free session, or through a new one.
    fn connect(&self, may_forward: bool) -> DialFuture {
        // Start the login eagerly. It continues even if the future is dropped.
        let master = Master::to(&self.target, self.connections_per_login);
        let engine = self.engine.clone();
        let opened = clock::instant();
        let login_timeout = self.login_timeout;
        Box::pin(async move {
            let login = master.socket(login_timeout).await?;
            if let Some(login) = login.as_ref().filter(|_| may_forward)
                && let Some(forwarding) = master.forwarding(login, &engine)
                && let Some(connection) = forwarding.connect().await?
            {
                return Ok(connection);
            }
            let purpose = Purpose::Connect {
                login: login.as_deref(),
                engine: engine.as_deref(),
            };
            let (process, stdin, stdout) = Process::start(master.target(), &purpose)?;
            Ok(Box::new(SshConnection {
                stdin: Some(stdin),
                stdout,
                state: ProcessState::Running(Box::new(process)),
                opened,
                received: false,
                shares_login: login.is_some(),
                master,
                engine,
            }) as Connection)
        })
    }
}

impl Dial for SshDial {
    fn probe_host(&self) -> HostProbeFuture {
        let host = Arc::clone(&self.host);
        Box::pin(host.probe_host())
    }

    fn for_probes(&self) -> Option<Arc<dyn Dial>> {
        Some(Arc::new(Self {
            connections_per_login: CONNECTIONS_WITH_PROBE,
            ..self.clone()
        }))
    }

    fn with_login_timeout(&self, timeout: Duration) -> Option<Arc<dyn Dial>> {
        Some(Arc::new(Self {
            login_timeout: Some(timeout),
            ..self.clone()
        }))
    }

    fn dial_unused(&self) -> DialFuture {
        self.connect(false)
    }

    fn dial(&self) -> DialFuture {
        if !self.may_forward {
            return self.connect(false);
        }
        let Some(forwarding) = Master::find_forwarding(&self.target, &self.engine) else {
            return self.connect(true);
        };
        let dial = self.clone();
        Box::pin(async move {
            match forwarding.connect().await? {
                Some(connection) => Ok(connection),
                None => dial.connect(false).await,
            }
        })
    }
}

/// A connection through an `ssh` process.
struct SshConnection {
    stdin: Option<ChildStdin>,
    stdout: ChildStdout,
    state: ProcessState,
    opened: Instant,
    /// True once any data has arrived.
    received: bool,
    shares_login: bool,
    master: Arc<Master>,
    engine: Option<String>,
}

/// The state of the process.
enum ProcessState {
    Running(Box<Process>),
    /// Its output has reached EOF. The future yields `None` if the process does not exit in time.
    Ending(Pin<Box<dyn Future<Output = Option<Ended>> + Send>>),
    /// The exit has been reported to the reader.
    Exited,
}

impl SshConnection {
    /// Waits for the process to exit, and reports a failure to the reader.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let ProcessState::Running(_) = self.state
            && let ProcessState::Running(mut process) =
                std::mem::replace(&mut self.state, ProcessState::Exited)
        {
            self.state = ProcessState::Ending(Box::pin(async move {
                tokio::time::timeout(EXIT_TIMEOUT, process.end()).await.ok()
            }));
        }
        let ProcessState::Ending(ending) = &mut self.state else {
            return Poll::Ready(Ok(()));
        };
        let ended = ready!(ending.as_mut().poll(cx));
        self.state = ProcessState::Exited;
        // A failure of the remote command proves that the login works.
        if ended.as_ref().is_some_and(Ended::had_logged_in) {
            self.received = true;
            self.master.received();
        }
        Poll::Ready(match ended {
            Some(ended) if self.received && !ended.had_logged_in() => {
                let message = ended.error(self.master.target()).to_string();
                Err(io::Error::new(io::ErrorKind::ConnectionAborted, message))
            }
            Some(ended) if !ended.is_success() => Err(ended.error(self.master.target())),
            Some(_) | None => Ok(()),
        })
    }
}

impl AsyncRead for SshConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let ProcessState::Running(process) = &mut this.state else {
            return this.poll_end(cx);
        };
        // Keep draining standard error. Its content matters only after EOF.
        let _ = process.poll_stderr(cx);
        let before = buf.filled().len();
        ready!(Pin::new(&mut this.stdout).poll_read(cx, buf))?;
        if buf.filled().len() == before && buf.remaining() > 0 {
            return this.poll_end(cx);
        }
        this.master.received();
        if !std::mem::replace(&mut this.received, true) {
            this.master.retry_forwarding(&this.engine);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SshConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Some(stdin) = &mut self.stdin else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        let written = ready!(Pin::new(stdin).poll_write(cx, bytes));
        Poll::Ready(match (written, &self.state) {
            // Report success on a broken pipe, so that the reader gets the actual cause.
            (Err(error), ProcessState::Running(_) | ProcessState::Ending(_))
                if error.kind() == io::ErrorKind::BrokenPipe =>
            {
                Ok(bytes.len())
            }
            (written, _) => written,
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stdin {
            Some(stdin) => Pin::new(stdin).poll_flush(cx),
            None => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Closing the pipe is a half-close: the remote command sees EOF.
        self.stdin = None;
        Poll::Ready(Ok(()))
    }
}

impl Drop for SshConnection {
    fn drop(&mut self) {
        if !self.received {
            self.master.closed_without_data(self.opened);
        }
        let state = std::mem::replace(&mut self.state, ProcessState::Exited);
        if let ProcessState::Running(process) = state
            && self.shares_login
        {
            self.master.keep_until_exit(*process);
        }
    }
}
