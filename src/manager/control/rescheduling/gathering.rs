//! Moves the unstarted containers of a Compose project to the node of a service that needs them there.
//!
//! Every create of the project checks this before it responds. A container that is still being created is left to its
//! own request, so the last of several concurrent creates completes the work. After a crash, reconciliation finishes
//! the committed moves.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api_compat::containers::create::Create;
use flotilla_model::{Placement, RequestId};
use flotilla_planner::scheduler::{Separated, separation_warning};
use flotilla_planner::view::project_of;
use flotilla_state::MoveReason;
use futures_util::future::{BoxFuture, join_all};

use super::Rescheduler;
use super::evacuation::loss_plan;
use crate::Error;
use crate::job_error::log_if_failed;
use crate::leader::term::Term;

/// Timeout for an engine to list the changed files of a container that has never run.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(10);

impl Rescheduler {
    /// Gathers the project of a container that was just created. Returns a warning if it remains separated.
    pub async fn gather_project(&self, wanted: &Create<'_>) -> Option<String> {
        project_of(wanted)?;
        let term = self.core.term();
        let mut separated = self.separated(&term, wanted);
        if separated.values().any(|it| it.is_fresh) {
            match self.gather(&term, wanted, &separated).await {
                Ok(()) | Err(Error::NothingToCommit) => {}
                Err(error) => tracing::warn!(%error, "failed to move a project to one node"),
            }
            let remaining = self.separated(&term, wanted);
            separated.retain(|request, _| remaining.contains_key(request));
        }
        self.core.view(|view| separation_warning(view, &separated))
    }

    fn separated(&self, term: &Term, wanted: &Create<'_>) -> BTreeMap<RequestId, Separated> {
        let cluster = term.log.expected();
        let mut separated = self.core.schedule_on(term, &cluster, |scheduler, view| {
            scheduler.separated(view, wanted)
        });
        separated.retain(|request, _| !term.containers.busy.contains(request));
        separated
    }

    fn gather<'a>(
        &'a self,
        term: &'a Term,
        wanted: &'a Create<'_>,
        separated: &'a BTreeMap<RequestId, Separated>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let before = term.log.expected();
            let fresh = separated.iter().filter(|(_, it)| it.is_fresh);
            let fresh: Vec<_> = fresh
                .filter_map(|(request, _)| before.placement(*request))
                .collect();
            let mut plans = Vec::new();
            let mut specs = BTreeMap::new();
            for node in fresh.iter().map(|it| it.node).collect::<BTreeSet<_>>() {
                let there = self.specs_on(node).await;
                plans.push(loss_plan(node, MoveReason::Planned, &there));
                specs.extend(there);
            }
            let unchanged = join_all(fresh.iter().map(|it| self.if_unchanged(it))).await;
            let unchanged: BTreeMap<_, _> = unchanged
                .into_iter()
                .flatten()
                .map(|it| (it.request, it))
                .collect();
            let decided = term.log.decide(|cluster| {
                let departures = self.core.schedule_on(term, cluster, |scheduler, view| {
                    let mut separated = scheduler.separated(view, wanted);
                    separated.retain(|request, _| {
                        let versions = unchanged.get(request).zip(cluster.placement(*request));
                        !term.containers.busy.contains(request)
                            && versions
                                .is_some_and(|(old, new)| old.create_spec_id == new.create_spec_id)
                    });
                    scheduler.gather(view, &plans, &separated)
                });
                let proposal = self.moves(cluster, MoveReason::Planned, &departures, &specs);
                Ok::<_, Error>((proposal.ok_or(Error::NothingToCommit)?, departures))
            });
            let (_, departures) = decided.await?;
            let moved = departures.leaving.concat();
            let moved: Vec<_> = moved
                .iter()
                .filter_map(|it| unchanged.get(&it.request))
                .map(|it| self.finish_move(it))
                .collect();
            join_all(moved).await;
            Ok(())
        })
    }

    /// Returns the placement if its engine confirms that no files were copied into the container.
    async fn if_unchanged<'a>(&self, placement: &'a Placement) -> Option<&'a Placement> {
        let host = self.core.fleet.host(&placement.node)?;
        let id = placement.container?;
        let changes = host
            .within(CHANGES_TIMEOUT, host.container_changes(&id))
            .await
            .ok()?;
        matches!(changes.trim_ascii(), b"null" | b"[]").then_some(placement)
    }

    /// Waits for the replacement, which Compose must find in its next list. The original is kept only if files
    /// were copied into it meanwhile.
    async fn finish_move(&self, original: &Placement) {
        self.until_recreated(&original.name).await;
        if let Some(id) = original.container
            && self.core.cluster().replacement_of(id).is_some()
            && self.if_unchanged(original).await.is_some()
            && let Some(host) = self.core.fleet.host(&original.node)
        {
            let removed = self.cleanup.remove_container(&host, id, false).await;
            log_if_failed(&host, &id, &removed);
        }
    }
}
