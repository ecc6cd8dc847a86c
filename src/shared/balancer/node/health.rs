//! The health URL for external load balancers. Every method and path gets the same response.
//!
//! A node cannot tell a silent leader from its own hung engine, through which configurations arrive. So the response has
//! the version of the node's routes, and nodes compare theirs.
//!
//! **Invariant**: routes count as stale only while at least half of the nodes that take clients show newer ones. So a
//! leader that reaches only one of many nodes does not turn all clients towards it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::protocol::{Configuration, RoutesVersion};
use crate::runtime::instant;
use crate::{linger, lock};

const TIMEOUT: Duration = Duration::from_secs(5);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a configuration may take to reach this node after another.
const MAX_LAG: Duration = Duration::from_secs(10);
/// The header with a node's ID and the version of its routes.
const HEADER: &str = "flotilla-routes";
const MAX_RESPONSE_BYTES: u64 = 1024;

/// What the health URL reports.
#[derive(Debug, Default)]
pub(crate) struct Health(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    node: String,
    routes: Option<RoutesVersion>,
    takes_clients: bool,
    port: u16,
    /// The IDs and addresses of the other nodes.
    peers: Vec<(String, String)>,
    /// The index of the peer that is asked next.
    next: usize,
    /// The peers that take clients, each with the time at which it first showed newer routes.
    serving: BTreeMap<String, Option<Instant>>,
}

impl Health {
    pub(super) fn configure(&self, configuration: &Configuration) {
        let peers = configuration
            .nodes
            .iter()
            .filter(|(id, _)| **id != configuration.node);
        *lock(&self.0) = State {
            node: configuration.node.clone(),
            routes: configuration.routes,
            takes_clients: !configuration.is_draining,
            port: configuration.health_port,
            peers: peers
                .map(|(id, node)| (id.clone(), node.address.clone()))
                .collect(),
            next: 0,
            serving: BTreeMap::new(),
        };
    }

    pub(crate) async fn respond(&self, mut client: TcpStream) -> io::Result<()> {
        timeout(TIMEOUT, client.read_u8()).await??;
        let response = lock(&self.0).response(instant());
        client.write_all(response.as_bytes()).await?;
        linger::close(&client).await;
        Ok(())
    }

    /// Compares this node's routes with those of one peer.
    pub(super) async fn compare(&self) {
        let next = {
            let state = lock(&self.0);
            state
                .peers
                .get(state.next)
                .cloned()
                .map(|peer| (peer, state.port))
        };
        let Some(((id, address), port)) = next else {
            return;
        };
        let response = timeout(PEER_TIMEOUT, get(&address, port)).await;
        let theirs = response
            .ok()
            .and_then(|response| routes_in(&response.ok()?, &id));
        lock(&self.0).note(id, theirs, instant());
    }
}

impl State {
    /// Records the routes of a peer, or that it takes no clients.
    fn note(&mut self, peer: String, theirs: Option<RoutesVersion>, now: Instant) {
        let since = self.serving.remove(&peer).flatten();
        if let Some((own, theirs)) = self.routes.zip(theirs) {
            let is_newer = theirs.planned > own.planned && theirs.hash != own.hash;
            self.serving
                .insert(peer, is_newer.then(|| since.unwrap_or(now)));
        }
        self.next = (self.next + 1).checked_rem(self.peers.len()).unwrap_or(0);
    }

    fn response(&self, now: Instant) -> String {
        let newer = self.serving.values().flatten();
        let newer = newer.filter(|since| now > **since + MAX_LAG).count();
        let is_stale = 2 * newer > self.serving.len();
        let status = match self.takes_clients && !is_stale {
            true => "200 OK",
            false => "503 Service Unavailable",
        };
        let header = self
            .routes
            .map_or_else(String::new, |RoutesVersion { planned, hash }| {
                format!("{HEADER}: {} {planned} {hash}\r\n", self.node)
            });
        format!("HTTP/1.1 {status}\r\n{header}content-length: 0\r\nconnection: close\r\n\r\n")
    }
}

async fn get(address: &str, port: u16) -> io::Result<String> {
    let mut stream = TcpStream::connect((address, port)).await?;
    stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await?;
    let mut response = String::new();
    stream
        .take(MAX_RESPONSE_BYTES)
        .read_to_string(&mut response)
        .await?;
    Ok(response)
}

/// Reads the version in a response, if it is from this node and the node takes clients. Another cluster may have the
/// address by now.
fn routes_in(response: &str, node: &str) -> Option<RoutesVersion> {
    let mut headers = [httparse::EMPTY_HEADER; 8];
    let mut parsed = httparse::Response::new(&mut headers);
    if parsed.parse(response.as_bytes()).ok()?.is_partial() || parsed.code != Some(200) {
        return None;
    }
    let header = parsed.headers.iter().find(|it| it.name == HEADER)?;
    let value = str::from_utf8(header.value).ok()?;
    let (planned, hash) = value.strip_prefix(node)?.trim().split_once(' ')?;
    Some(RoutesVersion {
        planned: planned.parse().ok()?,
        hash: hash.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, planned: i64, hash: u64) -> State {
        State {
            node: name.to_owned(),
            routes: Some(RoutesVersion { planned, hash }),
            takes_clients: true,
            ..State::default()
        }
    }

    #[test]
    fn routes_are_stale_while_a_peer_has_had_newer_ones_for_a_while() {
        let start = instant();
        let at = |seconds| start + Duration::from_secs(seconds);
        let is_healthy = |state: &State, seconds| state.response(at(seconds)).contains("200 OK");
        for (peer, expected) in [
            (node("b", 2, 8), false),
            (node("b", 2, 7), true),
            (node("b", 0, 8), true),
            (node("other", 2, 8), true),
        ] {
            let mut own = node("a", 1, 7);
            let theirs = routes_in(&peer.response(start), "b");
            own.note("b".to_owned(), theirs, at(0));
            assert!(is_healthy(&own, 5));
            own.note("b".to_owned(), theirs, at(11));
            assert_eq!(is_healthy(&own, 11), expected, "{peer:?}");
            own.note("b".to_owned(), None, at(30));
            assert!(is_healthy(&own, 30), "the peer has gone");
        }
    }

    #[test]
    fn one_peer_of_several_with_newer_routes_does_not_take_all_clients() {
        let start = instant();
        let mut own = node("a", 1, 7);
        let later = start + 2 * MAX_LAG;
        own.note("b".to_owned(), node("b", 2, 8).routes, start);
        own.note("c".to_owned(), node("c", 1, 7).routes, start);
        assert!(own.response(later).contains("200 OK"));
        own.note("c".to_owned(), node("c", 2, 8).routes, start);
        assert!(own.response(later).contains("503"));
    }
}
