//! What someone outside the cluster gets from the hosts' ports.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::lab::Host;

const TIMEOUT: Duration = Duration::from_secs(5);
/// The shop, and the engine that the lab itself opens.
const PUBLISHED: [u16; 2] = [80, 2375];
/// The managers, the relays and the keepers. All speak only TLS.
const AUTHENTICATED: [u16; 3] = [2376, 4794, 4796];

/// Tries every TCP port of a host. Only the published ones may respond to a request.
pub(super) fn scan(host: &Host) -> Result<()> {
    for port in (1..=u16::MAX).filter(|it| !PUBLISHED.contains(it)) {
        let Ok(stream) = connect(host.ip(), port) else {
            continue;
        };
        let name = host.name();
        ensure!(
            AUTHENTICATED.contains(&port),
            "port {port} of {name} is open"
        );
        let response = request(stream);
        ensure!(
            !response.contains(" 200 "),
            "port {port} of {name}: {response}"
        );
    }
    connect(host.ip(), 80).map(drop)
}

fn connect(address: Ipv4Addr, port: u16) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(address, port).into(), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Returns what arrives before the server closes or resets the connection.
fn request(mut stream: TcpStream) -> String {
    let mut response = Vec::new();
    let sent = stream.write_all(b"GET /containers/json HTTP/1.0\r\n\r\n");
    let _ = sent.and_then(|()| stream.read_to_end(&mut response));
    String::from_utf8_lossy(&response).into_owned()
}
