//! Drains ingress connections before a task stops.
//!
//! A manager stops routing new clients to the task once it applies the commit. Open connections continue until they
//! close or the drain timeout expires.
//!
//! **Invariant**: a task does not stop before this manager has applied that commit.

use std::time::Duration;

use bytes::Bytes;
use flotilla_model::{Backoff, ContainerId, ManagerId, RequestId};
use flotilla_runtime::clock;
use flotilla_state::connections;
use flotilla_transport::full;
use futures_util::future::join_all;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};

use super::Services;
use crate::agents::tracker::AgentTracker;
use crate::job_error::JobError;
use crate::leader::log::COMMIT_TIMEOUT;

/// The route, followed by a container ID, that reports whether a manager has or may open connections to the container.
pub const CONNECTIONS_PATH: &str = "/flotilla/v1/managers/connections/";
/// Timeout for a response.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the nodes to stop routing to a task.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(3);
/// The polling interval.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// Maximum response size in bytes. The body is `true` or `false`.
const MAX_RESPONSE_BYTES: usize = 16;

impl Services {
    /// Returns true if clients of this manager are, or may yet be, connected to the container of a task.
    pub fn routes_clients_to(&self, container: ContainerId) -> bool {
        self.core.cluster().accepts_connections(container) || self.ingress.is_using(container)
    }

    /// Waits until a task's container is drained. Fails if it should keep running.
    pub(super) async fn until_drained(&self, container: ContainerId) -> Result<(), JobError> {
        let committed = self
            .core
            .until_state(|cluster| !cluster.accepts_connections(container));
        let _ = tokio::time::timeout(COMMIT_TIMEOUT, committed).await;
        if self.core.cluster().accepts_connections(container) {
            return Err(JobError::Pending("the task still accepts connections"));
        }
        // The deadline changes if the service is updated or removed.
        let is_draining = || {
            let cluster = self.core.cluster();
            let until = connections::task_in(&cluster, container)
                .and_then(|task| connections::drains_until(&cluster, task));
            until.is_some_and(|until| until > clock::now())
        };
        self.until_unused(container, is_draining).await;
        Ok(())
    }

    /// Lets the connections of a routed container finish, if it is about to stop because its replacement runs on another node.
    pub(crate) async fn drain_moved(&self, request: RequestId) {
        let moved = self.core.view(|view| {
            let former = view
                .inventory
                .get(&view.cluster.tombstone(request)?.container?)?;
            let replacement = view.replacement(former).filter(|new| view.runs(new))?;
            let drain = replacement.ingress.as_ref()?.drain();
            former.state.is_up().then_some((former.id, drain))
        });
        if let Some((container, drain)) = moved {
            let began = clock::instant();
            self.until_unused(container, || clock::instant() - began < drain)
                .await;
        }
    }

    /// Waits until no ingress has a connection to a container that gets no new ones, for as long as it `is_draining`.
    pub(crate) async fn until_unused(
        &self,
        container: ContainerId,
        is_draining: impl Fn() -> bool,
    ) {
        let term = self.core.term();
        let is_routed_by_nodes = || {
            self.core
                .view(|view| term.agents.routes_to(view, container))
        };
        if self
            .core
            .view(|view| AgentTracker::may_route_to(view, container))
        {
            let _ = tokio::time::timeout(UPDATE_TIMEOUT, term.agents.until_updated()).await;
        }
        let mut pause = BACKOFF.initial;
        while is_draining()
            && (self.routes_clients_to(container)
                || is_routed_by_nodes()
                || self.any_peer_routes_to(container).await)
        {
            tokio::time::sleep(pause).await;
            pause = BACKOFF.after(pause);
        }
    }

    async fn any_peer_routes_to(&self, container: ContainerId) -> bool {
        let others = self.core.other_managers().into_iter();
        let heard = others.filter(|manager| self.core.is_peer_active(*manager));
        let requests = heard.map(|manager| self.peer_routes_to(manager, container));
        join_all(requests).await.contains(&true)
    }

    /// Queries another manager. An unresponsive one is assumed to have connections.
    async fn peer_routes_to(&self, manager: ManagerId, container: ContainerId) -> bool {
        let target = format!("{CONNECTIONS_PATH}{container}");
        let sending = async {
            let request = Request::new(full(Bytes::new()));
            let reply = self
                .core
                .send_to_manager(manager, &target, request)
                .await
                .ok()?;
            if reply.status() != StatusCode::OK {
                return Some(false);
            }
            let body = Limited::new(reply.into_body(), MAX_RESPONSE_BYTES).collect();
            serde_json::from_slice(&body.await.ok()?.to_bytes()).ok()
        };
        let response = tokio::time::timeout(TIMEOUT, sending).await;
        response.ok().flatten().unwrap_or(true)
    }
}
