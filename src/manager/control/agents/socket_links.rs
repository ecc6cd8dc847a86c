//! The leader's links to socket agents, over which containers reach the API.
//!
//! **Invariant**: a connection gets a scope only while the state has a container with that scope on its node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::Host;
use flotilla_model::inventory::RunState;
use flotilla_model::{Backoff, ContainerId, NodeId, SocketScope};
use flotilla_planner::agents::link_command;
use flotilla_planner::sockets::admitted_scope;
use flotilla_protocol::sockets::MAX_CONNECTIONS;
use flotilla_runtime::clock;
use flotilla_runtime::fd_budget::max_socket_clients;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_sockets::link::{self, Client};
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;

use super::Agents;
use super::queries::TIMEOUT;
use crate::Core;
use crate::leader::term::Term;

/// The delay before a link is opened again.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// The interval at which an open connection's scope is checked. An intact agent closes it sooner.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of connections of one scope from all nodes.
const MAX_CONNECTIONS_IN_CLUSTER: usize = 16 * MAX_CONNECTIONS;
/// The buffer of each direction of a connection.
const PIPE_BYTES: usize = 64 << 10;

/// A container's connection to its scoped socket.
#[derive(Debug)]
pub struct SocketClient {
    /// The connection.
    pub connection: DuplexStream,
    /// Its rights.
    pub scope: SocketScope,
    /// The container's node.
    pub node: NodeId,
}

/// Passes admitted connections to the API server.
#[derive(Debug)]
pub(super) struct SocketClients {
    core: Arc<Core>,
    sender: mpsc::Sender<SocketClient>,
    receiver: Mutex<Option<mpsc::Receiver<SocketClient>>>,
    open: Mutex<BTreeMap<SocketScope, Counts>>,
}

/// The open connections of a scope.
#[derive(Debug, Default)]
struct Counts {
    total: usize,
    by_node: BTreeMap<NodeId, usize>,
}

/// Counts a connection until it is dropped.
struct Permit {
    clients: Arc<SocketClients>,
    scope: SocketScope,
    node: NodeId,
}

impl Agents {
    /// Returns the connections of containers, which arrive while this manager leads. Only the first call gets them.
    pub fn socket_clients(&self) -> Option<mpsc::Receiver<SocketClient>> {
        self.socket_clients.receiver.lock().take()
    }

    /// Keeps a link to a socket agent until that stops or the term ends.
    pub(super) fn ensure_link(&self, term: &Term, node: NodeId, agent: ContainerId) {
        if term.agents.links.contains(&agent) {
            return;
        }
        let mark = term.agents.links.mark(agent);
        let clients = Arc::clone(&self.socket_clients);
        let linking = term.tasks.stopping().run(clients.keep_link(node, agent));
        self.core
            .tasks
            .spawn_until_stopped(tracing::info_span!("socket link"), async move {
                linking.await;
                drop(mark);
            });
    }
}

impl SocketClients {
    pub(super) fn new(core: &Arc<Core>) -> Arc<Self> {
        let (sender, receiver) = mpsc::channel(MAX_CONNECTIONS);
        Arc::new(Self {
            core: Arc::clone(core),
            sender,
            receiver: Mutex::new(Some(receiver)),
            open: Mutex::default(),
        })
    }

    async fn keep_link(self: Arc<Self>, node: NodeId, agent: ContainerId) {
        let mut delay = Duration::ZERO;
        while let Some(host) = self.host_of(node, agent) {
            let began = clock::instant();
            let ended = Box::pin(self.serve_link(&host, agent)).await;
            delay = match clock::instant() - began > TIMEOUT * 2 {
                true => RETRY.initial,
                false => RETRY.after(delay).max(RETRY.initial),
            };
            match (ended, delay == RETRY.max) {
                (Err(error), true) => {
                    tracing::warn!(node = %host.info.name, %error, "failed to link to a socket agent")
                }
                (ended, _) => {
                    tracing::debug!(node = %host.info.name, ?ended, "the link to a socket agent has ended")
                }
            }
            tokio::time::sleep(delay).await;
        }
    }

    /// Returns the node of an agent that is running.
    fn host_of(&self, node: NodeId, agent: ContainerId) -> Option<Arc<Host>> {
        let state = self
            .core
            .view(|view| view.inventory.switches.get(&agent).map(|it| it.state));
        self.core
            .fleet
            .host(&node)
            .filter(|host| host.is_up() && state == Some(RunState::Running))
    }

    async fn serve_link(
        self: &Arc<Self>,
        host: &Host,
        agent: ContainerId,
    ) -> Result<(), flotilla_engine::Error> {
        let command = link_command();
        let stream = host
            .within(TIMEOUT, host.exec_stream(agent, &command))
            .await?;
        let served = link::serve(stream, |client| self.admit(host.info.id, client)).await;
        served.map_err(|source| flotilla_engine::Error::Unreachable {
            node: host.info.name.clone(),
            source,
        })
    }

    fn admit(self: &Arc<Self>, node: NodeId, client: Client) {
        let scope = admitted_scope(&self.core.cluster(), node, client.scope());
        match scope.and_then(|scope| self.permit(scope, node)) {
            Some(permit) => {
                spawn_detached(tracing::debug_span!("socket client"), permit.relay(client))
            }
            None => client.refuse(),
        }
    }

    fn permit(self: &Arc<Self>, scope: SocketScope, node: NodeId) -> Option<Permit> {
        let mut open = self.open.lock();
        if open.values().map(|it| it.total).sum::<usize>() >= max_socket_clients() {
            return None;
        }
        let Counts { total, by_node } = open.entry(scope.clone()).or_default();
        if *total >= MAX_CONNECTIONS_IN_CLUSTER || by_node.get(&node) >= Some(&MAX_CONNECTIONS) {
            return None;
        }
        *total += 1;
        *by_node.entry(node).or_default() += 1;
        Some(Permit {
            clients: Arc::clone(self),
            scope,
            node,
        })
    }
}

impl Permit {
    async fn relay(self, client: Client) {
        let (near, connection) = tokio::io::duplex(PIPE_BYTES);
        let scope = self.scope.clone();
        let node = self.node;
        if self
            .clients
            .sender
            .send(SocketClient {
                connection,
                scope,
                node,
            })
            .await
            .is_err()
        {
            return;
        }
        let is_needed = || {
            self.clients
                .core
                .cluster()
                .scoped_sockets_on(node)
                .any(|it| *it == self.scope)
        };
        let revoked = async {
            while is_needed() {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = revoked => {}
            () = client.relay(near) => {}
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut open = self.clients.open.lock();
        let Some(Counts { total, by_node }) = open.get_mut(&self.scope) else {
            return;
        };
        *total -= 1;
        by_node.entry(self.node).and_modify(|count| *count -= 1);
        if *total == 0 {
            open.remove(&self.scope);
        }
    }
}
