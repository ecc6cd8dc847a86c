//! Ports that other programs use on the managers' machines. The cluster does not choose them for containers, since clients
//! of that manager would reach those programs.
//!
//! Each manager asks the others every few seconds and remembers their answers.
//!
//! **Invariant**: no create waits for another manager.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use flotilla_model::{ManagerId, Protocol};
use flotilla_runtime::spawn::Stopping;
use flotilla_transport::full;
use futures_util::future::BoxFuture;
use http::Request;
use http_body_util::{BodyExt as _, Limited};

use crate::{EntryPoint, Scope, is_taken, lock};

/// The path by which a manager asks which ports are taken on another one's machine.
pub const TAKEN_PORTS_PATH: &str = "/flotilla/v1/managers/taken-ports";
/// The pause between two questions to a manager.
const ASK_AGAIN: Duration = Duration::from_secs(5);
/// Time limit for an answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// Largest answer in bytes. A port has at most 14.
const ANSWER_BYTES: usize = 2 << 20;

/// Ports, each with its protocol.
type Ports = BTreeSet<(Protocol, u16)>;

/// The last answer of each other manager.
pub(super) type TakenElsewhere = Arc<Mutex<BTreeMap<ManagerId, Ports>>>;

impl EntryPoint {
    /// The ports on which this manager could not listen, because another program of this machine does.
    pub fn taken_ports(&self) -> Ports {
        if self.scope != Scope::All {
            return Ports::new();
        }
        let cluster = self.manager.cluster();
        let is_the_clusters = |protocol, number| {
            let mut nodes = cluster.ports().published_on(protocol, number);
            nodes.next().is_some()
        };
        let is_foreign = |(protocol, number): &(Protocol, u16)| {
            !is_the_clusters(*protocol, *number) && is_taken(self.address, *protocol, *number)
        };
        in_use().filter(is_foreign).collect()
    }

    /// Asks the other managers from time to time which ports are taken on their machines, until this one stops.
    pub fn follow_taken_ports(self: Arc<Self>, mut stopping: Stopping) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                let others = self.manager.other_managers();
                let asked = others.iter().map(|other| self.ask_for_taken(*other));
                let answers = futures_util::future::join_all(asked).await;
                {
                    let mut taken = lock(&self.taken_elsewhere);
                    taken.retain(|manager, _| others.contains(manager));
                    // A manager that does not answer now will have the same ports taken when it is back.
                    taken.extend(answers.into_iter().flatten());
                }
                tokio::select! {
                    biased;
                    () = stopping.wait() => return,
                    () = tokio::time::sleep(ASK_AGAIN) => {}
                }
            }
        })
    }

    async fn ask_for_taken(&self, manager: ManagerId) -> Option<(ManagerId, Ports)> {
        let request = Request::new(full(Bytes::new()));
        let asking = async {
            let reply = self.manager.ask_manager(manager, TAKEN_PORTS_PATH, request);
            let body = Limited::new(reply.await.ok()?.into_body(), ANSWER_BYTES);
            Some(body.collect().await.ok()?.to_bytes())
        };
        let answer = tokio::time::timeout(PATIENCE, asking).await.ok()??;
        // An older manager answers with an error.
        Some((manager, serde_json::from_slice(&answer).ok()?))
    }
}

/// The ports on which programs of this machine listen, as the kernel lists them.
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

/// The port in a line of the kernel's list. `None` if it is a connection.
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
    fn a_listener_is_told_from_a_connection() {
        let line = |state| format!("   0: 0100007F:1F90 00000000:0000 {state} 00000000:00000000");
        assert_eq!(listener(&line("0A"), Protocol::Tcp), Some(8080));
        assert_eq!(listener(&line("01"), Protocol::Tcp), None);
        assert_eq!(listener(&line("07"), Protocol::Udp), Some(8080));
        assert_eq!(listener("odd", Protocol::Tcp), None);
    }

    #[test]
    fn the_kernel_lists_what_listens() {
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let udp = std::net::UdpSocket::bind("[::1]:0")
            .or_else(|_| std::net::UdpSocket::bind("127.0.0.1:0"));
        let (tcp, udp) = (tcp.local_addr(), udp.expect("a port"));
        let found: Ports = in_use().collect();
        assert!(found.contains(&(Protocol::Tcp, tcp.expect("bound").port())));
        assert!(found.contains(&(Protocol::Udp, udp.local_addr().expect("bound").port())));
    }
}
