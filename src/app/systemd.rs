//! Notifications for systemd. Does nothing outside systemd, and failures are only logged.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// The variable that names systemd's notification socket.
const SOCKET: &str = "NOTIFY_SOCKET";
/// The time that a stop takes besides waiting for requests.
const STOP_MARGIN: Duration = Duration::from_secs(20);

/// Lets `systemctl start` return. Clients can connect from now on, though responses may be delayed.
pub(crate) fn notify_ready() {
    send("READY=1");
}

/// Keeps systemd from killing the manager while requests get `drain` to finish, whatever the unit's `TimeoutStopSec` is.
pub(crate) fn notify_stopping(drain: Duration) {
    let micros = drain.saturating_add(STOP_MARGIN).as_micros();
    send(&format!("STOPPING=1\nEXTEND_TIMEOUT_USEC={micros}"));
}

fn send(message: &str) {
    let socket: Option<OsString> = std::env::var_os(SOCKET);
    if let Some(Err(error)) = socket.map(|socket| notify(&socket, message.as_bytes())) {
        tracing::warn!(%error, "failed to notify systemd");
    }
}

fn notify(socket: &OsStr, message: &[u8]) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message, &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notifies_path_and_abstract_sockets() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify");
        let name = format!("flotilla-{}", path.display());
        let by_name = SocketAddr::from_abstract_name(&name).expect("a name");
        let check = |listener: UnixDatagram, socket: &OsStr| {
            notify(socket, b"READY=1").expect("sends");
            let mut received = [0; 20];
            let length = listener.recv(&mut received).expect("receives");
            assert_eq!(&received[..length], b"READY=1");
        };
        let by_path = UnixDatagram::bind(&path).expect("binds");
        check(by_path, path.as_os_str());
        let by_name = UnixDatagram::bind_addr(&by_name).expect("binds");
        check(by_name, OsStr::new(&format!("@{name}")));
    }
}
