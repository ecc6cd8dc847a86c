//! Checks a node's capacity before a container restarts or raises its resource request.
//!
//! **Invariant**: insufficient capacity is an error; insufficient failover headroom is at most a warning.

use flotilla_model::{Placement, Resources};
use flotilla_planner::scheduler::{Growth, Scheduler};
use flotilla_planner::view::View;
use flotilla_state::Refusal;

use crate::Error;

/// Fails if the node lacks resources for a container that starts again. Returns a warning if there is one.
pub(crate) fn check_start(
    scheduler: &mut Scheduler,
    view: &View<'_>,
    placement: &Placement,
) -> Result<Option<String>, Error> {
    let growth = Growth {
        from: Resources::ZERO,
        to: placement.claim,
    };
    if let Some((node, short)) = view.lacking(placement.node, growth) {
        return Err(Error::Refused(Refusal::NoRoom { node, short }));
    }
    view.check_generic(placement).map_err(Error::Refused)?;
    Ok(scheduler.survives_claim(view, placement, placement.claim)?)
}

/// Fails if the node lacks capacity for the increase. Returns a warning if there is one.
pub(crate) fn check_update(
    scheduler: &mut Scheduler,
    view: &View<'_>,
    before: &Placement,
    claim: Resources,
) -> Result<Option<String>, Error> {
    let growth = Growth {
        from: before.claim,
        to: claim,
    };
    if let Some((node, short)) = view.lacking(before.node, growth) {
        return Err(Error::NoCapacityForUpdate {
            container: before.name.clone(),
            node,
            claim: claim.of(short.kind),
            short,
        });
    }
    Ok(scheduler.survives_claim(view, before, claim)?)
}
