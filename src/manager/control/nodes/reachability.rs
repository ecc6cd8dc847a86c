//! Checks a node's reachability with the other managers before marking it down.
//!
//! A node that only the leader cannot reach gets no new containers, but keeps its existing ones.
//!
//! **Invariant**: a node is marked down only if no responsive manager can reach it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_engine::Host;
use flotilla_model::inventory::{Health, Liveness};
use flotilla_model::{ManagerId, NodeId};
use flotilla_runtime::clock;
use flotilla_state::Command;
use flotilla_transport::full;
use http::{Request, StatusCode};

use super::Nodes;
use crate::leader::passes::Pass;
use crate::leader::term::Term;
use crate::{Error, Leader};

/// The route, followed by a node ID, that reports whether a manager can reach the node.
pub const REACHED_PATH: &str = "/flotilla/v1/managers/reached/";
/// The number of nodes that are checked at once. It is within the connection pool, so that an outage does not cost a
/// TLS handshake for each node.
pub(super) const MAX_CONCURRENT_QUERIES: usize = 32;
/// Timeout for the other managers' responses.
const TIMEOUT: Duration = Duration::from_millis(500);
/// The interval between checks of a node that only the leader cannot reach.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time after a node's timeout until it is down in the state too, unless another manager reaches it.
const DECISION_DELAY: Duration = Duration::from_secs(3);
/// The prefix of the health reason when only this follower cannot reach a node.
const UNREACHABLE_FROM_FOLLOWER: &str = "this manager does not reach it, others do";
/// The same at the leader, whose view counts when containers are placed.
const UNREACHABLE_FROM_LEADER: &str =
    "another manager reaches it, but not the one that leads (`flotilla manager step-down`)";
/// The delay before the other managers are asked again, while a client waits.
const RETRY_DELAY: Duration = Duration::from_millis(50);

impl Nodes {
    /// Marks a node down, unless another manager reaches it.
    pub(crate) fn mark_down(self: &Arc<Self>, term: &Arc<Term>, node: NodeId, reason: String) {
        let this = Arc::clone(self);
        let check = async move { (this.is_reached_elsewhere(node).await, this) };
        let decide = move |(reached, this): (bool, Arc<Self>)| async move {
            // It may have come back in the meantime.
            if !reached && !this.core.view(|view| view.is_up(node)) {
                let down = Command::MarkNodeDown { node, reason };
                this.core.log_failure(this.core.commit(down).await);
            }
            Some(RECHECK_INTERVAL)
        };
        term.spawn_pass_then(Pass::Reachability(node), check, decide);
    }

    /// Marks the node down in the state, which deferring a removal requires. Fails if another manager can reach it,
    /// since its containers would then run twice.
    pub(crate) async fn ensure_marked_down(&self, host: &Host) -> Result<(), Error> {
        let node = host.info.id;
        let is_known = || self.core.cluster().is_down(node);
        if is_known() {
            return Ok(());
        }
        // The others may notice a little later.
        let deadline = clock::deadline(self.core.cluster().policy().node_timeout);
        while self.is_reached_elsewhere(node).await {
            if is_known() {
                return Ok(());
            }
            if clock::instant() >= deadline {
                return Err(Error::Conflict(format!(
                    "another manager reaches node {name}, but the one that leads does not: `flotilla manager step-down` has \
                     another one lead",
                    name = host.info.name
                )));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        let reason = host.health().reason;
        self.core
            .commit(Command::MarkNodeDown { node, reason })
            .await
            .map(drop)
    }

    pub(super) async fn is_reached_elsewhere(&self, node: NodeId) -> bool {
        // The semaphore is never closed.
        let _permit = self.peer_queries.acquire().await;
        let others = self.core.other_managers().into_iter();
        let responses = others.map(|other| self.is_reached_by(other, node));
        let responses = futures_util::future::join_all(responses).await;
        responses.contains(&true)
    }

    async fn is_reached_by(&self, manager: ManagerId, node: NodeId) -> bool {
        let target = format!("{REACHED_PATH}{node}");
        let request = Request::new(full(Bytes::new()));
        let sending = pin!(self.core.send_to_manager(manager, &target, request));
        let response = self.core.fleet.runtime_lag.timeout(TIMEOUT, sending).await;
        matches!(response, Some(Ok(reply)) if reply.status() == StatusCode::NO_CONTENT)
    }

    /// Returns the health of a node for operators. The reason says if other managers reach it, or why its containers
    /// stay.
    pub fn health_of(&self, host: &Host) -> Health {
        let mut health = host.health();
        let cluster = self.core.cluster();
        let is_down = cluster.node(host.info.id).is_none_or(|node| node.is_down());
        let silent = clock::now().duration_since(health.last_seen);
        let decided = cluster.policy().node_timeout + DECISION_DELAY;
        let is_undecided = Duration::try_from(silent).unwrap_or_default() < decided;
        let is_missed = health.liveness == Liveness::Down && !is_down && !is_undecided;
        let elsewhere = match self.core.leader() {
            Leader::Me if !self.core.is_alone() => Some(UNREACHABLE_FROM_LEADER),
            Leader::Other(_) => Some(UNREACHABLE_FROM_FOLLOWER),
            Leader::Me | Leader::Nobody => None,
        };
        if let Some(elsewhere) = elsewhere.filter(|_| is_missed) {
            health.reason = format!("{elsewhere}: {}", health.reason);
        } else if let Some(why) = self
            .core
            .view(|view| view.why_containers_stay(host.info.id))
        {
            health.reason = format!("{}; {why}", health.reason);
        }
        health
    }

    /// Returns true if this manager reaches the node.
    pub fn reaches(&self, node: NodeId) -> bool {
        self.core.fleet.host(&node).is_some_and(|host| host.is_up())
    }
}
