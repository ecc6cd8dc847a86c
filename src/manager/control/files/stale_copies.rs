//! Keeps a copy of the client's files from standing in for data. [`copies`] decides.

use flotilla_model::Placement;
use flotilla_model::files::FileMount;
use flotilla_model::inventory::{Container, RunState};
use flotilla_planner::files::{copies, stored};
use futures_util::future::BoxFuture;

use super::Files;
use crate::Error;

impl Files {
    /// Fails if a container that a client starts has a stale copy, or would for the first time write to data of which a running
    /// container has a copy.
    pub fn check_copies<'a>(
        &'a self,
        container: &'a Container,
        placement: &'a Placement,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let mounts = self.mounts_of(placement).await?;
            self.check_current(container, placement, &mounts, |_| true)?;
            let writes_to = |volume: &str| {
                mounts
                    .iter()
                    .any(|it| it.volume == volume && !it.is_read_only)
            };
            if container.state != RunState::Created || mounts.iter().all(|it| it.is_read_only) {
                return Ok(());
            }
            let cluster = self.core.cluster();
            // A predecessor ends with its deploy.
            let others = cluster.placements().filter(|it| {
                it.if_lost.has_files
                    && it.team == placement.team
                    && !it
                        .deploy
                        .as_ref()
                        .is_some_and(|member| member.is_predecessor())
            });
            let others = Vec::from_iter(others.cloned());
            for other in others {
                let seen = other
                    .container
                    .and_then(|id| self.core.fleet.inventory.get(&id));
                // The container may just have been removed.
                if let Some(seen) = seen.filter(|it| it.state.is_up())
                    && let Ok(theirs) = self.mounts_of(&other).await
                {
                    self.check_current(&seen, &other, &theirs, writes_to)?;
                }
            }
            Ok(())
        })
    }

    /// Fails if a container has a copy in place of the data in one of the volumes that `counts`.
    pub(super) fn check_current(
        &self,
        container: &Container,
        placement: &Placement,
        mounts: &[FileMount],
        counts: impl Fn(&str) -> bool,
    ) -> Result<(), Error> {
        if !mounts.iter().any(copies::is_copy) {
            return Ok(());
        }
        let project = copies::project_of(container);
        let mut data = self
            .core
            .view(|view| stored::data_for(view, placement.team.as_ref(), project.as_ref()));
        data.retain(|it| counts(&it.volume));
        if container.is_task() {
            let mut uploads = mounts.iter().filter(|it| copies::is_copy(it));
            let checked = uploads.try_for_each(|it| copies::check_service_bind(&it.source, &data));
            return checked.map_err(Error::Rejected);
        }
        copies::check_current(&placement.name, mounts, project.as_ref(), &data)
            .map_err(Error::Rejected)
    }
}
