//! Tells systemd that the manager has started.
//!
//! **Invariant**: without systemd nothing happens, and nothing here can stop a manager.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The variable with the socket on which systemd waits for the word.
const SOCKET: &str = "NOTIFY_SOCKET";

/// Lets `systemctl start` return. From now on a client that connects gets an answer, if not at once.
pub(crate) fn started() {
    let socket: Option<OsString> = std::env::var_os(SOCKET);
    if let Some(Err(error)) = socket.map(|socket| tell(&socket, b"READY=1")) {
        tracing::warn!(%error, "systemd cannot be told that the manager has started");
    }
}

fn tell(socket: &OsStr, what: &[u8]) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(what, &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_is_told_by_a_path_or_a_name() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("notify");
        let name = format!("flotilla-{}", path.display());
        let by_name = SocketAddr::from_abstract_name(&name).expect("a name");
        let check = |listener: UnixDatagram, socket: &OsStr| {
            tell(socket, b"READY=1").expect("tells");
            let mut heard = [0; 20];
            let length = listener.recv(&mut heard).expect("hears");
            assert_eq!(&heard[..length], b"READY=1");
        };
        let by_path = UnixDatagram::bind(&path).expect("binds");
        check(by_path, path.as_os_str());
        let by_name = UnixDatagram::bind_addr(&by_name).expect("binds");
        check(by_name, OsStr::new(&format!("@{name}")));
    }
}
