//! Records an object's state before a change is forwarded to the leader. If a retry is rejected, `verdict.rs` uses it
//! to decide whether an earlier leader applied the change.
//!
//! **Invariant**: only a leader's error responses are ever replaced.

use std::time::Duration;

use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_control::Leader;
use flotilla_model::{ContainerId, Key, RequestId};
use flotilla_runtime::wait::{poll_until, wait_until};
use flotilla_transport::full;
use http::StatusCode;

use crate::Proxy;
use crate::access::changed_object;
use crate::docker::{images, networks, swarm, volumes};
use crate::failover::attempt::status_of;
use crate::failover::leader::{Outdated, catch_up};
use crate::failover::operations::{effect, is_start_or_stop, removes_from_state};
use crate::failover::verdict::{Rejection, is_inconclusive, lost_status};
use crate::forward::exchange::{Exchange, read_body};
use crate::forward::reply::{self, Outcome, Reply};

/// How long to wait for a container to leave the inventory.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a rename, stop or removal that an earlier leader may have sent to the engine.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(5);
/// The engine's default grace period before it kills a stopping container.
const DEFAULT_STOP_SECONDS: u32 = 10;
/// The interval at which a request checks whether a removal has taken effect. The object may be on any node.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The state of a change's target before the change.
#[derive(Debug, Default)]
pub(crate) struct Precondition {
    was_applicable: bool,
    /// This manager's state may have been too stale to contain the object.
    was_behind: bool,
    container: Option<ContainerId>,
    /// That container has `--rm`, or was not inspected yet. Otherwise its absence is no sign that it has run.
    may_auto_remove: bool,
    /// The placement of that container, if it has one.
    request: Option<RequestId>,
    /// The version of that placement, if the change is a rename.
    version: Option<u64>,
    /// The ID of the network that is to be removed.
    network: Option<String>,
    rollback: Option<swarm::Rollback>,
    /// The names and IDs that removing the image would report.
    removed: Option<Vec<images::Record>>,
}

impl Precondition {
    /// Records the object's state before each attempt, until the change is applicable: the object may have just been
    /// created through another manager.
    pub(crate) fn capture(&mut self, proxy: &Proxy, exchange: &Exchange, body: &[u8]) {
        use Operation as O;
        if self.was_applicable {
            return;
        }
        let operation = exchange.route.operation;
        let caller = &exchange.peer.caller;
        // Another owner's object must make no difference to the response.
        let Some(name) = &changed_object(proxy, caller, operation, exchange.name()) else {
            return;
        };
        let is_member = || networks::membership_of(proxy, caller, operation, name, body);
        self.was_applicable = match operation {
            O::NetworkRemove => {
                self.network = networks::id_of(proxy, name);
                networks::is_known(proxy, name)
            }
            O::NetworkConnect => is_member() == Some(false),
            O::NetworkDisconnect => is_member() == Some(true),
            O::VolumeRemove => volumes::is_known(proxy, name),
            O::ServiceRemove | O::NodeRemove | O::SecretRemove | O::ConfigRemove => {
                swarm::is_known(proxy, operation, name)
            }
            O::SwarmLeave => proxy.manager.cluster().swarm().is_some(),
            O::ServiceUpdate => {
                self.rollback = swarm::Rollback::from_request(proxy, exchange, name);
                self.rollback.is_some()
            }
            O::ImageRemove => {
                self.removed = images::would_remove(proxy, name);
                self.removed.is_some()
            }
            _ => effect(operation).is_some() && self.record_container(proxy, operation, name),
        };
    }

    /// Catches up with the leader before removing an unknown object, which may be unknown only locally, and before
    /// retrying a rename or stop that an earlier leader may have begun. Fails if the attempt has to wait.
    pub(crate) async fn catch_up(
        &mut self,
        proxy: &Proxy,
        operation: Operation,
        is_repeated: bool,
        leader: Leader,
    ) -> Result<(), Outdated> {
        let is_follower = matches!(leader, Leader::Other(_));
        let may_be_behind = !self.was_applicable && is_follower && removes_from_state(operation);
        let is_recorded = self.version.is_some() || self.stopped_placement(operation).is_some();
        let may_have_begun = is_recorded && is_repeated && leader != Leader::Nobody;
        if !may_be_behind && !may_have_begun {
            return Ok(());
        }
        let caught_up = tokio::select! {
            biased;
            () = proxy.manager.core.until_leader_changes(leader) => return Err(Outdated::NoLeader),
            caught_up = catch_up(proxy) => caught_up,
        };
        if may_have_begun {
            return caught_up;
        }
        self.was_behind |= caught_up.is_err();
        Ok(())
    }

    /// Returns true if an earlier attempt at a rename may have reserved the name, and so may have been sent to the
    /// engine.
    pub(crate) fn is_rename_begun(&self, proxy: &Proxy, exchange: &Exchange) -> bool {
        let versions = self.version.zip(self.current_version(proxy));
        exchange.attempt.is_repeated && versions.is_some_and(|(before, now)| before != now)
    }

    /// Waits for the outcome of a rename that has begun. It is not sent again: the first request could arrive after the
    /// second was acknowledged, and undo a later rename.
    pub(crate) async fn wait_for_rename(self, proxy: &Proxy, exchange: Exchange) -> Outcome {
        let request = self.request;
        let query = exchange.query()?;
        let new = query.text("name").trim_start_matches('/');
        let committed = proxy.manager.core.until_state(|cluster| {
            let placement = request.and_then(|request| cluster.placement(request));
            placement.is_some_and(|placement| placement.name == new)
        });
        let renamed = async {
            committed.await;
            proxy.manager.containers.refresh_named(new).await
        };
        match tokio::time::timeout(OUTCOME_TIMEOUT, renamed).await {
            Ok(Ok(())) => Ok(reply::status(StatusCode::NO_CONTENT)),
            _ => Err(ApiError::unavailable(
                "the leader changed during this rename, which may still take effect",
            )),
        }
    }

    /// Returns true if an earlier attempt at a stop or kill may have been sent to the engine, and has not taken effect
    /// yet.
    pub(crate) fn is_stop_pending(&self, proxy: &Proxy, operation: Operation) -> bool {
        let cluster = proxy.manager.cluster();
        let request = self.stopped_placement(operation);
        let placement = request.and_then(|request| cluster.placement(request));
        placement.is_some_and(|placement| placement.restarts.is_stopped)
    }

    /// Waits until a pending stop has taken effect. It must not be retried before: the first request could arrive after
    /// the second was acknowledged, and undo a later start. `requested` is the client's stop timeout in seconds.
    pub(crate) async fn wait_for_stop(
        &self,
        proxy: &Proxy,
        operation: Operation,
        requested: Option<u32>,
    ) -> Result<(), ApiError> {
        let container = self.container.and_then(|id| proxy.fleet.inventory.get(&id));
        let configured = container.and_then(|it| it.details.as_ref()?.stop_timeout);
        let seconds = requested.or(configured).unwrap_or(DEFAULT_STOP_SECONDS);
        let timeout = Duration::from_secs(seconds.into()) + OUTCOME_TIMEOUT;
        let stopped = proxy
            .manager
            .core
            .until_state(|_| !self.is_stop_pending(proxy, operation));
        tokio::time::timeout(timeout, stopped).await.map_err(|_| {
            ApiError::unavailable(
                "the leader changed during this stop, which may still take effect: try again",
            )
        })
    }

    fn stopped_placement(&self, operation: Operation) -> Option<RequestId> {
        use Operation as O;
        self.request
            .filter(|_| matches!(operation, O::ContainerStop | O::ContainerKill))
    }

    fn current_version(&self, proxy: &Proxy) -> Option<u64> {
        Some(proxy.manager.cluster().placement(self.request?)?.version)
    }

    /// Records the container. Returns true if the operation would affect it.
    fn record_container(&mut self, proxy: &Proxy, operation: Operation, name: &str) -> bool {
        let Ok((_, container)) = proxy.container(name) else {
            // The leader may reach a node that this manager does not, or have seen the container earlier.
            let placement = proxy.manager.view(|view| {
                let last_known = view.last_known(name).map(|(_, placement)| placement);
                last_known.or_else(|| view.recorded(name).filter(|it| it.container.is_some()))
            });
            self.request = placement.map(|placement| placement.request);
            return operation == Operation::ContainerRemove && self.request.is_some();
        };
        self.container = Some(container.id);
        self.may_auto_remove = container.details.as_ref().is_none_or(|it| it.auto_remove);
        self.request = proxy.manager.containers.create_request_of(&container);
        if operation == Operation::ContainerRename {
            self.version = self.current_version(proxy);
        }
        match operation {
            Operation::ContainerPause => !container.state.is_paused(),
            Operation::ContainerUnpause => container.state.is_paused(),
            _ => true,
        }
    }

    /// Returns true if the container is gone and a new one has its name. A retried request must not reach the new one.
    pub(crate) fn is_name_reused(&self, proxy: &Proxy, exchange: &Exchange) -> bool {
        let Some(id) = self.container.filter(|_| exchange.attempt.is_repeated) else {
            return false;
        };
        // The ID of a rescheduled container still resolves, to its replacement.
        let is_gone = |error: ApiError| error.status == StatusCode::NOT_FOUND;
        let named = proxy.container(exchange.name());
        named.is_ok_and(|(_, container)| container.id != id)
            && proxy.container(&id.to_string()).is_err_and(is_gone)
    }

    /// Makes a retried removal refer to its network by ID, so that it cannot reach a new network with the same name.
    pub(crate) fn by_id(&self, mut exchange: Exchange) -> Exchange {
        let Some(id) = self
            .network
            .clone()
            .filter(|_| exchange.attempt.is_repeated)
        else {
            return exchange;
        };
        let path = exchange.route.operation.target(&[&id]);
        if let Ok(uri) = format!("/v{}{path}", exchange.version).parse() {
            *exchange.request.uri_mut() = uri;
            exchange.route.name = id;
        }
        exchange
    }

    /// Replaces a retry's error with the lost response if an earlier leader applied the change.
    pub(crate) async fn respond(
        self,
        proxy: &Proxy,
        exchange: Exchange,
        mut outcome: Outcome,
    ) -> Outcome {
        let operation = exchange.route.operation;
        let status = status_of(&outcome);
        if status < StatusCode::BAD_REQUEST {
            return outcome;
        }
        let is_reflected = match is_start_or_stop(operation) {
            true => {
                status == StatusCode::NOT_FOUND
                    && self.may_auto_remove
                    && !still_exists(proxy, self.container).await
            }
            false => self.is_reflected(proxy, &exchange),
        };
        let message = &message_of(&mut outcome, exchange.max_body).await;
        let rejection = Rejection {
            status,
            message,
            was_applicable: self.was_applicable,
            was_behind: self.was_behind,
            is_reflected,
        };
        let unknown = || Err(unknown_outcome(message));
        let lost_status = lost_status(operation, rejection);
        if lost_status.is_some() {
            let name = exchange.name().to_owned();
            let removed = poll_until(POLL_INTERVAL, || !self.remains(proxy, operation, &name));
            if tokio::time::timeout(OUTCOME_TIMEOUT, removed)
                .await
                .is_err()
            {
                return unknown();
            }
        }
        match (lost_status, operation) {
            (None, _) if is_inconclusive(operation, rejection) => unknown(),
            (Some(_), Operation::ContainerRename) if self.lacks_new_name(proxy, &exchange) => {
                unknown()
            }
            (None, _) => outcome,
            (Some(status), Operation::ContainerRemove) if let Some(request) = self.request => {
                let released = proxy.manager.containers.wait_until_released(request).await;
                released.map_err(reply::from_manager)?;
                Ok(reply::status(status))
            }
            (Some(_), Operation::ImageRemove) => reply::ok_json(&self.removed),
            (Some(status), Operation::ServiceUpdate) => {
                Ok(reply::json(status, r#"{"Warnings":[]}"#))
            }
            (Some(status), _) => Ok(reply::status(status)),
        }
    }

    /// Returns true if this manager still lists the object of a removal. The leader's 404 proves nothing then: unless
    /// the object is in the state, a leader knows it only from its node's lists, which it may not have read.
    fn remains(&self, proxy: &Proxy, operation: Operation, name: &str) -> bool {
        match operation {
            Operation::NetworkRemove => {
                networks::is_known(proxy, self.network.as_deref().unwrap_or(name))
            }
            Operation::VolumeRemove => volumes::is_known(proxy, name),
            Operation::ImageRemove => images::would_remove(proxy, name).is_some(),
            Operation::ContainerRemove => {
                let unmanaged = self.container.filter(|_| self.request.is_none());
                unmanaged.is_some_and(|id| proxy.fleet.inventory.get(&id).is_some())
            }
            _ => false,
        }
    }

    /// Returns true if the rename is not complete in the state. Then it may be reverted, or the old name may stay
    /// taken.
    fn lacks_new_name(&self, proxy: &Proxy, exchange: &Exchange) -> bool {
        let cluster = proxy.manager.cluster();
        let placement = self.request.and_then(|request| cluster.placement(request));
        let (Some(placement), Ok(query)) = (placement, exchange.query()) else {
            return false;
        };
        let new = query.text("name").trim_start_matches('/');
        placement.name != new
    }

    fn is_reflected(&self, proxy: &Proxy, exchange: &Exchange) -> bool {
        let cluster = proxy.manager.cluster();
        match exchange.route.operation {
            Operation::ContainerRename => has_new_name(proxy, self.container, exchange),
            Operation::SwarmLeave => cluster.swarm().is_none(),
            _ => self
                .rollback
                .as_ref()
                .is_some_and(|it| it.is_done(&cluster)),
        }
    }
}

/// Maps a conflict on a retried admin API change to an unknown outcome: it may conflict with its own first attempt.
pub(crate) async fn unknown_if_conflict(reply: Reply, max_body: usize) -> Reply {
    if reply.status() != StatusCode::CONFLICT {
        return reply;
    }
    let message = message_of(&mut Ok(reply), max_body).await;
    reply::error(&unknown_outcome(&message))
}

/// Returns the error for a request whose retry was rejected for a reason that proves nothing about the first attempt.
fn unknown_outcome(rejection: &str) -> ApiError {
    ApiError::unavailable(format!(
        "the leader changed during this request, which may have taken effect; the retry was refused: {rejection}"
    ))
}

/// Returns an error response's message without consuming its body.
async fn message_of(outcome: &mut Outcome, max: usize) -> String {
    let reply = match outcome {
        Ok(reply) => reply,
        Err(error) => return error.message.clone(),
    };
    let body = read_body(reply.body_mut(), max).await.unwrap_or_default();
    *reply.body_mut() = full(body.clone());
    match Json::parse(&body) {
        Ok(error) => error.text_of("message").into_owned(),
        Err(_) => String::from_utf8_lossy(&body).into_owned(),
    }
}

/// Returns true if the container of a rename has its new name.
fn has_new_name(proxy: &Proxy, container: Option<ContainerId>, exchange: &Exchange) -> bool {
    let Ok(query) = exchange.query() else {
        return false;
    };
    let new = query.text("name").trim_start_matches('/');
    let container = container.and_then(|container| proxy.fleet.inventory.get(&container));
    container.is_some_and(|container| container.name() == new)
}

/// Waits briefly for a container to leave the inventory. Returns true if it remains.
async fn still_exists(proxy: &Proxy, container: Option<ContainerId>) -> bool {
    let Some(container) = container else {
        return false;
    };
    let inventory = &proxy.fleet.inventory;
    let gone = wait_until(
        || inventory.changes().next_of(vec![Key::Container(container)]),
        || inventory.get(&container).is_none(),
    );
    tokio::time::timeout(REMOVAL_TIMEOUT, gone).await.is_err()
}
