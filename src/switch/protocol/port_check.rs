//! The messages between `flotilla doctor` and the switch's subcommand that tests a host's ports: one JSON value per line,
//! on the container's standard input and output. Each [`Request`] gets one [`Response`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

/// The name of the subcommand. Its argument is a [`Setup`].
pub const COMMAND: &str = "check-ports";

/// The identity and the ports of a probe.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Setup {
    /// A random number that distinguishes this run's packets from other traffic.
    pub run: u32,
    /// The host's number in this run. Packets carry it, because their source address may be translated.
    pub host: usize,
    /// The UDP source and destination port.
    pub udp_port: u16,
    /// The TCP port to listen on and connect to.
    pub tcp_port: u16,
}

/// Probes some hosts. An empty request only fetches the results.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Request {
    /// The hosts that get a UDP packet of each size.
    pub send_to: Vec<Ipv4Addr>,
    /// The sizes in bytes, including the IP header.
    pub sizes: Vec<u16>,
    /// The hosts to connect to by TCP.
    pub connect_to: Vec<Ipv4Addr>,
}

/// Everything that a probe has observed since it started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// True if the UDP port is taken. The probe then sends from another port, and receives nothing.
    pub udp_in_use: bool,
    /// The size of the largest packet from each host, by its number.
    pub received: BTreeMap<usize, u16>,
    /// The hosts that have accepted a TCP connection.
    pub connected: BTreeSet<Ipv4Addr>,
}
