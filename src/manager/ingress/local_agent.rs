//! Hands the ports of services to the ingress agent of the manager's own host, so that they outlive the manager.
//!
//! **Invariant**: the manager closes a socket only after the agent has accepted it. A manager in another network
//! namespace reaches no agent, and keeps its ports.

use std::os::fd::AsFd as _;
use std::time::Duration;

use flotilla_agent::handover;
use flotilla_model::NodeId;
use flotilla_planner::routing::protocol_of;
use flotilla_protocol::agent::Kind;

use crate::port_table::IngressPort;
use crate::{IngressServer, lock};

const OFFER_INTERVAL: Duration = Duration::from_millis(500);

impl IngressServer {
    /// Returns this manager's node, if an ingress agent runs there.
    pub(super) fn local_agent(&self) -> Option<NodeId> {
        self.manager.view(|view| {
            let mut agents = view.inventory.switches.all_agents(Kind::Ingress).peekable();
            agents.peek()?;
            let node = view.cluster.node_of_manager(self.manager.id())?.id;
            agents
                .any(|it| it.host.id == node && it.state.is_up())
                .then_some(node)
        })
    }

    /// Returns true if a port that is in use belongs to a service, and this host has an agent. That agent reports a
    /// conflict with another program.
    pub(super) fn is_left_to_agent(&self, port: IngressPort) -> bool {
        let cluster = self.manager.cluster();
        let is_selected = |node| {
            self.manager.view(|view| {
                flotilla_planner::agents::ingress::wanted_nodes(view).get(&node) == Some(&true)
            })
        };
        cluster.is_ingress_port(port.protocol, port.number)
            && self.local_agent().is_some_and(is_selected)
    }

    /// Offers the open ports of services to the agent. Never returns.
    pub(super) async fn offer_ports(&self) {
        loop {
            tokio::time::sleep(OFFER_INTERVAL).await;
            let Some(node) = self.local_agent() else {
                continue;
            };
            for id in self.listeners.balancer.ports() {
                let port = IngressPort {
                    protocol: protocol_of(id),
                    number: id.number,
                };
                let _changing = self.listeners.changing.lock().await;
                let state = self.manager.cluster();
                let is_of_service = state.is_ingress_port(port.protocol, port.number)
                    && self
                        .plain_backends(&lock(&self.port_table), &state, port)
                        .is_none();
                let Some(Ok(socket)) = is_of_service
                    .then(|| self.listeners.balancer.socket(id))
                    .flatten()
                else {
                    continue;
                };
                let cluster = self.manager.cluster_id().to_string();
                let token = self.manager.agents.handover_token(node);
                match tokio::task::spawn_blocking(move || {
                    handover::offer(&cluster, token, socket.as_fd())
                })
                .await
                {
                    Ok(Ok(true)) => {
                        self.listeners.balancer.release(id).await;
                        // The retries reopen the port if the agent goes away.
                        lock(&self.blocked).entry(port).or_default();
                    }
                    Ok(Ok(false)) => {}
                    _ => break,
                }
            }
        }
    }
}
