//! Keeps a retried removal of a volume or an image from reaching a new one with the same name. Neither has an ID that
//! the retry could use instead.
//!
//! **Invariant**: a first attempt is never rejected.

use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use jiff::Timestamp;

use crate::Proxy;
use crate::access::changed_object;
use crate::forward::exchange::Exchange;

/// The time at which the name was assigned, as known before the first attempt.
#[derive(Debug, Default)]
pub(crate) struct ReuseGuard(Option<Timestamp>);

impl ReuseGuard {
    /// Call it before each attempt. Fails if the name has been assigned again since the first one. The outcome is
    /// unknown then: this manager's state may have been behind, so that the client did refer to the new object.
    pub(crate) fn check(&mut self, proxy: &Proxy, exchange: &Exchange) -> Result<(), ApiError> {
        let name = exchange.name();
        let assigned = match exchange.route.operation {
            Operation::VolumeRemove => {
                let cluster = proxy.manager.cluster();
                cluster.volume(name).map(|it| it.created)
            }
            Operation::ImageRemove => proxy.manager.images.tag_before(name).map(|tag| tag.at),
            _ => None,
        };
        let caller = &exchange.peer.caller;
        let operation = exchange.route.operation;
        let assigned =
            assigned.filter(|_| changed_object(proxy, caller, operation, name).is_some());
        if !exchange.attempt.is_repeated {
            self.0 = assigned;
        }
        if assigned.is_none() || assigned == self.0 {
            return Ok(());
        }
        Err(ApiError::unavailable(format!(
            "the leader changed during this request, which may have taken effect; it was not retried because the name {name} has been reused"
        )))
    }
}
