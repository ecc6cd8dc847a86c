//! The DNS server of a lab. Like that of an office network, it knows the hosts and returns NXDOMAIN for other names.
//!
//! **Invariant**: it forwards nothing, so no query leaves the lab.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::net::{Shutdown, shutdown};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};

use super::network;
use crate::process::Process;

/// The lab's domain, which is also the search domain of its machines.
pub const DOMAIN: &str = "lab.test";
const PORT: u16 = 53;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A running DNS server, on UDP and TCP. Dropping it stops it.
#[derive(Debug)]
pub struct NameServer {
    address: Ipv4Addr,
    zone: Arc<Mutex<Zone>>,
    udp: UdpSocket,
    tcp: TcpListener,
}

#[derive(Debug, Default)]
struct Zone {
    records: BTreeMap<String, Ipv4Addr>,
    queries: Vec<String>,
}

impl NameServer {
    /// Listens on this address in the network of `process`.
    pub(super) fn start(process: Process, address: Ipv4Addr) -> Result<Self> {
        let bind = || {
            Ok((
                UdpSocket::bind((address, PORT))?,
                TcpListener::bind((address, PORT))?,
            ))
        };
        let (udp, tcp) = network::within(process, bind).context("cannot start the name server")?;
        let server = Self {
            address,
            zone: Arc::default(),
            udp: udp.try_clone()?,
            tcp: tcp.try_clone()?,
        };
        let zone = Arc::clone(&server.zone);
        thread::spawn(move || serve_udp(&udp, &zone));
        let zone = Arc::clone(&server.zone);
        thread::spawn(move || {
            for stream in tcp.incoming().map_while(Result::ok) {
                let zone = Arc::clone(&zone);
                thread::spawn(move || serve_tcp(stream, &zone));
            }
        });
        Ok(server)
    }

    /// Returns its address. Hosts, their containers and managers reach it.
    #[must_use]
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// Adds or replaces the address record of a name.
    pub fn add(&self, name: &str, address: Ipv4Addr) {
        lock(&self.zone).records.insert(normalise(name), address);
    }

    /// Removes the record of a name.
    pub fn remove(&self, name: &str) {
        lock(&self.zone).records.remove(&normalise(name));
    }

    /// Returns the names that were queried since the case began, in order, in lower case and without the final dot.
    #[must_use]
    pub fn queries(&self) -> Vec<String> {
        lock(&self.zone).queries.clone()
    }

    /// Forgets all queries, and replaces all records with these.
    pub(super) fn reset(&self, records: impl Iterator<Item = (String, Ipv4Addr)>) {
        *lock(&self.zone) = Zone {
            records: records.collect(),
            queries: Vec::new(),
        };
    }

    /// Returns the `resolv.conf` of a machine that uses it. The timeout is short, because tests cut the link to the
    /// server.
    pub(super) fn resolv_conf(&self) -> String {
        let address = self.address;
        format!("nameserver {address}\nsearch {DOMAIN}\noptions timeout:1 attempts:2\n")
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        // This wakes the two threads. Linux reports an error for a UDP socket, but wakes its reader all the same.
        let _ = shutdown(&self.udp, Shutdown::Read);
        let _ = shutdown(&self.tcp, Shutdown::Read);
    }
}

impl Zone {
    /// Records a query and returns its response; `None` if the message is malformed.
    fn respond(&mut self, message: &[u8]) -> Option<Vec<u8>> {
        let query = Packet::parse(message).ok()?;
        let question = query.questions.first()?;
        let name = normalise(&question.qname.to_string());
        let mut response = Packet::new_reply(query.id());
        response.set_flags(PacketFlag::RECURSION_DESIRED | PacketFlag::RECURSION_AVAILABLE);
        response.questions.push(question.clone());
        match self.records.get(&name) {
            None => *response.rcode_mut() = RCODE::NameError,
            Some(&address) if question.qtype == QTYPE::TYPE(TYPE::A) => {
                let data = RData::A(address.into());
                let record = ResourceRecord::new(question.qname.clone(), CLASS::IN, 0, data);
                response.answers.push(record);
            }
            Some(_) => {}
        }
        self.queries.push(name);
        response.build_bytes_vec().ok()
    }
}

fn serve_udp(socket: &UdpSocket, zone: &Mutex<Zone>) {
    let mut buffer = [0; 4096];
    // After the shutdown, a read returns no sender.
    while let Ok((length, _, Some(sender))) = rustix::io::retry_on_intr(|| {
        rustix::net::recvfrom(socket, &mut buffer, rustix::net::RecvFlags::empty())
    }) {
        if let Some(response) = lock(zone).respond(&buffer[..length]) {
            // The client repeats a query whose response is lost.
            let _ =
                rustix::net::sendto(socket, &response, rustix::net::SendFlags::empty(), &sender);
        }
    }
}

fn serve_tcp(mut stream: TcpStream, zone: &Mutex<Zone>) -> io::Result<()> {
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    loop {
        let mut length = [0; 2];
        stream.read_exact(&mut length)?;
        let mut message = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut message)?;
        let response = lock(zone).respond(&message);
        let response = response.ok_or(io::ErrorKind::InvalidData)?;
        let length = u16::try_from(response.len()).map_err(io::Error::other)?;
        stream.write_all(&[&length.to_be_bytes()[..], &response].concat())?;
    }
}

fn normalise(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

fn lock(zone: &Mutex<Zone>) -> MutexGuard<'_, Zone> {
    zone.lock().unwrap_or_else(PoisonError::into_inner)
}
