//! Runs `ssh` and collects its exit status and standard error.
//!
//! **Invariant**: a dropped process is killed and reaped. The captured standard error is bounded.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{ExitStatus, Stdio};
use std::sync::OnceLock;
use std::task::{Context, Poll, ready};

use flotilla_model::SshTarget;
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};

use crate::advice;

/// How much of the end of standard error is kept.
const MAX_STDERR_BYTES: usize = 4 << 10;
/// Exit code with which `ssh` reports its own failure, rather than that of the remote command.
const SSH_FAILED: i32 = 255;

/// Logins are shared by the whole process, so their configuration is too.
static CONFIG_FILE: OnceLock<PathBuf> = OnceLock::new();

/// Makes every `ssh` of this process read this file instead of the default ones. Only the first call has an effect.
pub fn use_ssh_config(file: &Path) {
    CONFIG_FILE.get_or_init(|| file.to_owned());
}

/// The purpose of an `ssh` process.
pub(crate) enum Purpose<'a> {
    /// Runs a control master with its socket at this path.
    LogIn(&'a Path),
    /// Runs a command that does nothing, through the login with this socket if there is one.
    Check(Option<&'a Path>),
    /// Prints the address of the engine that [`Self::Connect`] would reach.
    Locate {
        login: &'a Path,
        engine: Option<&'a str>,
    },
    /// Connects to the engine.
    Connect {
        /// The socket of the login to use. Without it, or if that login is gone, the process logs in by itself.
        login: Option<&'a Path>,
        /// The engine's socket. `None` is the one that the docker CLI there uses without a context.
        engine: Option<&'a str>,
    },
}

impl Purpose<'_> {
    fn options(&self) -> Vec<String> {
        let (master, path) = match self {
            Self::LogIn(path) => ("yes", Some(path)),
            Self::Locate { login, .. } => ("no", Some(login)),
            Self::Check(login) | Self::Connect { login, .. } => ("no", login.as_ref()),
        };
        let path = path.map_or_else(|| "none".to_owned(), |path| path.display().to_string());
        vec![
            format!("-oControlMaster={master}"),
            format!("-oControlPath={path}"),
        ]
    }

    /// Returns the remote command.
    fn remote(&self) -> String {
        match self {
            // `cat` runs until its input closes, however the manager exits.
            Self::LogIn(_) => "cat".to_owned(),
            Self::Check(_) => "true".to_owned(),
            Self::Locate { engine, .. } => docker(
                *engine,
                "context inspect default --format '{{.Endpoints.docker.Host}}'",
            ),
            Self::Connect { engine, .. } => docker(*engine, "system dial-stdio"),
        }
    }
}

/// Returns a command of the docker CLI for the engine with this socket.
fn docker(engine: Option<&str>, arguments: &str) -> String {
    match engine {
        // The user's docker context may point anywhere, even at this cluster, and may change at any time.
        None => format!("/usr/bin/env DOCKER_CONTEXT=default docker {arguments}"),
        Some(socket) => format!("docker --host=unix://{socket} {arguments}"),
    }
}

/// Builds the `ssh` command for `target`. It uses the user's settings, keys and known hosts, but switches off whatever
/// would prompt, wait forever, or do more than log in.
fn command(target: &SshTarget, purpose: &Purpose<'_>) -> Command {
    let mut command = Command::new("ssh");
    command.args([
        "-T",
        "-a",
        "-x",
        "-oBatchMode=yes",
        "-oConnectTimeout=10",
        "-oServerAliveInterval=5",
        "-oServerAliveCountMax=3",
        "-oClearAllForwardings=yes",
        "-oPermitLocalCommand=no",
        "-oRemoteCommand=none",
        "-oControlPersist=no",
        "-oLogLevel=INFO",
    ]);
    command.args(purpose.options());
    add_destination(&mut command, target);
    command.arg(purpose.remote());
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    // Ctrl-C must reach only the manager, which lets connections finish.
    #[cfg(unix)]
    command.process_group(0);
    command
}

fn add_destination(command: &mut Command, target: &SshTarget) {
    if let Some(file) = CONFIG_FILE.get() {
        command.arg("-F").arg(file);
    }
    if let Some(user) = &target.user {
        command.args(["-l", user]);
    }
    if let Some(port) = target.port {
        command.args(["-p", &port.to_string()]);
    }
    // After `--` nothing is read as an option.
    command.arg("--").arg(&target.host);
}

/// Where `ssh` connects to for a target, after applying `ssh_config`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// True if the connection goes through a jump host or a proxy command.
    pub(crate) is_proxied: bool,
}

impl Destination {
    /// Runs `ssh -G`, which opens no connection.
    pub(crate) async fn of(target: &SshTarget) -> Option<Self> {
        let mut command = Command::new("ssh");
        add_destination(command.arg("-G"), target);
        let running = command.stdin(Stdio::null()).kill_on_drop(true).output();
        Self::parse(&String::from_utf8_lossy(&running.await.ok()?.stdout))
    }

    fn parse(settings: &str) -> Option<Self> {
        let value = |key: &str| {
            let mut pairs = settings.lines().filter_map(|line| line.split_once(' '));
            pairs.find_map(|(name, value)| (name == key).then_some(value))
        };
        let is_set = |key| value(key).is_some_and(|value| value != "none");
        Some(Self {
            host: value("hostname")?.to_owned(),
            port: value("port")
                .and_then(|port| port.parse().ok())
                .unwrap_or(22),
            is_proxied: is_set("proxyjump") || is_set("proxycommand"),
        })
    }
}

/// A running `ssh` and its captured standard error.
pub(crate) struct Process {
    child: Child,
    stderr: Option<ChildStderr>,
    message: Vec<u8>,
}

impl Process {
    /// Starts `ssh`, and returns the process with its input and output.
    pub(crate) fn start(
        target: &SshTarget,
        purpose: &Purpose<'_>,
    ) -> io::Result<(Self, ChildStdin, ChildStdout)> {
        let mut child = command(target, purpose)
            .spawn()
            .map_err(|error| io::Error::other(advice::of_program(&error)))?;
        let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(io::Error::other("`ssh` was started without pipes"));
        };
        let process = Self {
            stderr: child.stderr.take(),
            child,
            message: Vec::new(),
        };
        Ok((process, stdin, stdout))
    }

    /// Drains standard error, so that the process never blocks on it. Ready at EOF.
    pub(crate) fn poll_stderr(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let Some(stderr) = &mut self.stderr {
            let mut bytes = [0; 1024];
            let mut buf = ReadBuf::new(&mut bytes);
            match ready!(Pin::new(stderr).poll_read(cx, &mut buf)) {
                Ok(()) if !buf.filled().is_empty() => {
                    self.message.extend_from_slice(buf.filled());
                    let surplus = self.message.len().saturating_sub(MAX_STDERR_BYTES);
                    self.message.drain(..surplus);
                }
                Ok(()) | Err(_) => self.stderr = None,
            }
        }
        Poll::Ready(())
    }

    /// Returns true if the process has not exited yet.
    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for the process to exit. Cancel safe.
    pub(crate) async fn end(&mut self) -> Ended {
        std::future::poll_fn(|cx| self.poll_stderr(cx)).await;
        let status = self.child.wait().await.ok();
        Ended {
            status,
            stderr: String::from_utf8_lossy(&self.message).into_owned(),
        }
    }
}

/// The result of an `ssh` process.
pub(crate) struct Ended {
    status: Option<ExitStatus>,
    stderr: String,
}

impl Ended {
    /// Returns true if the process succeeded.
    pub(crate) fn is_success(&self) -> bool {
        self.status.is_some_and(|status| status.success())
    }

    /// Returns true if the login succeeded, so that any failure is the remote command's.
    pub(crate) fn had_logged_in(&self) -> bool {
        self.code().is_some_and(|code| code != SSH_FAILED)
    }

    fn code(&self) -> Option<i32> {
        self.status.and_then(|status| status.code())
    }

    /// Converts the result into an error with advice.
    pub(crate) fn error(&self, target: &SshTarget) -> io::Error {
        advice::of_ssh(&self.stderr, self.code(), target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(target: &str, purpose: &Purpose<'_>) -> String {
        let target = target.parse().expect("an endpoint");
        let crate::Endpoint::Ssh { target, .. } = target else {
            panic!("not ssh")
        };
        let command = command(&target, purpose);
        let message = command
            .as_std()
            .get_args()
            .map(|word| word.to_string_lossy());
        message.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_destination_is_read_from_the_effective_configuration() {
        let destination = |port, is_proxied| Destination {
            host: "db.example".to_owned(),
            port,
            is_proxied,
        };
        for (settings, expected) in [
            (
                "user ci\nhostname db.example\nport 2222\n",
                Some(destination(2222, false)),
            ),
            (
                "hostname db.example\nport 22\nproxyjump gate\n",
                Some(destination(22, true)),
            ),
            (
                "hostname db.example\nproxycommand none\n",
                Some(destination(22, false)),
            ),
            ("", None),
        ] {
            assert_eq!(Destination::parse(settings), expected, "{settings}");
        }
    }

    #[test]
    fn destination_follows_the_options() {
        let through = |login, engine| Purpose::Connect { login, engine };
        let reach = line("ssh://ci@h:2222", &through(Some(Path::new("/t/s")), None));
        let end = "-oControlMaster=no -oControlPath=/t/s -l ci -p 2222 -- h /usr/bin/env DOCKER_CONTEXT=default docker system \
                   dial-stdio";
        assert!(reach.ends_with(end), "{reach}");
        let alone = line("ssh://[::1]", &through(None, Some("/run/x.sock")));
        let end = "-oControlPath=none -- ::1 docker --host=unix:///run/x.sock system dial-stdio";
        assert!(alone.ends_with(end), "{alone}");
        let login = line("ssh://h", &Purpose::LogIn(Path::new("/t/s")));
        let end = "-oControlMaster=yes -oControlPath=/t/s -- h cat";
        assert!(login.ends_with(end), "{login}");
    }
}
