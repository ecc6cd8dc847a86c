//! What someone outside the cluster gets from the hosts' ports.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::lab::Host;

const TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST: &[u8] = b"GET /containers/json HTTP/1.0\r\n\r\n";
/// The shop, and the engine that the lab itself opens.
const PUBLISHED: [u16; 2] = [80, 2375];
/// The managers, the relays and the keepers. All speak only TLS.
const AUTHENTICATED: [u16; 3] = [2376, 4794, 4796];

/// Tries every port of a host. Only the published ones may respond to a request.
pub(super) fn scan(host: &Host) -> Result<()> {
    scan_udp(host)?;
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

/// A socket need not respond to a datagram, so the host's list of sockets is read too.
fn scan_udp(host: &Host) -> Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    for port in 1..=u16::MAX {
        socket.send_to(REQUEST, (host.ip(), port))?;
    }
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    let response = socket.recv_from(&mut [0; 64]);
    ensure!(response.is_err(), "a UDP port responds: {response:?}");
    let listening = host.shell("ss -Huln")?;
    let addresses = listening
        .lines()
        .filter_map(|it| it.split_whitespace().nth(3));
    for address in addresses.filter(|it| !it.starts_with("127.") && !it.starts_with("[::1]")) {
        ensure!(
            address.ends_with(":4794"),
            "UDP {address} of {} is open",
            host.name()
        );
    }
    Ok(())
}

fn connect(address: Ipv4Addr, port: u16) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(address, port).into(), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Returns what arrives before the server closes or resets the connection.
fn request(mut stream: TcpStream) -> String {
    let mut response = Vec::new();
    let sent = stream.write_all(REQUEST);
    let _ = sent.and_then(|()| stream.read_to_end(&mut response));
    String::from_utf8_lossy(&response).into_owned()
}
