//! The messages of the switch's subcommand that tests paths for `flotilla doctor` and `flotilla network check`: one
//! JSON value per line, on the container's standard input and output. Each [`Request`] gets one [`Response`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;

use serde::{Deserialize, Serialize};

/// The name of the subcommand. Its argument is a [`Setup`].
pub const COMMAND: &str = "check-ports";

/// The identity and the ports of a probe.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Setup {
    /// A random number that distinguishes this run's packets from other traffic.
    pub run: u32,
    /// The host's number in this run. Packets carry it, because their source address may be translated.
    pub host: usize,
    /// The UDP ports to receive on.
    pub udp_ports: Vec<u16>,
    /// The TCP ports to listen on.
    pub tcp_ports: Vec<u16>,
}

/// Probes some addresses. An empty request only fetches the results.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Request {
    /// The addresses that get a UDP packet of each size.
    pub send_to: Vec<SocketAddrV4>,
    /// The sizes in bytes, including the IP header.
    pub sizes: Vec<u16>,
    /// The addresses to connect to by TCP.
    pub connect_to: Vec<SocketAddrV4>,
    /// True if the probe closes its UDP ports, so that an overlay network can use them.
    pub releases_udp: bool,
}

/// Everything that a probe has observed since it started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The UDP ports that another program has taken. The probe receives nothing there.
    pub udp_in_use: BTreeSet<u16>,
    /// The size of the largest packet, by the port that has received it and by the number of its sender.
    pub received: BTreeMap<u16, BTreeMap<usize, u16>>,
    /// The addresses that have accepted a TCP connection.
    pub connected: BTreeSet<SocketAddrV4>,
    /// The addresses that have refused one.
    pub refused: BTreeSet<SocketAddrV4>,
}

impl Response {
    /// Parses a container's output. A response is short and written at once, so it arrives in one stream frame.
    #[must_use]
    pub fn read(output: &[u8]) -> Option<Self> {
        const FRAME_HEADER_BYTES: usize = 8;
        serde_json::from_slice(output.get(FRAME_HEADER_BYTES..)?).ok()
    }

    /// Returns the size of the largest packet from a host at a UDP port.
    #[must_use]
    pub fn largest(&self, port: u16, host: usize) -> Option<u16> {
        self.received.get(&port)?.get(&host).copied()
    }
}
