//! Keeps one listening socket for each configured scope.
//!
//! **Invariant**: a scope's directory is never removed, because containers that mount it would keep the old one.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flotilla_agent::{Agent, Inheritance, Notifier};
use flotilla_protocol::agent::Kind;
use flotilla_protocol::sockets::{Configuration, DIRECTORY, SOCKET, Status};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::LINK_SOCKET;
use crate::clients::Uplink;

/// The socket agent.
#[derive(Debug)]
pub struct SocketAgent {
    directory: PathBuf,
    uplink: Arc<Uplink>,
    sockets: BTreeMap<String, Socket>,
    failed: BTreeMap<String, String>,
    is_retired: bool,
    runtime: Runtime,
}

/// A scope's socket. Dropping it closes its connections.
#[derive(Debug)]
struct Socket {
    listener: UnixListener,
    task: JoinHandle<()>,
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl SocketAgent {
    /// Starts with the inherited sockets in `directory`, and accepts links at the path `link`.
    pub(crate) fn open(directory: &Path, link: &Path, inherited: Inheritance) -> io::Result<Self> {
        // Any user of a container may connect, so this alone keeps out the users of the host.
        fs::set_permissions(directory, Permissions::from_mode(0o700))?;
        let mut agent = Self {
            directory: directory.to_owned(),
            uplink: Arc::default(),
            sockets: BTreeMap::new(),
            failed: BTreeMap::new(),
            is_retired: false,
            runtime: Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()?,
        };
        let links = agent.register(&bind(link, 0o600)?)?;
        agent
            .runtime
            .spawn(Arc::clone(&agent.uplink).accept_links(links));
        let scopes: Vec<String> = serde_json::from_value(inherited.state).unwrap_or_default();
        for (scope, socket) in scopes.into_iter().zip(inherited.sockets) {
            agent.serve(scope, socket.into())?;
        }
        Ok(agent)
    }

    fn listen(&mut self, scope: &str) -> io::Result<()> {
        if scope.is_empty()
            || !scope
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || it == b'-')
        {
            return Err(io::Error::other("invalid scope name"));
        }
        let directory = self.directory.join(scope);
        fs::create_dir_all(&directory)?;
        fs::set_permissions(&directory, Permissions::from_mode(0o755))?;
        self.serve(scope.to_owned(), bind(&directory.join(SOCKET), 0o666)?)
    }

    fn serve(&mut self, scope: String, listener: UnixListener) -> io::Result<()> {
        let clients =
            Arc::clone(&self.uplink).accept_clients(scope.clone(), self.register(&listener)?);
        let task = self.runtime.spawn(clients);
        self.sockets.insert(scope, Socket { listener, task });
        Ok(())
    }

    fn register(&self, listener: &UnixListener) -> io::Result<tokio::net::UnixListener> {
        let _context = self.runtime.enter();
        listener.set_nonblocking(true)?;
        tokio::net::UnixListener::from_std(listener.try_clone()?)
    }

    fn close_unless(&mut self, stays: impl Fn(&String) -> bool) {
        for (scope, _socket) in self.sockets.extract_if(.., |scope, _| !stays(scope)) {
            // A file that remains refuses connections.
            let _ = fs::remove_file(self.directory.join(scope).join(SOCKET));
        }
    }
}

impl Agent for SocketAgent {
    const KIND: Option<Kind> = Some(Kind::Sockets);
    type Configuration = Configuration;
    type Status = Status;

    fn start(
        configuration: &Configuration,
        inherited: Inheritance,
        _: Notifier,
    ) -> io::Result<Self> {
        let mut agent = Self::open(DIRECTORY.as_ref(), LINK_SOCKET.as_ref(), inherited)?;
        agent.configure(configuration);
        Ok(agent)
    }

    fn configure(&mut self, configuration: &Configuration) {
        if self.is_retired {
            return;
        }
        self.close_unless(|scope| configuration.scopes.contains(scope));
        self.failed.clear();
        for scope in &configuration.scopes {
            if !self.sockets.contains_key(scope)
                && let Err(error) = self.listen(scope)
            {
                self.failed.insert(scope.clone(), error.to_string());
            }
        }
    }

    fn status(&self) -> Status {
        Status {
            listening: self.sockets.keys().cloned().collect(),
            failed: self.failed.clone(),
        }
    }

    fn inheritance(&self) -> io::Result<Inheritance> {
        let sockets = self
            .sockets
            .values()
            .map(|it| Ok(it.listener.try_clone()?.into()));
        Ok(Inheritance {
            state: self.sockets.keys().cloned().collect(),
            sockets: sockets.collect::<io::Result<_>>()?,
        })
    }

    fn retire(&mut self) {
        self.is_retired = true;
        self.sockets.clear();
    }

    /// A container that mounts a socket's file must fail to start, rather than get a dead one.
    fn terminate(&mut self) {
        self.close_unless(|_| false);
    }
}

/// Binds a socket in place of the file that an earlier process has left.
fn bind(path: &Path, mode: u32) -> io::Result<UnixListener> {
    // If the file remains, the bind fails.
    let _ = fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    Ok(listener)
}
