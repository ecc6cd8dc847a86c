//! Resumes a create that an earlier leader began for the same request.
//!
//! Each attempt has its own ID, derived from the request ID.
//!
//! **Invariant**: a request creates one container, however many leaders handle it.

use std::time::{Duration, Instant};

use flotilla_engine::EngineReply;
use flotilla_model::{ContainerId, Placement, RequestId};
use flotilla_planner::scheduler::CreateInput;
use flotilla_runtime::clock;
use http::{HeaderMap, StatusCode};
use raft_store::ProposeError;

use super::Containers;
use crate::containers::create::Created;
use crate::leader::log::COMMIT_TIMEOUT;
use crate::{Error, Leader};

/// How long a retried request waits for the outcome of the original. Its node may have to resync first.
pub(crate) const OUTCOME_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before a create tries again to take its name from an earlier attempt's container.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Returns the ID for the attempt with this number.
pub(crate) fn id_of_attempt(request: RequestId, number: u8) -> RequestId {
    let mut bytes = *request.as_bytes();
    bytes[15] = bytes[15].wrapping_add(number);
    RequestId::from_bytes(bytes)
}

/// Returns true if `id` is that of an attempt for this request.
fn is_attempt_of(request: RequestId, id: RequestId) -> bool {
    request.as_bytes()[..15] == id.as_bytes()[..15]
}

impl Containers {
    /// Waits until the state shows all that is in this leader's log. After a full disk that may include the reservation of an
    /// earlier attempt, which would hold the name of a create that was refused meanwhile.
    pub(super) async fn until_log_is_applied(&self) -> Result<(), Error> {
        let last = self.core.store.status().borrow().last;
        let applied = self
            .core
            .store
            .at_least(last, clock::deadline(COMMIT_TIMEOUT));
        tokio::select! {
            biased;
            applied = applied => applied.map(drop).map_err(|_| Error::Commit(ProposeError::Unknown)),
            () = self.core.until_leader_changes(Leader::Me) => Err(Error::Commit(ProposeError::NotLeader { hint: None })),
        }
    }

    /// Returns the container that an earlier leader has created for this request, or the number of the next attempt.
    pub(super) async fn resume_create(&self, input: &CreateInput<'_>) -> Result<Created, u8> {
        if !input.is_repeated {
            return Err(0);
        }
        let deadline = clock::deadline(OUTCOME_TIMEOUT);
        for number in 0..=u8::MAX {
            let request = id_of_attempt(input.request, number);
            // Reconciliation either finds the container or releases the reservation.
            let decided = self.core.until_state(|cluster| {
                let placement = cluster.placement(request);
                placement.is_none_or(|placement| placement.container.is_some())
            });
            let _ = tokio::time::timeout_at(deadline.into(), decided).await;
            let cluster = self.core.cluster();
            if let Some(placement) = cluster.placement(request) {
                return self.created_before(placement).ok_or(number.wrapping_add(1));
            }
            if cluster.tombstone(request).is_none() {
                return Err(number);
            }
        }
        Err(0)
    }

    /// Waits briefly if the name is held by an abandoned attempt of this create that completed late and is about to be
    /// removed. Returns false if another container has the name.
    pub(super) async fn is_held_by_late_create(
        &self,
        input: &CreateInput<'_>,
        holder: Option<ContainerId>,
        deadline: Instant,
    ) -> bool {
        let Some(holder) = holder else {
            return false;
        };
        let seen = self.core.fleet.inventory.get(&holder);
        let request = seen.map(|holder| holder.request);
        let is_own = request.is_none_or(|request| {
            request.is_some_and(|request| is_attempt_of(input.request, request))
        });
        // If it is not seen, it was removed since the name was looked up.
        let is_leaving = is_own && self.core.cluster().placement_of(holder).is_none();
        let is_late = is_leaving && clock::instant() < deadline;
        if is_late {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        is_late
    }

    /// Turns a name conflict into success if the holder is an earlier attempt's container, kept because another client
    /// used it.
    pub(super) fn accept_own_conflict(
        &self,
        input: &CreateInput<'_>,
        error: Error,
    ) -> Result<Created, Error> {
        let cluster = self.core.cluster();
        let own = match &error {
            Error::NameInUse { holder, .. } => holder.and_then(|id| cluster.placement_of(id)),
            _ => None,
        };
        let own = own.filter(|own| is_attempt_of(input.request, own.request));
        let created = own.and_then(|own| self.created_before(own));
        created.ok_or_else(|| self.timeout_if_undecided(input, error))
    }

    /// Turns a name conflict into a timeout if an earlier attempt has the name on a node that is unresponsive, by its
    /// reservation or by a late container that could not be removed.
    fn timeout_if_undecided(&self, input: &CreateInput<'_>, error: Error) -> Error {
        let Error::NameInUse { name, holder } = &error else {
            return error;
        };
        let cluster = self.core.cluster();
        let attempt = match holder {
            Some(id) => {
                let container = self.core.fleet.inventory.get(id);
                container.and_then(|container| Some((container.request?, container.host.id)))
            }
            None => {
                let placement = cluster.placement_named(name);
                placement.map(|placement| (placement.request, placement.node))
            }
        };
        let own = attempt.filter(|(request, _)| is_attempt_of(input.request, *request));
        let host = own.and_then(|(_, node)| self.core.fleet.host(&node));
        host.map_or(error, |host| host.timeout_error(OUTCOME_TIMEOUT).into())
    }

    /// Fails if the attempt before `next` still has a reservation and no container. Its engine may have created one, and without a
    /// name nothing else would prevent a second.
    pub(super) fn expect_decided(&self, input: &CreateInput<'_>, next: u8) -> Result<(), Error> {
        let Some(last) = next.checked_sub(1).filter(|_| input.name.is_none()) else {
            return Ok(());
        };
        let cluster = self.core.cluster();
        let placement = cluster.placement(id_of_attempt(input.request, last));
        let undecided = placement.filter(|placement| placement.container.is_none());
        match undecided.and_then(|placement| self.core.fleet.host(&placement.node)) {
            Some(host) => Err(host.timeout_error(OUTCOME_TIMEOUT).into()),
            None => Ok(()),
        }
    }

    /// Returns the response to a create whose container exists.
    fn created_before(&self, placement: &Placement) -> Option<Created> {
        let container = placement.container?;
        let node = self.core.fleet.host(&placement.node)?;
        let body = format!("{{\"Id\":\"{container}\",\"Warnings\":[]}}\n");
        Some(Created {
            node_id: placement.node,
            node: node.info.name.clone(),
            ports: placement.ports.clone(),
            ingress: placement.ingress.clone(),
            reply: EngineReply {
                status: StatusCode::CREATED,
                headers: HeaderMap::from_iter([(
                    http::header::CONTENT_TYPE,
                    http::HeaderValue::from_static("application/json"),
                )]),
                body: body.into(),
            },
            warning: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_belong_to_their_request() {
        let request = RequestId::from_bytes([0xff; 16]);
        for number in [0, 1, u8::MAX] {
            assert!(is_attempt_of(request, id_of_attempt(request, number)));
        }
        assert!(!is_attempt_of(request, RequestId::from_bytes([1; 16])));
    }
}
