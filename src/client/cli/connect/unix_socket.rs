//! The local socket on any POSIX system.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use flotilla_transport::Connection;
use tokio::net::{UnixListener, UnixSocket, UnixStream};

const BACKLOG: u32 = 1024;

/// A socket that only its owner can use. Dropping it removes the file.
pub(crate) struct Listener {
    listener: UnixListener,
    path: PathBuf,
}

impl Listener {
    /// Listens at `path`. Replaces a stale socket, but no other file.
    pub(crate) async fn bind(path: &Path) -> io::Result<Self> {
        if let Some(parent) = path.parent() {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(parent)?;
        }
        if fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket())
            && let Err(error) = UnixStream::connect(path).await
            && error.kind() == io::ErrorKind::ConnectionRefused
        {
            fs::remove_file(path)?;
        }
        let socket = UnixSocket::new_stream()?;
        socket.bind(path)?;
        // Nobody can connect before `listen`, so the umask does not matter.
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        Ok(Self {
            listener: socket.listen(BACKLOG)?,
            path: path.to_owned(),
        })
    }

    /// Waits for the next client.
    pub(crate) async fn accept(&self) -> io::Result<Connection> {
        Ok(Box::new(self.listener.accept().await?.0))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // The next run replaces a socket that is left behind.
        let _ = fs::remove_file(&self.path);
    }
}

/// Returns the path of the socket with this name in a directory.
pub(crate) fn local_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.sock"))
}
