//! Containers that replace another one.
//!
//! Compose creates a container's successor before it stops the old container, so for a moment both exist. An engine
//! does not mind. The scheduler would refuse the successor because of the resources, the slot or the place that its
//! predecessor still holds. So it places the successor as if the predecessor was gone. The successor takes over the
//! resources when the predecessor ends ([`Placement::successor`]).
//!
//! The exception is a [deploy](crate::deploys) in which both run at once.
//!
//! **Invariant**: otherwise, a node's resources never count both containers, and no other container can take the resources in
//! between.

use std::sync::Arc;

use api_compat::extensions::labels;
use flotilla_model::Placement;

use crate::scheduler::CreateInput;
use crate::view::View;

impl View<'_> {
    /// Returns the placement whose resources the new container takes over.
    pub(crate) fn displaced(&self, input: &CreateInput<'_>) -> Option<Arc<Placement>> {
        self.replaced(input).filter(|_| !input.keeps_replaced)
    }

    /// Returns the placement that the new container replaces.
    pub fn replaced(&self, input: &CreateInput<'_>) -> Option<Arc<Placement>> {
        // With `--renew-anon-volumes`, Compose leaves out the label of a replacement.
        let label = |name| input.wanted.label(name);
        label(labels::COMPOSE_REPLACE).or_else(|| label(labels::COMPOSE_SERVICE))?;
        let prefix = predecessor_in(input.name.as_deref()?)?;
        let mut placements = self.cluster.placements_by_prefix(prefix);
        let replaced = placements.next().cloned();
        replaced.filter(|it| placements.next().is_none() && input.caller.sees(it.team.as_ref()))
    }
}

/// Returns the short ID in the temporary name that Compose gives a successor: `0123456789ab_project-web-1`.
pub(crate) fn predecessor_in(name: &str) -> Option<&str> {
    let (prefix, _) = name.split_once('_')?;
    let is_short_id = prefix.len() == 12 && prefix.bytes().all(|b| b.is_ascii_hexdigit());
    is_short_id.then_some(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_is_named_after_its_predecessor() {
        let check = |name, expected| assert_eq!(predecessor_in(name), expected, "{name}");
        check("0123456789ab_shop-web-1", Some("0123456789ab"));
        check("0123456789ab_my_web", Some("0123456789ab"));
        check("0123456789_web", None);
        check("0123456789xy_web", None);
        check("0123456789ab-web", None);
        check("web", None);
    }
}
