//! Starts containers whose engines could not restart them, because a reboot has erased their secrets or the file
//! of their scoped socket.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api_compat::extensions::scoped_socket::HOST_PREFIX;
use api_compat::json::view::View;
use flotilla_engine::{Host, StartOutcome};
use flotilla_model::inventory::RunState;
use flotilla_model::{ContainerId, Placement, SocketScope};
use flotilla_planner::view::moves;
use flotilla_state::uploads;

use super::Files;
use super::helper::{SECRETS_DIRECTORY, TIMEOUT};
use crate::Error;
use crate::background::Periodic;

const RESTORATION_INTERVAL: Duration = Duration::from_secs(3);

/// The background task that checks each exited container with a restart policy, once per run and engine start.
pub(super) struct SecretRestoration<'a> {
    files: &'a Files,
    checked: BTreeSet<Check>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Check {
    container: ContainerId,
    run: u32,
    engine_started: Option<i64>,
}

impl<'a> SecretRestoration<'a> {
    pub(super) fn new(files: &'a Files) -> Self {
        Self {
            files,
            checked: BTreeSet::new(),
        }
    }
}

impl Periodic for SecretRestoration<'_> {
    const NAME: &'static str = "secret-restoration";
    type Error = Error;

    fn pause(&self) -> Duration {
        RESTORATION_INTERVAL
    }

    async fn run(&mut self) -> Result<(), Error> {
        let cluster = self.files.core.cluster();
        let before = std::mem::take(&mut self.checked);
        if uploads::all(&cluster).next().is_none() && cluster.scoped_sockets().next().is_none() {
            return Ok(());
        }
        let mut outcome = Ok(());
        for placement in cluster.placements() {
            let Some((host, container)) = self.files.may_wait_for_secrets(placement) else {
                continue;
            };
            let check = Check {
                container,
                run: placement.run,
                engine_started: host.networks().engine_started,
            };
            if !before.contains(&check)
                && let Err(error) = self
                    .files
                    .start_if_waiting(&host, container, placement)
                    .await
            {
                tracing::warn!(name = placement.name, %error, "failed to restore a container's secrets");
                outcome = Err(error);
                continue;
            }
            self.checked.insert(check);
        }
        outcome
    }
}

impl Files {
    fn may_wait_for_secrets(&self, placement: &Placement) -> Option<(Arc<Host>, ContainerId)> {
        // The cluster restarts exclusive containers anyway.
        let policy = placement.if_lost;
        let id = placement.container.filter(|_| {
            (policy.has_files || policy.socket.is_some())
                && policy.restarts
                && policy.exclusive.is_none()
        })?;
        let may_start = self.core.view(|view| {
            // Waiting for one node's agent would delay the containers of all others.
            let listens = |scope: SocketScope| {
                let agents = &self.core.term().agents;
                agents
                    .check_socket(view, placement.node, &scope.name())
                    .is_ok()
            };
            view.inventory
                .get(&id)
                .is_some_and(|it| it.state == RunState::Exited)
                && view.cluster.placement_of(id).is_some()
                && view.is_observable(placement.node)
                && !moves::must_not_start(view, placement)
                && placement.socket_scope().is_none_or(listens)
        });
        Some((
            self.core
                .fleet
                .host(&placement.node)
                .filter(|_| may_start)?,
            id,
        ))
    }

    /// Reconciliation records this start as it would the engine's own.
    async fn start_if_waiting(
        &self,
        host: &Arc<Host>,
        id: ContainerId,
        placement: &Placement,
    ) -> Result<(), Error> {
        let inspect = host.within(TIMEOUT, host.inspect_container(&id)).await?;
        let error = View::parse(&inspect)
            .ok()
            .and_then(|it| it.at(&["State", "Error"])?.str());
        if !error
            .is_some_and(|error| error.contains(SECRETS_DIRECTORY) || error.contains(HOST_PREFIX))
        {
            return Ok(());
        }
        self.before_start(host, placement).await?;
        self.core.confirm_leadership().await?;
        if self.may_wait_for_secrets(placement).is_some()
            && let StartOutcome::Refused(error) =
                host.within(TIMEOUT, host.start_container(&id)).await?
        {
            return Err(Error::Rejected(error));
        }
        Ok(())
    }
}
