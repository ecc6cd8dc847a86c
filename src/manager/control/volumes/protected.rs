//! Checks and updates protected volumes before a container is created with them, and ends their holds.

use std::time::Duration;

use api_compat::containers::create::Create;
use flotilla_engine::Host;
use flotilla_model::{Caller, RequestId, VolumeSpec};
use flotilla_planner::protection::labels;
use flotilla_planner::protection::whereabouts::{self, Uncertainty};
use flotilla_planner::view::volumes;
use flotilla_runtime::clock;
use flotilla_state::{Command, Refusal, volume_holds};
use http::StatusCode;

use super::Volumes;
use super::operations::LIST_TIMEOUT;
use crate::Error;
use crate::agents::tracker::REPORT_POLL_INTERVAL;

/// How long a request waits for the report of a keeper, which may be starting or leaving.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

impl Volumes {
    /// Gives a volume that exists the protection labels among `given`.
    pub async fn apply_labels(&self, name: &str, given: Vec<(&str, &str)>) -> Result<(), Error> {
        let Some(step) = labels::step(&self.core.cluster(), name, given) else {
            return Ok(());
        };
        let name = name.to_owned();
        let command = Command::ProtectVolume { name, step };
        Box::pin(self.core.commit(command)).await.map(drop)
    }

    /// Applies the labels of a container's mounts. Those of a rescheduled container may be outdated.
    pub(crate) async fn apply_mount_labels(
        &self,
        wanted: &Create<'_>,
        request: RequestId,
    ) -> Result<(), Error> {
        for mounted in wanted.volumes.iter().filter(|it| !it.labels.is_empty()) {
            if self
                .core
                .cluster()
                .placement(request)
                .is_some_and(|it| !it.is_rescheduled())
            {
                let given = mounted
                    .labels
                    .iter()
                    .map(|(label, value)| (&**label, &**value));
                self.apply_labels(&mounted.name, given.collect()).await?;
            }
        }
        Ok(())
    }

    /// Ends the hold on a volume with the data that this node has. If the managers were restored, that of other nodes is
    /// superseded.
    pub(super) async fn choose_data(
        &self,
        spec: VolumeSpec,
        host: &Host,
        caller: &Caller,
    ) -> Result<(), Error> {
        let name = spec.name.clone();
        let chosen = host.info.id;
        let Err(hold) = volume_holds::check(&self.core.cluster(), &name) else {
            return Ok(());
        };
        // A script that creates its volumes at every start must not choose an empty one.
        let inspected = host
            .within(LIST_TIMEOUT, host.inspect_volume(&name))
            .await?;
        if inspected.status != StatusCode::OK {
            return Err(Error::Refused(hold));
        }
        self.check_copy_given_up(&name).await?;
        let others = self.core.view(|view| {
            let holders = volumes::volume_holders(view, &name).into_iter();
            Vec::from_iter(holders.map(|it| it.info.id).filter(|it| *it != chosen))
        });
        self.add_volume(spec, Some(chosen), caller).await?;
        if matches!(hold, Refusal::VolumeUnconfirmed { .. }) {
            for node in others {
                let names = vec![name.clone()];
                self.core
                    .commit(Command::SupersedeVolumes { node, names })
                    .await?;
            }
        }
        Ok(())
    }

    /// Fails if restoring, choosing or removing a lost volume would delete a standby copy that its user may still want.
    pub(crate) async fn check_copy_given_up(&self, name: &str) -> Result<(), Error> {
        let term = self.core.term();
        let deadline = clock::deadline(REPORT_TIMEOUT);
        while volume_holds::check(&self.core.cluster(), name).is_err() {
            // Only the leader gets reports.
            term.ensure_current()?;
            let checked = self.core.view(|view| {
                whereabouts::check_copy_given_up(view, &term.agents.keeper_statuses(view), name)
            });
            let is_unreported = matches!(checked, Err(Uncertainty::UnreportedCopyAtRisk { .. }));
            if !is_unreported || clock::instant() >= deadline {
                return checked.map_err(Error::conflict);
            }
            tokio::time::sleep(REPORT_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Fails if a node has lost a protected volume, or the data of a bound path. Its engine would create an empty one.
    pub(super) async fn check_not_lost(&self, name: &str, host: &Host) -> Result<(), Error> {
        let cluster = self.core.cluster();
        let volume = cluster.volume(name);
        let is_expected =
            volume.is_some_and(|it| it.waits_if_missing() && it.primary() == Some(host.info.id));
        if !is_expected || host.volumes().has(name) {
            return Ok(());
        }
        let node = host.info.name.to_string();
        let volume = name.to_owned();
        let has_standby = flotilla_state::protection::standby_of(&cluster, name).is_some();
        match host
            .within(LIST_TIMEOUT, host.inspect_volume(&volume))
            .await?
            .status
        {
            StatusCode::OK => Ok(()),
            StatusCode::NOT_FOUND if has_standby => Err(Error::Conflict(format!(
                "node {node} no longer has volume {name}: `flotilla volume promote {name}` continues on its standby copy"
            ))),
            StatusCode::NOT_FOUND => Err(Error::Refused(Refusal::VolumeLost { volume, node })),
            status => Err(Error::Conflict(format!(
                "node {node} cannot inspect volume {name}: {status}"
            ))),
        }
    }
}
