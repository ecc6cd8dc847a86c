//! Ports that other programs use on the managers' machines. Port allocation avoids them, since clients of that manager
//! would reach the other program.
//!
//! The leader polls its peers every few seconds and caches the results. Followers do so rarely, in case they are elected.
//!
//! **Invariant**: a create never waits for another manager.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use flotilla_control::{ForeignPorts, Leader};
use flotilla_model::{ManagerId, Protocol};
use flotilla_transport::full;
use futures_util::future::BoxFuture;
use http::Request;
use http_body_util::{BodyExt as _, Limited};

use crate::{IngressServer, Scope, Settings, is_in_use, lock};

/// The route on which a manager reports its occupied ports.
pub const TAKEN_PORTS_PATH: &str = "/flotilla/v1/managers/taken-ports";
/// The interval at which the leader fetches its peers' ports.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// A follower polls once in this many intervals. To list its listeners, a kernel visits its whole table of connections.
const FOLLOWER_INTERVALS: usize = 12;
/// Timeout for one poll.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Size limit of a response. A port takes at most 14 bytes.
const MAX_RESPONSE_BYTES: usize = 2 << 20;

/// Ports, each with its protocol.
type Ports = BTreeSet<(Protocol, u16)>;

/// The ports that other programs use on this machine and on those of the other managers.
#[derive(Debug)]
pub struct HostPorts {
    settings: Settings,
    /// The ports that each peer last reported.
    of_peers: Mutex<BTreeMap<ManagerId, Ports>>,
}

impl HostPorts {
    /// Creates the set. It knows the peers' ports once [`IngressServer::poll_peer_ports`] runs.
    pub fn new(settings: Settings) -> Arc<Self> {
        Arc::new(Self {
            settings,
            of_peers: Mutex::default(),
        })
    }
}

impl ForeignPorts for HostPorts {
    fn contains(&self, protocol: Protocol, number: u16) -> bool {
        let Settings { scope, address } = self.settings;
        let has_port = |ports: &Ports| ports.contains(&(protocol, number));
        (scope == Scope::All && is_in_use(address, protocol, number))
            || lock(&self.of_peers).values().any(has_port)
    }
}

impl IngressServer {
    /// Returns the ports that other programs occupy on this machine.
    pub fn occupied_ports(&self) -> Ports {
        if self.settings.scope != Scope::All {
            return Ports::new();
        }
        let cluster = self.manager.cluster();
        let is_published = |protocol, number| {
            let mut nodes = cluster.ports().published_on(protocol, number);
            nodes.next().is_some()
        };
        let is_foreign = |(protocol, number): &(Protocol, u16)| {
            !is_published(*protocol, *number)
                && is_in_use(self.settings.address, *protocol, *number)
        };
        in_use().filter(is_foreign).collect()
    }

    /// Polls the peers for their occupied ports. Runs until it is cancelled.
    pub fn poll_peer_ports(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                let others = self.manager.core.other_managers();
                let requests = others.iter().map(|other| self.fetch_peer_ports(*other));
                let responses = futures_util::future::join_all(requests).await;
                {
                    let mut taken = lock(&self.host_ports.of_peers);
                    taken.retain(|manager, _| others.contains(manager));
                    // Keep the last result of an unreachable peer: its ports will still be occupied when it returns.
                    taken.extend(responses.into_iter().flatten());
                }
                for _ in 0..FOLLOWER_INTERVALS {
                    tokio::time::sleep(REFRESH_INTERVAL).await;
                    let core = &self.manager.core;
                    if core.leader() == Leader::Me || core.other_managers() != others {
                        break;
                    }
                }
            }
        })
    }

    async fn fetch_peer_ports(&self, manager: ManagerId) -> Option<(ManagerId, Ports)> {
        let request = Request::new(full(Bytes::new()));
        let fetch = async {
            let reply = self
                .manager
                .core
                .send_to_manager(manager, TAKEN_PORTS_PATH, request);
            let body = Limited::new(reply.await.ok()?.into_body(), MAX_RESPONSE_BYTES);
            Some(body.collect().await.ok()?.to_bytes())
        };
        let response = tokio::time::timeout(REQUEST_TIMEOUT, fetch).await.ok()??;
        Some((manager, serde_json::from_slice(&response).ok()?))
    }
}

/// Returns the ports on which programs of this machine listen, as the kernel lists them.
fn in_use() -> impl Iterator<Item = (Protocol, u16)> {
    let lists = [
        (Protocol::Tcp, "tcp"),
        (Protocol::Tcp, "tcp6"),
        (Protocol::Udp, "udp"),
        (Protocol::Udp, "udp6"),
    ];
    lists.into_iter().flat_map(|(protocol, name)| {
        let list = File::open(format!("/proc/self/net/{name}")).ok();
        let lines = list
            .into_iter()
            .flat_map(|list| BufReader::new(list).lines());
        let lines = lines.map_while(Result::ok).skip(1);
        // Listeners come first. There may be very many connections after them.
        let listening = lines.map_while(move |line| listener(&line, protocol));
        listening.map(move |number| (protocol, number))
    })
}

/// Returns the port in a line of the kernel's list. `None` if it is a connection.
fn listener(line: &str, protocol: Protocol) -> Option<u16> {
    const LISTEN: &str = "0A";
    let mut columns = line.split_whitespace().skip(1);
    let (_, port) = columns.next()?.rsplit_once(':')?;
    let state = columns.nth(1)?;
    let listens = protocol == Protocol::Udp || state == LISTEN;
    listens
        .then(|| u16::from_str_radix(port, 16).ok())
        .flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_listening_sockets() {
        let line = |state| format!("   0: 0100007F:1F90 00000000:0000 {state} 00000000:00000000");
        assert_eq!(listener(&line("0A"), Protocol::Tcp), Some(8080));
        assert_eq!(listener(&line("01"), Protocol::Tcp), None);
        assert_eq!(listener(&line("07"), Protocol::Udp), Some(8080));
        assert_eq!(listener("odd", Protocol::Tcp), None);
    }

    #[test]
    fn finds_listening_ports() {
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let udp = std::net::UdpSocket::bind("[::1]:0")
            .or_else(|_| std::net::UdpSocket::bind("127.0.0.1:0"));
        let tcp = tcp.local_addr();
        let udp = udp.expect("a port");
        let found: Ports = in_use().collect();
        assert!(found.contains(&(Protocol::Tcp, tcp.expect("bound").port())));
        assert!(found.contains(&(Protocol::Udp, udp.local_addr().expect("bound").port())));
    }
}
