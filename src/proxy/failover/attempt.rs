//! Requests that are repeated because the manager that led was lost: how the next one recognises them, and what their client is
//! told.
//!
//! **Invariant**: a client that asked once gets the answer of a change that was made once.

use api_compat::error::ApiError;
use flotilla_control::Error;
use flotilla_model::{Caller, RequestId};
use flotilla_state::Refusal;
use http::{HeaderMap, HeaderValue, StatusCode};

use crate::forward::exchange::Peer;
use crate::forward::reply::Outcome;

/// The header with the caller, from the manager that it asked.
const CALLER: &str = "flotilla-caller";

/// The header with the id of the request.
const REQUEST: &str = "flotilla-request";

/// The header of a request that an earlier leader may have carried out.
const REPEATED: &str = "flotilla-repeated";

/// The id of a request, and whether it may have been carried out before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The id, which stays the same when the request is repeated.
    pub(crate) request: RequestId,
    /// True if an earlier leader may have carried it out.
    pub(crate) is_repeated: bool,
}

impl Attempt {
    /// The first attempt of a client's request.
    pub(crate) fn first(request: RequestId) -> Self {
        Self {
            request,
            is_repeated: false,
        }
    }

    /// Reads the headers of a manager that passes a request on, and sets the caller. Other clients get the id `new`.
    pub(crate) fn of(headers: &HeaderMap, peer: &mut Peer, new: RequestId) -> Self {
        if !peer.is_manager() {
            return Self::first(new);
        }
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        if let Some(caller) = headers
            .get(CALLER)
            .and_then(|caller| serde_json::from_slice(caller.as_bytes()).ok())
        {
            peer.caller = caller;
        }
        Self {
            request: text(REQUEST).and_then(|id| id.parse().ok()).unwrap_or(new),
            is_repeated: headers.contains_key(REPEATED),
        }
    }

    /// The result of an update that names a version. A repeated one is out of sequence if an earlier leader has carried it out;
    /// the object is as asked then.
    pub(crate) fn updated(self, result: Result<(), Error>, is_as_asked: bool) -> Result<(), Error> {
        match result {
            Err(Error::Refused(Refusal::OutOfSequence)) if self.is_repeated && is_as_asked => {
                Ok(())
            }
            result => result,
        }
    }

    /// Adds the headers by which the leader knows the request and its caller.
    pub(crate) fn put(self, headers: &mut HeaderMap, caller: &Caller) {
        let caller = serde_json::to_string(caller).unwrap_or_default();
        let text = [(CALLER, caller), (REQUEST, self.request.to_string())];
        for (name, value) in text {
            if let Ok(value) = HeaderValue::from_str(&value) {
                headers.insert(name, value);
            }
        }
        headers.remove(REPEATED);
        if self.is_repeated {
            headers.insert(REPEATED, HeaderValue::from_static("1"));
        }
    }
}

/// Returns true if whoever was asked does not lead any more.
pub(crate) fn says_not_leader(outcome: &Outcome) -> bool {
    status_of(outcome) == StatusCode::MISDIRECTED_REQUEST
}

/// Turns an error that only managers understand into a client's.
pub(crate) fn for_client(error: ApiError, is_from_manager: bool) -> ApiError {
    if error.status != StatusCode::MISDIRECTED_REQUEST || is_from_manager {
        return error;
    }
    ApiError::unavailable(format!("the change was not committed: {}", error.message))
}

/// The status of a reply or an error.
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
    fn an_update_is_not_out_of_sequence_with_itself() {
        let succeeds = |refusal, is_repeated, is_as_asked| {
            let request = RequestId::from_bytes([1; 16]);
            let attempt = Attempt {
                request,
                is_repeated,
            };
            attempt
                .updated(Err(Error::Refused(refusal)), is_as_asked)
                .is_ok()
        };
        assert!(succeeds(Refusal::OutOfSequence, true, true));
        assert!(!succeeds(Refusal::OutOfSequence, true, false));
        assert!(!succeeds(Refusal::OutOfSequence, false, true));
        assert!(!succeeds(Refusal::NoSwarm, true, true));
    }

    #[test]
    fn the_next_manager_reads_what_this_one_wrote() {
        let request = |number| RequestId::from_bytes([number; 16]);
        let manager = || Peer::manager(ManagerId::from_bytes([1; 16]));
        let caller = Caller::local();
        let mut headers = HeaderMap::new();
        for is_repeated in [true, false] {
            let attempt = Attempt {
                request: request(5),
                is_repeated,
            };
            attempt.put(&mut headers, &caller);
            let mut peer = manager();
            assert_eq!(Attempt::of(&headers, &mut peer, request(6)), attempt);
            assert_eq!(peer.caller, caller);
        }
        // A client that sends such headers is not believed.
        let mut client = Peer::new(manager().caller, String::new(), Transport::Unix);
        let attempt = Attempt::of(&headers, &mut client, request(6));
        assert_eq!(attempt, Attempt::first(request(6)));
        assert_ne!(client.caller, caller);
    }
}
