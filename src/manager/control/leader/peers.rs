//! Requests to other managers, including commands that are forwarded to the leader.
//!
//! Managers use HTTP over mutually authenticated connections.
//!
//! **Invariant**: a command that is forwarded repeatedly takes effect once, because it keeps its request ID.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;
use flotilla_engine::Client;
use flotilla_model::{Caller, ManagerId, RequestId};
use flotilla_planner::scheduler::Shared;
use flotilla_runtime::clock;
use flotilla_runtime::wait::{next, wait_until};
use flotilla_state::{Change, Command};
use flotilla_transport::{PeerDialer, full};
use futures_util::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use raft_store::{MemberId, ProposeError};
use serde::{Deserialize, Serialize};

use super::Core;
use crate::Error;
use crate::leader::log::{COMMIT_TIMEOUT, Proposal};

/// The route for forwarding a command to the leader.
pub const COMMANDS_PATH: &str = "/flotilla/v1/managers/commands";
/// The route for reporting a Compose project's shared networks and volumes to the leader.
pub const HINTS_PATH: &str = "/flotilla/v1/managers/hints";
/// The response header with a manager's applied log index.
pub const APPLIED: &str = "flotilla-applied";
/// The delay before the next attempt to find the leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum size of a command's outcome in bytes.
const OUTCOME_BYTES: usize = 1 << 20;

tokio::task_local! {
    /// Set while a change is handled that another manager has forwarded.
    static FORWARDED: ();
}

/// Handles a change that another manager has forwarded. That manager repeats it at the next leader, so this one does not pass the
/// client's commands on if it loses the leadership: they could take effect after the client has its response.
pub fn as_forwarded<F: Future>(handling: F) -> impl Future<Output = F::Output> {
    FORWARDED.scope((), handling)
}

/// The connections to other managers.
#[derive(Debug)]
pub(crate) struct Peers {
    managers: Arc<dyn PeerDialer>,
    clients: DashMap<ManagerId, Arc<Client>>,
}

impl Peers {
    pub(crate) fn new(managers: Arc<dyn PeerDialer>) -> Self {
        Self {
            managers,
            clients: DashMap::new(),
        }
    }

    /// Returns the newest feature level that all managers understand.
    pub(crate) fn feature_level(&self) -> u32 {
        self.managers.feature_level()
    }

    pub(crate) fn addresses(&self) -> Vec<Ipv4Addr> {
        self.managers.addresses()
    }

    fn client(&self, manager: ManagerId) -> Arc<Client> {
        let client = self.clients.entry(manager).or_insert_with(|| {
            let name = "manager".parse().expect("a valid name");
            Arc::new(Client::new(name, Arc::clone(&self.managers).dial(manager)))
        });
        Arc::clone(&client)
    }
}

/// The leader as known to this manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leader {
    /// This manager.
    Me,
    /// Another one.
    Other(ManagerId),
    /// No leader: an election is in progress, or quorum is lost.
    Nobody,
}

/// A command forwarded to the leader.
#[derive(Debug, Serialize, Deserialize)]
struct ForwardedCommand {
    request: RequestId,
    caller: Caller,
    command: Command,
}

impl Core {
    /// Returns the current leader.
    pub fn leader(&self) -> Leader {
        let status = self.store.status();
        let status = status.borrow();
        match status.leader {
            Some(leader) if leader == status.member => Leader::Me,
            Some(leader) => Leader::Other(ManagerId::from_bytes(leader.0)),
            None => Leader::Nobody,
        }
    }

    /// Returns the managers' addresses. No container subnet may contain one.
    pub fn manager_addresses(&self) -> Vec<Ipv4Addr> {
        self.others.addresses()
    }

    /// Returns the managers besides this one.
    pub fn other_managers(&self) -> Vec<ManagerId> {
        let status = self.store.status();
        let status = status.borrow();
        let others = status.members.keys().filter(|id| **id != status.member);
        others.map(|id| ManagerId::from_bytes(id.0)).collect()
    }

    /// Waits until the leader differs from `leader`.
    pub async fn until_leader_changes(&self, leader: Leader) {
        wait_until(|| next(self.store.status()), || self.leader() != leader).await;
    }

    /// Sends a request to another manager.
    pub async fn send_to_manager(
        &self,
        manager: ManagerId,
        target: &str,
        request: Request<flotilla_transport::Body>,
    ) -> Result<Response<Incoming>, flotilla_engine::Error> {
        self.others
            .client(manager)
            .send_unversioned(target, request)
            .await
    }

    /// Waits until this manager has applied the log index in a peer's response.
    pub async fn catch_up_with(&self, reply: &Response<impl Sized>) {
        let index = reply.headers().get(APPLIED);
        let index = index.and_then(|index| index.to_str().ok()?.parse().ok());
        if let Some(index) = index {
            let deadline = clock::deadline(COMMIT_TIMEOUT);
            // Without a leader the state may lag. The client gets its response regardless.
            let _ = self.store.at_least(index, deadline).await;
        }
    }

    /// Records that the client of a Compose project looked up a network or volume that it may share with others. With `None`, it
    /// has listed the project's own volumes.
    pub fn record_lookup(&self, group: &str, shared: Option<Shared>) {
        if let Leader::Other(leader) = self.leader() {
            return self.forward_hint(leader, group, shared.as_ref());
        }
        self.schedule(|scheduler, view| match shared {
            Some(shared) => scheduler.hints.record_lookup(view, group, shared),
            None => scheduler.plans.record(group, view.now),
        });
    }

    /// Sends a Compose project's placement hint to the leader in the background, ahead of the project's first
    /// container.
    fn forward_hint(&self, leader: ManagerId, group: &str, shared: Option<&Shared>) {
        let Ok(hint) = serde_json::to_vec(&(group, shared)) else {
            return;
        };
        let mut request = Request::new(full(hint));
        *request.method_mut() = Method::POST;
        let client = self.others.client(leader);
        let hinting = async move {
            if let Err(error) = client.send_unversioned(HINTS_PATH, request).await {
                tracing::debug!(%error, "failed to forward a placement hint");
            }
        };
        self.tasks.spawn(tracing::debug_span!("hint"), hinting);
    }

    /// Records a placement hint from another manager.
    pub fn take_hint(&self, body: &[u8]) -> Result<(), Error> {
        let (group, shared): (String, Option<Shared>) = serde_json::from_slice(body)
            .map_err(|error| Error::Conflict(format!("the hint cannot be read: {error}")))?;
        // A former leader does not forward the hint again.
        if self.leader() == Leader::Me {
            self.record_lookup(&group, shared);
        }
        Ok(())
    }

    /// Returns the index of the last command that the state shows.
    pub fn applied(&self) -> u64 {
        self.store.applied()
    }

    /// Commits, through the leader, a command that needs no decision.
    pub(super) fn commit_at_leader(
        &self,
        proposal: Proposal,
    ) -> BoxFuture<'_, Result<Change, Error>> {
        Box::pin(async move {
            let passed_on = ForwardedCommand {
                request: proposal.request,
                caller: proposal.caller.clone(),
                command: proposal.command.clone(),
            };
            let body = Bytes::from(serde_json::to_vec(&passed_on).map_err(Error::Outcome)?);
            let deadline = clock::deadline(COMMIT_TIMEOUT);
            let is_forwarded =
                FORWARDED.try_with(|_| ()).is_ok() && proposal.caller != Caller::manager(self.me);
            loop {
                let outcome = match self.leader() {
                    Leader::Other(_) | Leader::Nobody if is_forwarded => {
                        return Err(Error::Commit(ProposeError::NotLeader { hint: None }));
                    }
                    Leader::Me => match self.term().log.commit(proposal.clone()).await {
                        Err(Error::Commit(ProposeError::NotLeader { .. })) => None,
                        outcome => return outcome,
                    },
                    Leader::Other(leader) => tokio::select! {
                        biased;
                        outcome = self.outcome_at(leader, &body) => outcome,
                        () = self.until_leader_changes(Leader::Other(leader)) => None,
                    },
                    Leader::Nobody => None,
                };
                if let Some(outcome) = outcome {
                    let outcome = flotilla_state::read_outcome(&outcome).map_err(Error::Outcome)?;
                    return outcome.map_err(Error::Refused);
                }
                if clock::instant() >= deadline {
                    return Err(Error::Commit(ProposeError::NotLeader { hint: None }));
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        })
    }

    /// Forwards a command and returns its outcome, or `None` if the commit failed or was not confirmed.
    async fn outcome_at(&self, leader: ManagerId, body: &Bytes) -> Option<Bytes> {
        let mut request = Request::new(full(body.clone()));
        *request.method_mut() = Method::POST;
        let reply = self.send_to_manager(leader, COMMANDS_PATH, request).await;
        let reply =
            reply.inspect_err(|error| tracing::debug!(%error, "the leader did not respond"));
        let reply = reply
            .ok()
            .filter(|reply| reply.status() == StatusCode::OK)?;
        self.catch_up_with(&reply).await;
        let body = Limited::new(reply.into_body(), OUTCOME_BYTES).collect();
        Some(body.await.ok()?.to_bytes())
    }

    /// Commits a command that another manager has forwarded, and returns its logged outcome.
    pub async fn commit_forwarded(&self, body: &[u8]) -> Result<flotilla_state::Outcome, Error> {
        let ForwardedCommand {
            request,
            caller,
            command,
        } = serde_json::from_slice(body)
            .map_err(|error| Error::Conflict(format!("the command cannot be read: {error}")))?;
        let proposal = Proposal::new(request, caller, command);
        match self.term().log.commit(proposal).await {
            Ok(change) => Ok(Ok(change)),
            Err(Error::Refused(refusal)) => Ok(Err(refusal)),
            Err(error) => Err(error),
        }
    }

    /// Returns true if this leader has recently heard from the manager.
    pub(crate) fn is_peer_active(&self, manager: ManagerId) -> bool {
        let status = self.store.status();
        let status = status.borrow();
        let peer = status.members.get(&MemberId(*manager.as_bytes()));
        peer.is_some_and(|peer| peer.heard)
    }
}
