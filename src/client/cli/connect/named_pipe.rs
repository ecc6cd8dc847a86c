//! The local socket on Windows: a named pipe.

use std::io;
use std::path::{Path, PathBuf};

use flotilla_model::files::Hasher;
use flotilla_transport::Connection;
use tokio::net::windows::named_pipe::{NamedPipeServer, PipeMode, ServerOptions};
use tokio::sync::Mutex;

/// A pipe to which only its owner and administrators can write. Other machines cannot connect.
pub(crate) struct Listener {
    /// The instance that the next client gets.
    next: Mutex<NamedPipeServer>,
    path: PathBuf,
}

impl Listener {
    /// Listens at `path`. Fails if another process has created that pipe.
    pub(crate) async fn bind(path: &Path) -> io::Result<Self> {
        Ok(Self {
            next: Mutex::new(options().first_pipe_instance(true).create(path)?),
            path: path.to_owned(),
        })
    }

    /// Waits for the next client.
    pub(crate) async fn accept(&self) -> io::Result<Connection> {
        let mut next = self.next.lock().await;
        let connected = next.connect().await;
        // An instance whose client has left at once cannot be used again either.
        let instance = std::mem::replace(&mut *next, options().create(&self.path)?);
        connected.map(|()| Box::new(instance) as Connection)
    }
}

/// Returns the path of the pipe with this name. All users share one namespace, so a hash stands for the directory.
pub(crate) fn local_path(directory: &Path, name: &str) -> PathBuf {
    let hash = Hasher::of(directory.as_os_str().as_encoded_bytes()).to_string();
    format!("//./pipe/{name}-{hash:.12}").into()
}

/// The docker CLI signals the end of its input with an empty message, and only on a pipe in message mode.
fn options() -> ServerOptions {
    let mut options = ServerOptions::new();
    options.pipe_mode(PipeMode::Message);
    options
}
