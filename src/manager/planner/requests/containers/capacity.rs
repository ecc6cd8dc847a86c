//! Checks a node's capacity before a container restarts or raises its resource request.
//!
//! **Invariant**: insufficient capacity is an error; insufficient failover headroom is at most a warning.

use api_compat::protocol::error::ApiError;
use flotilla_model::{NodeName, Placement, Resources, Shortfall};
use flotilla_state::Refusal;

use crate::requests::Error;
use crate::scheduler::{self, Growth, Scheduler};
use crate::view::View;

/// Fails if the node lacks resources for a container that starts again. Returns a warning if there is one.
pub fn check_start(
    scheduler: &mut Scheduler,
    view: &View<'_>,
    placement: &Placement,
) -> Result<Option<String>, Error> {
    let growth = Growth {
        from: Resources::ZERO,
        to: placement.claim,
    };
    if let Some((node, short)) = scheduler::lacking(view, placement.node, growth) {
        return Err(Error::Refused(Refusal::NoRoom { node, short }));
    }
    scheduler::check_generic(view, placement).map_err(Error::Refused)?;
    Ok(scheduler.survives_claim(view, placement, placement.claim)?)
}

/// Fails if the node lacks capacity for the increase. Returns a warning if there is one.
pub fn check_update(
    scheduler: &mut Scheduler,
    view: &View<'_>,
    before: &Placement,
    claim: Resources,
) -> Result<Option<String>, Error> {
    let growth = Growth {
        from: before.claim,
        to: claim,
    };
    if let Some((node, short)) = scheduler::lacking(view, before.node, growth) {
        return Err(no_capacity(
            &before.name,
            &node,
            claim.of(short.kind),
            &short,
        ));
    }
    Ok(scheduler.survives_claim(view, before, claim)?)
}

fn no_capacity(container: &str, node: &NodeName, claim: u64, short: &Shortfall) -> Error {
    let kind = short.kind;
    let total = short.kind.need(claim);
    let growth = growth(claim, short);
    Error::Rejected(ApiError::conflict(format!(
        "node {node} lacks {kind} for container {container} to claim {total} ({growth})"
    )))
}

fn growth(claim: u64, short: &Shortfall) -> String {
    let Shortfall {
        kind,
        need,
        free,
        of,
    } = *short;
    let more = if need < claim { " more" } else { "" };
    format!(
        "need {}{more}, {} free of {}",
        kind.need(need),
        kind.amount(free),
        kind.amount(of)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    use flotilla_model::resources::Kind;

    #[test]
    fn capacity_error_includes_all_amounts() {
        let message = |need: u64| {
            let short = Shortfall {
                kind: Kind::Memory,
                need: need << 20,
                free: 20 << 20,
                of: 300 << 20,
            };
            let node = "host2".parse().expect("a name");
            no_capacity("a1", &node, 170 << 20, &short).to_string()
        };
        let start = "node host2 lacks memory for container a1 to claim 170MiB (need";
        assert_eq!(
            message(30),
            format!("{start} 30MiB more, 20MiB free of 300MiB)")
        );
        assert_eq!(
            message(170),
            format!("{start} 170MiB, 20MiB free of 300MiB)")
        );
    }
}
