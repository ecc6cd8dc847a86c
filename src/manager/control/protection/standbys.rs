//! Chooses standby nodes, and gives them the images that they would need.

use std::time::Duration;

use flotilla_model::NodeId;
use flotilla_planner::protection::{copies, copy_of, keeper_obstacle, primary_status};
use flotilla_planner::scheduler::StandbyGroup;
use flotilla_runtime::clock;
use flotilla_state::protection::ProtectionStep;
use flotilla_state::{MoveReason, volume_moves};

use super::{Protector, record};
use crate::Error;
use crate::leader::term::Term;

/// How long a standby is kept although the work fits only elsewhere. A new one needs a full copy.
const MISFIT_TIMEOUT: Duration = Duration::from_mins(5);

impl Protector {
    /// Gives each of a node's replicated volumes the best standby.
    pub(super) async fn choose_standbys(
        &self,
        term: &Term,
        node: NodeId,
    ) -> Result<Vec<StandbyGroup>, Error> {
        if let Some(why) = self.core.view(|view| keeper_obstacle(view, node)) {
            return Err(Error::Conflict(why));
        }
        let plan = self
            .rescheduler
            .node_loss_plan(node, MoveReason::Lost)
            .await;
        let cluster = self.core.cluster();
        let groups = self.core.schedule_on(term, &cluster, |scheduler, view| {
            scheduler.standby_groups(view, &plan, None)
        });
        for group in &groups {
            let unavailable =
                || Error::Conflict("no other node can keep a standby copy".to_owned());
            let node = self.target(term, group).ok_or_else(unavailable)?;
            for name in &group.volumes {
                let volume = record(&cluster, name)?;
                let before = volume.protection.standby;
                if before.map(|it| it.node) != Some(node)
                    && volume.options().replica.is_some()
                    && volume.protection.hold.is_none()
                    && volume_moves::destination_of(&cluster, name).is_none()
                    && self.with_statuses(term, |view, statuses| {
                        copies::may_begin(view, statuses, node, name)
                    })
                {
                    let previous = before.map(|it| it.pairing);
                    let node = Some(node);
                    self.commit_step(term, name, ProtectionStep::SetStandby { previous, node })
                        .await?;
                    continue;
                }
                if group.waits_for_deploy() {
                    continue;
                }
                let mut obstacles = term.protection.obstacles.lock();
                obstacles.remove(name);
                obstacles.extend(group.obstacle.clone().map(|why| (name.clone(), why)));
            }
        }
        Ok(groups)
    }

    pub(super) async fn review_standbys(&self, term: &Term, node: NodeId) -> Result<(), Error> {
        let mut result = Ok(());
        for group in self.choose_standbys(term, node).await? {
            let Some(host) = group
                .current
                .and_then(|it| self.rescheduler.host_of(it).ok())
            else {
                continue;
            };
            let cluster = self.core.cluster();
            let is_moved = |request| {
                group
                    .containers
                    .iter()
                    .any(|it| it.request == request && it.to.is_some())
            };
            for placement in cluster.placements_on(node) {
                if is_moved(placement.request) || group.running.contains(&placement.name) {
                    result = result.and(self.rescheduler.transfer_image(placement, &host).await);
                }
            }
        }
        result
    }

    /// Returns the node that a group's standby should be now.
    fn target(&self, term: &Term, group: &StandbyGroup) -> Option<NodeId> {
        let first = group.volumes.first()?;
        let mut misplaced = term.protection.misplaced.lock();
        if group.current.is_none() || group.current == group.best {
            misplaced.remove(first);
            return group.best;
        }
        let since = *misplaced
            .entry(first.clone())
            .or_insert_with(clock::instant);
        drop(misplaced);
        let (has_no_copy, may_be_the_last) = self.with_statuses(term, |view, statuses| {
            let volume = record(view.cluster, first).ok();
            let copy = volume.as_ref().and_then(|it| copy_of(statuses, it));
            let primary = volume.and_then(|it| primary_status(statuses, &it));
            (
                copy.is_some_and(|it| it.age.is_none()),
                primary.is_none_or(|it| it.is_replaced),
            )
        });
        match has_no_copy || (!may_be_the_last && clock::instant() >= since + MISFIT_TIMEOUT) {
            true => group.best,
            false => group.current,
        }
    }
}
