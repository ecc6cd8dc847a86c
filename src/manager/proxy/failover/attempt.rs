//! Identifies requests across leader changes, so that the next leader recognises a retry.
//!
//! **Invariant**: a client that sent a request once gets the response to a change applied once.

use api_compat::protocol::error::ApiError;
use flotilla_control::Error;
use flotilla_model::{Caller, RequestId};
use flotilla_state::Refusal;
use http::{HeaderMap, HeaderValue, StatusCode};

use crate::forward::exchange::Peer;
use crate::forward::reply::Outcome;

/// Header with the original caller.
const CALLER: &str = "flotilla-caller";

/// The header with the ID of the request.
const REQUEST: &str = "flotilla-request";

/// The header of a request that an earlier leader may have executed.
const REPEATED: &str = "flotilla-repeated";

/// The ID of a request, and whether it may have been executed before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The ID, which stays the same when the request is retried.
    pub(crate) request: RequestId,
    /// True if an earlier leader may have executed it.
    pub(crate) is_repeated: bool,
}

impl Attempt {
    /// Returns the first attempt of a client's request.
    pub(crate) fn first(request: RequestId) -> Self {
        Self {
            request,
            is_repeated: false,
        }
    }

    /// Reads the attempt from a forwarding manager's headers. Other clients get the ID `new`.
    pub(crate) fn of(headers: &HeaderMap, peer: &Peer, new: RequestId) -> Self {
        Self {
            request: Self::forwarded_id(headers, peer).unwrap_or(new),
            is_repeated: peer.is_manager() && headers.contains_key(REPEATED),
        }
    }

    /// Returns the ID of a request that another manager has forwarded.
    pub(crate) fn forwarded_id(headers: &HeaderMap, peer: &Peer) -> Option<RequestId> {
        let id = headers.get(REQUEST).filter(|_| peer.is_manager())?;
        id.to_str().ok()?.parse().ok()
    }

    /// Treats a version conflict on a retried update as success if the object already matches the request: an earlier
    /// leader applied it.
    pub(crate) fn updated(
        self,
        result: Result<(), Error>,
        matches_request: bool,
    ) -> Result<(), Error> {
        match result {
            Err(Error::Refused(Refusal::OutOfSequence)) if self.is_repeated && matches_request => {
                Ok(())
            }
            result => result,
        }
    }

    /// Adds the headers that identify the request and its caller to the leader.
    pub(crate) fn put(self, headers: &mut HeaderMap, caller: &Caller) {
        put_caller(headers, caller);
        if let Ok(request) = HeaderValue::try_from(self.request.to_string()) {
            headers.insert(REQUEST, request);
        }
        headers.remove(REPEATED);
        if self.is_repeated {
            headers.insert(REPEATED, HeaderValue::from_static("1"));
        }
    }
}

/// Names the caller in a request for another manager. Without that, the request would have a manager's rights.
pub(crate) fn put_caller(headers: &mut HeaderMap, caller: &Caller) {
    // JSON leaves one character unescaped that a header cannot have.
    let caller = serde_json::to_string(caller)
        .unwrap_or_default()
        .replace('\u{7f}', "\\u007f");
    let caller = HeaderValue::from_bytes(caller.as_bytes());
    headers.insert(CALLER, caller.unwrap_or(HeaderValue::from_static("")));
}

/// Makes a manager's request that of the caller that it names.
pub(crate) fn take_caller(headers: &HeaderMap, peer: &mut Peer) -> Result<(), ApiError> {
    if let Some(caller) = headers.get(CALLER).filter(|_| peer.is_manager()) {
        let unreadable =
            |error| ApiError::internal(format!("the forwarded caller cannot be read: {error}"));
        peer.caller = serde_json::from_slice(caller.as_bytes()).map_err(unreadable)?;
    }
    Ok(())
}

/// Returns true if the responding manager is no longer the leader.
pub(crate) fn is_not_leader(outcome: &Outcome) -> bool {
    status_of(outcome) == StatusCode::MISDIRECTED_REQUEST
}

/// Converts the internal not-leader error to a 503, unless the peer is a manager.
pub(crate) fn for_client(error: ApiError, is_from_manager: bool) -> ApiError {
    if error.status != StatusCode::MISDIRECTED_REQUEST || is_from_manager {
        return error;
    }
    ApiError::unavailable(format!("the change was not committed: {}", error.message))
}

/// Returns the status of a response or an error.
pub(crate) fn status_of(outcome: &Outcome) -> StatusCode {
    match outcome {
        Ok(reply) => reply.status(),
        Err(error) => error.status,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::cross_origin::Transport;
    use flotilla_model::ManagerId;

    #[test]
    fn retried_update_does_not_conflict_with_itself() {
        let succeeds = |refusal, is_repeated, matches_request| {
            let request = RequestId::from_bytes([1; 16]);
            let attempt = Attempt {
                request,
                is_repeated,
            };
            attempt
                .updated(Err(Error::Refused(refusal)), matches_request)
                .is_ok()
        };
        assert!(succeeds(Refusal::OutOfSequence, true, true));
        assert!(!succeeds(Refusal::OutOfSequence, true, false));
        assert!(!succeeds(Refusal::OutOfSequence, false, true));
        assert!(!succeeds(Refusal::NoSwarm, true, true));
    }

    #[test]
    fn attempt_round_trips_through_headers() {
        let request = |number| RequestId::from_bytes([number; 16]);
        let manager = || Peer::manager(ManagerId::from_bytes([1; 16]));
        let caller = Caller {
            role: flotilla_model::ClientRole::Viewer,
            ..Caller::admin("zoë\u{7f}".to_owned())
        };
        let mut headers = HeaderMap::new();
        for is_repeated in [true, false] {
            let attempt = Attempt {
                request: request(5),
                is_repeated,
            };
            attempt.put(&mut headers, &caller);
            let mut peer = manager();
            assert_eq!(Attempt::of(&headers, &peer, request(6)), attempt);
            take_caller(&headers, &mut peer).unwrap();
            assert_eq!(peer.caller, caller);
        }
        // These headers are ignored from ordinary clients.
        let mut client = Peer::new(manager().caller, String::new(), Transport::Unix);
        let attempt = Attempt::of(&headers, &client, request(6));
        assert_eq!(attempt, Attempt::first(request(6)));
        take_caller(&headers, &mut client).unwrap();
        assert_ne!(client.caller, caller);
        headers.insert(
            CALLER,
            HeaderValue::from_static(r#"{"identity":"a","realm":0,"role":"new"}"#),
        );
        assert!(take_caller(&headers, &mut manager()).is_err());
    }
}
