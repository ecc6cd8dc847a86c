//! Connections by `ssh` to a host with an engine. Each runs one `ssh` process with `docker system dial-stdio` at the
//! other end, as the docker CLI does. Several of them share a login, see [`crate::ssh::master`].
//!
//! **Invariant**: an `ssh` process ends with its connection. If it fails, its message is the connection's error.

pub(crate) mod host_check;
pub(crate) mod master;
pub(crate) mod process;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use flotilla_model::SshTarget;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::process::{ChildStdin, ChildStdout};

use crate::ssh::host_check::SshHost;
use crate::ssh::master::{CONNECTIONS, CONNECTIONS_WITH_PROBE, Link};
use crate::ssh::process::{Ended, Process, Purpose};
use crate::{Connection, Dial, Dialling, Knocking};

/// Time for a process to end after its output has ended.
const LAST_WORDS: Duration = Duration::from_secs(2);

/// Connects by ssh.
#[derive(Debug, Clone)]
pub(super) struct SshDial {
    target: SshTarget,
    /// The engine's socket on that host. `None` is the one that the docker CLI there uses without a context.
    engine: Option<String>,
    host: Arc<SshHost>,
    connections_per_login: usize,
}

impl SshDial {
    pub(super) fn new(target: SshTarget, engine: Option<String>) -> Self {
        let host = Arc::new(SshHost::new(target.clone()));
        Self {
            target,
            engine,
            host,
            connections_per_login: CONNECTIONS,
        }
    }
}

impl Dial for SshDial {
    fn knock(&self) -> Knocking {
        let host = Arc::clone(&self.host);
        Box::pin(async move { host.knock().await })
    }

    fn for_probes(&self) -> Option<Arc<dyn Dial>> {
        Some(Arc::new(Self {
            connections_per_login: CONNECTIONS_WITH_PROBE,
            ..self.clone()
        }))
    }

    fn dial(&self) -> Dialling {
        // The login starts now, not when the future is awaited: it goes on even if nobody waits for it.
        let link = Link::to(&self.target, self.connections_per_login);
        let engine = self.engine.clone();
        Box::pin(async move {
            let login = link.socket().await?;
            let purpose = Purpose::Reach {
                login: login.as_deref(),
                engine: engine.as_deref(),
            };
            let (process, stdin, stdout) = Process::start(link.target(), &purpose)?;
            Ok(Box::new(SshConnection {
                stdin: Some(stdin),
                stdout,
                life: Life::Running(Box::new(process)),
                heard: false,
                link,
            }) as Connection)
        })
    }
}

/// A connection through an `ssh` process.
struct SshConnection {
    stdin: Option<ChildStdin>,
    stdout: ChildStdout,
    life: Life,
    /// True once any data has arrived.
    heard: bool,
    link: Arc<Link>,
}

/// The state of the process.
enum Life {
    Running(Box<Process>),
    /// Its output has ended. The future gives `None` if the process does not end by itself.
    Ending(Pin<Box<dyn Future<Output = Option<Ended>> + Send>>),
    /// The process has ended, and the reader knows.
    Over,
}

impl SshConnection {
    /// Tells the reader why the output has ended.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Life::Running(_) = self.life
            && let Life::Running(mut process) = std::mem::replace(&mut self.life, Life::Over)
        {
            self.life = Life::Ending(Box::pin(async move {
                tokio::time::timeout(LAST_WORDS, process.end()).await.ok()
            }));
        }
        let Life::Ending(ending) = &mut self.life else {
            return Poll::Ready(Ok(()));
        };
        let ended = ready!(ending.as_mut().poll(cx));
        self.life = Life::Over;
        // The host itself reported that there is no engine, so the way to the host works.
        self.heard |= ended.as_ref().is_some_and(Ended::had_logged_in);
        Poll::Ready(match ended {
            Some(ended) if !ended.is_success() => Err(ended.error(self.link.target())),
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
        let Life::Running(process) = &mut this.life else {
            return this.poll_end(cx);
        };
        // The process may still write messages. They matter only once its output has ended.
        let _ = process.poll_words(cx);
        let before = buf.filled().len();
        ready!(Pin::new(&mut this.stdout).poll_read(cx, buf))?;
        if buf.filled().len() == before && buf.remaining() > 0 {
            return this.poll_end(cx);
        }
        this.heard = true;
        this.link.heard();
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
        Poll::Ready(match (written, &self.life) {
            // The other end reads no more. The write counts as done, because its error would hide the reason from the
            // reader.
            (Err(error), Life::Running(_) | Life::Ending(_))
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
        // Closing the pipe only ends the input at the other end.
        self.stdin = None;
        Poll::Ready(Ok(()))
    }
}

impl Drop for SshConnection {
    fn drop(&mut self) {
        if !self.heard {
            self.link.unheard();
        }
    }
}
