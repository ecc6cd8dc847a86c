//! Decides which groups leave a lost or drained node now, and which wait.

use flotilla_model::{NodeId, RequestId};
use flotilla_state::{Cluster, MoveReason};

use super::{Departure, Departures};
use crate::scheduler;
use crate::view::View;

impl Departures {
    /// Keeps the groups that can leave now. `before` is the state from which the create specs were loaded, and `is_busy`
    /// returns true for a container that a request is changing.
    pub fn ready(
        mut self,
        view: &View<'_>,
        node: NodeId,
        because: MoveReason,
        before: &Cluster,
        is_busy: impl Fn(RequestId) -> bool,
    ) -> Self {
        // Client changes take priority: a removal may leave nothing to move, and an update must reach the create spec
        // first. A lost engine cannot be inspected for that.
        let must_wait = |one: &Departure| {
            let had = before.placement(one.request);
            let has = view.cluster.placement(one.request);
            let is_outdated = has.is_some_and(|has| has.lacks_create_spec());
            is_busy(one.request)
                || (is_outdated && because == MoveReason::Planned)
                || had.map(|had| had.create_spec_id) != has.map(|has| has.create_spec_id)
        };
        let groups = self.leaving.len();
        self.leaving.retain(|group| !group.iter().any(must_wait));
        // An outage or maintenance may have begun while the create specs were loaded.
        if because == MoveReason::Lost && view.lost_in(node).is_some_and(|rest| !rest.is_zero()) {
            self.leaving.clear();
        }
        self.waits_for_capacity |= self.leaving.len() < groups;
        match because {
            MoveReason::Lost => self,
            MoveReason::Planned => scheduler::next_to_leave(view, node, self),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use flotilla_model::inventory::{Contact, Evidence, Liveness, Outage};
    use flotilla_state::Command;

    use super::*;
    use crate::view::testing::{World, node, reservation};

    #[test]
    fn an_outage_stops_a_rescheduling_that_is_not_committed_yet() {
        let mut world = World::new(3);
        let request = world.reserves(1, "web", &[], &[]).request;
        world.loses(1);
        world.sees(1, |seen| seen.evidence = Arc::new(Evidence::SILENT));
        world.apply(Command::MarkNodeDown {
            node: node(1),
            reason: String::new(),
        });
        let leaving = |view: &View<'_>| {
            let to = Some(node(3));
            let is_needed = false;
            let all = Departures {
                leaving: vec![vec![Departure {
                    request,
                    to,
                    is_needed,
                }]],
                ..Departures::default()
            };
            let ready = all.ready(view, node(1), MoveReason::Lost, view.cluster, |_| false);
            ready.leaving.len()
        };
        assert_eq!(world.view(leaving), 1);

        let now = world.view(|view| view.now);
        let all = [
            (1, Liveness::Down),
            (2, Liveness::Down),
            (3, Liveness::Ready),
        ];
        let contacts = all.map(|(number, liveness)| Contact {
            node: node(number),
            liveness,
            last_seen: now,
            is_local: false,
            is_silent: number == 1,
            was_reached: true,
            is_missing_since_boot: false,
        });
        world.inventory.outage = Outage::default().updated(&contacts, now);
        assert_eq!(world.view(leaving), 0);
    }

    #[test]
    fn a_group_waits_for_changes_to_any_member() {
        let request = |number| RequestId::from_bytes([number; 16]);
        let mut world = World::new(2);
        world.reserves(1, "ready", &[], &[]);
        world.reserves(2, "busy", &[], &[]);
        world.starts(
            reservation(1, 3, "no-spec", &[], &[]),
            serde_json::json!({}),
        );
        let before = world.cluster.clone();
        world.reserves(4, "new", &[], &[]);
        for (because, group, leaves) in [
            (MoveReason::Lost, &[1][..], true),
            (MoveReason::Lost, &[1, 2], false),
            (MoveReason::Lost, &[1, 3], true),
            (MoveReason::Lost, &[1, 4], false),
            (MoveReason::Planned, &[1], true),
            (MoveReason::Planned, &[1, 3], false),
        ] {
            let members = group.iter().map(|number| Departure {
                request: request(*number),
                to: Some(node(2)),
                is_needed: false,
            });
            let all = Departures {
                leaving: vec![members.collect()],
                ..Departures::default()
            };
            let is_busy = |id| id == request(2);
            let ready = world.view(|view| all.ready(view, node(1), because, &before, is_busy));
            let actual = (ready.leaving.len(), ready.waits_for_capacity);
            assert_eq!(
                actual,
                (usize::from(leaves), !leaves),
                "{because:?} {group:?}"
            );
        }
    }
}
