//! Repeats a create while it waits for capacity.
//!
//! Each attempt runs to completion on the leader, and ends with [`QUEUED`] if it has not created anything.
//!
//! **Invariant**: no attempt begins after the client has disconnected.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api_compat::containers::create::Create;
use api_compat::protocol::error::ApiError;
use flotilla_model::RequestId;
use flotilla_planner::scheduler::{Ticket, wait_limit};
use flotilla_runtime::clock;
use http::{HeaderMap, HeaderValue, StatusCode};

use crate::Proxy;
use crate::failover::attempt::{Attempt, status_of};
use crate::forward::exchange::Exchange;
use crate::forward::reply::Outcome;

/// The leader's response to an attempt that is to be repeated. No client gets it.
pub(crate) const QUEUED: StatusCode = StatusCode::TOO_EARLY;
/// Has the ID of the first attempt, and the milliseconds since then.
const HEADER: &str = "flotilla-ticket";

/// The beginning of a create.
#[derive(Debug, Clone, Copy)]
struct Began {
    id: RequestId,
    at: Instant,
}

/// Handles a client's create. The server drops this future when the client disconnects.
pub(crate) async fn create(proxy: &Arc<Proxy>, mut exchange: Exchange) -> Outcome {
    let body = exchange.read_body().await?;
    let began = Began {
        id: exchange.attempt.request,
        at: clock::instant(),
    };
    let mut waited = Duration::ZERO;
    loop {
        let mut attempt = exchange.with_body(body.clone());
        attempt.request.extensions_mut().insert(began);
        set_ticket(&mut attempt, began.id, waited)?;
        let outcome = proxy.change_to_completion(attempt).await;
        if status_of(&outcome) != QUEUED {
            return outcome;
        }
        waited = clock::instant() - began.at;
        // The attempt may have used up its ID with a reservation that was released.
        exchange.attempt = Attempt::first(RequestId::from_bytes(clock::random_bytes()));
    }
}

/// Updates the time in a create's ticket before it goes to a new leader, which orders its queue by these times.
pub(crate) fn renew_ticket(exchange: &mut Exchange) -> Result<(), ApiError> {
    match exchange.request.extensions().get::<Began>() {
        Some(&Began { id, at }) => set_ticket(exchange, id, clock::instant() - at),
        None => Ok(()),
    }
}

/// This also replaces a header with which a client could jump the queue.
fn set_ticket(exchange: &mut Exchange, id: RequestId, waited: Duration) -> Result<(), ApiError> {
    let ticket = HeaderValue::try_from(format!("{id} {}", waited.as_millis()));
    let ticket = ticket.map_err(|error| ApiError::internal(error.to_string()))?;
    exchange.request.headers_mut().insert(HEADER, ticket);
    Ok(())
}

/// Returns the ticket of a create that may wait.
pub(super) fn ticket(
    proxy: &Proxy,
    headers: &HeaderMap,
    wanted: &Create<'_>,
) -> Result<Option<Ticket>, ApiError> {
    let limit = wait_limit(proxy.manager.cluster().policy(), wanted)?;
    let read = || {
        let (id, waited) = headers.get(HEADER)?.to_str().ok()?.split_once(' ')?;
        Some(Ticket {
            id: id.parse().ok()?,
            waited: Duration::from_millis(waited.parse().ok()?),
            limit,
        })
    };
    Ok((!limit.is_zero()).then(read).flatten())
}
