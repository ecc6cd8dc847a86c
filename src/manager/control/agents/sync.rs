//! Brings the agents of one kind on one node to their desired state.
//!
//! **Invariant**: every step follows from the engine's containers and their reports, so any leader can continue.

use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::hidden::without_values;
use bytes::Bytes;
use flotilla_engine::{Host, Removal, StartOutcome};
use flotilla_model::inventory::{AgentId, RunState};
use flotilla_model::{Backoff, ClusterId, ContainerId, Key, NodeId};
use flotilla_planner::agents::lifecycle::{Goal, Step, next_step};
use flotilla_planner::agents::{
    self, Configuration, REPORT_REQUEST, Report, Status, keeper, sockets,
};
use flotilla_planner::overlay::Program;
use flotilla_planner::view::{View, overlay};
use flotilla_protocol::agent::{Kind, Phase, Secret};
use flotilla_protocol::keeper::own_volume;
use http::StatusCode;

use super::Agents;
use super::queries::{MAX_CONCURRENCY, TIMEOUT, exchange};
use crate::Error;
use crate::background::Converging;
use crate::leader::term::Term;
use crate::networks::{import_image, prune_images};

/// Timeout for one step, which may import the image.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for a step to appear in the inventory.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for cleaning up a node that leaves the cluster.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a keeper gets to resume containers.
const STOP_SECONDS: u8 = 5;
/// Timeout for a node with a keeper, whose volume may be large.
const KEEPER_REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between syncs of a settled node, which collect its traffic counters.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// The delay between syncs while connections drain or an agent starts.
const POLL: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// The delay after an error.
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));
/// The interval at which a keeper is polled while it gives up its leases.
const POLL_DELAY: Duration = Duration::from_millis(500);

/// The desired state.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) kind: Kind,
    pub(super) goal: Goal,
    /// The configuration and its hash.
    pub(super) configuration: Option<(u64, Arc<Configuration>)>,
    /// The agents' containers when this was planned.
    pub(super) containers: Vec<(ContainerId, RunState)>,
}

impl Target {
    /// Returns the configuration.
    pub(super) fn configuration(&self) -> Option<&Configuration> {
        Some(&self.configuration.as_ref()?.1)
    }

    /// Returns true if a sync for one of these targets would do the same as for the other.
    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        let hash = |target: &Self| target.configuration.as_ref().map(|(hash, _)| *hash);
        (self.goal, hash(self), &self.containers) == (other.goal, hash(other), &other.containers)
    }
}

/// The background task that syncs the agents whose targets are due.
pub(super) struct AgentSyncs<'a> {
    pub(super) agents: &'a Agents,
    pub(super) term: &'a Term,
}

impl Converging for AgentSyncs<'_> {
    const NAME: &'static str = "agents";
    const MAX_CONCURRENCY: usize = MAX_CONCURRENCY;
    type Object = (Kind, NodeId);
    type Target = Target;
    /// False if something is still in progress.
    type Progress = bool;

    async fn apply(&self, (kind, node): &(Kind, NodeId), target: &Target) -> Result<bool, Error> {
        let core = &self.agents.core;
        let host = core
            .fleet
            .host(node)
            .filter(|_| core.cluster().node(*node).is_some());
        let Some(host) = host else {
            return Ok(true);
        };
        let synced = self.agents.sync(self.term, &host, target).await;
        synced.inspect_err(|error| tracing::warn!(%kind, node = %host.info.name, %error, "failed to reconcile an agent"))
    }

    fn delay(
        &self,
        target: &Target,
        outcome: &Result<bool, Error>,
        previous: Duration,
    ) -> Option<Duration> {
        let longer = |backoff: Backoff| backoff.after(previous).max(backoff.initial);
        let interval = match target.configuration() {
            Some(Configuration::Keeper(configuration)) => keeper::poll_interval(configuration),
            _ => None,
        };
        Some(match outcome {
            Ok(true) => interval.unwrap_or_else(|| self.agents.interval(SYNC_INTERVAL)),
            Ok(false) => longer(POLL),
            Err(_) => longer(RETRY),
        })
    }
}

impl Agents {
    /// Configures the agents and takes at most one step. Returns false if something is still in progress.
    async fn sync(&self, term: &Term, host: &Host, target: &Target) -> Result<bool, Error> {
        let instances = |view: &View<'_>| term.agents.instances(view, host.info.id, target.kind);
        // Mark first: a container that then needs a socket either waits for this sync, or is in the state read below.
        let mark =
            (target.kind == Kind::Sockets).then(|| term.agents.socket_syncs.mark(host.info.id));
        let planned = target.configuration();
        if mark.is_some() && sockets::is_outdated(&self.core.cluster(), host.info.id, planned) {
            return Ok(false);
        }
        let is_settled = self.update_all(term, host, target).await?;
        let before = self.core.view(instances);
        let Some(step) = next_step(&before, target.goal) else {
            return Ok(is_settled);
        };
        term.ensure_current()?;
        host.within(STEP_TIMEOUT, Box::pin(self.take_step(host, target, step)))
            .await?;
        let observed = self.core.until_view(
            |_| vec![Key::Node(host.info.id)],
            |view| {
                let now = instances(view);
                now != before && now.iter().all(|it| it.state != RunState::Created)
            },
        );
        let _ = tokio::time::timeout(OBSERVE_TIMEOUT, observed).await;
        self.update_all(term, host, target).await?;
        Ok(false)
    }

    /// Updates the newest agent first, so that the older ones report their phase after its takeover.
    async fn update_all(&self, term: &Term, host: &Host, target: &Target) -> Result<bool, Error> {
        let node = host.info.id;
        let instances = self
            .core
            .view(|view| term.agents.instances(view, node, target.kind));
        let mut is_settled = true;
        let mut keys = None;
        for instance in instances.iter().filter(|it| it.state == RunState::Running) {
            let report = self.update(term, host, instance.id, target).await?;
            let active = report.as_deref().filter(|it| it.phase == Phase::Active);
            keys = keys.or(active.and_then(|it| it.status.as_ref()?.keys()));
            if active.and_then(Status::of_sockets).is_some() {
                self.ensure_link(term, node, instance.id);
            }
            is_settled &=
                active.is_some_and(|it| it.status.is_some() && !is_draining_tasks(it, target));
        }
        // A keeper's key stays until its volume is gone, so that any leader completes the removal.
        if (target.kind, target.goal) == (Kind::Keeper, Goal::Absent) {
            if !instances.is_empty() {
                return Ok(false);
            }
            term.ensure_current()?;
            let removal = remove_keepers_volume(host, self.core.cluster_id());
            host.within(STEP_TIMEOUT, removal).await?;
        }
        let needs_key = target
            .configuration
            .as_ref()
            .is_some_and(|(_, it)| it.needs_key());
        if (keys.is_some() || !needs_key)
            && let Some(change) = agents::key_change(
                &self.core.cluster(),
                node,
                target.kind,
                keys.filter(|_| needs_key),
            )
        {
            term.ensure_current()?;
            self.core.commit(change).await?;
        }
        Ok(is_settled)
    }

    /// Sends the configuration unless the agent has it. Returns the report that confirms it.
    async fn update(
        &self,
        term: &Term,
        host: &Host,
        agent: ContainerId,
        target: &Target,
    ) -> Result<Option<Arc<Report>>, Error> {
        let mut known = term.agents.get(agent);
        let applied = known.applied.as_ref().map(|(hash, _)| *hash);
        let (request, minimum) = match &target.configuration {
            Some((hash, configuration)) if applied != Some(*hash) => {
                // The time of the last command fences off a deposed leader, but not one restored from a backup.
                let now = u64::try_from(self.core.cluster().monotonic_time().as_millisecond())
                    .unwrap_or_default();
                known.revision = now.max(known.revision.saturating_add(1));
                (
                    configuration.request(known.revision, self.handover_token(host.info.id)),
                    known.revision,
                )
            }
            _ => (REPORT_REQUEST.to_owned(), 0),
        };
        // A retired agent needs no configuration, and one of another release may reject it.
        let is_wanted = |it: &Report| it.revision >= minimum || it.phase == Phase::Retired;
        let report = exchange(host, agent, &request, TIMEOUT, &is_wanted).await;
        let report = report.inspect_err(
            |error| tracing::debug!(node = %host.info.name, %error, "an agent does not respond"),
        );
        known.report = report.ok().map(Arc::new);
        let confirmed = known
            .report
            .clone()
            .filter(|it| it.revision == known.revision);
        // After an error, such as a full disk, the configuration is sent again.
        let is_applied = |it: &Report| {
            it.error.is_none() && Status::of_sockets(it).is_none_or(|it| it.failed.is_empty())
        };
        known.applied = target
            .configuration
            .clone()
            .filter(|_| confirmed.as_deref().is_some_and(is_applied));
        if let Some(report) = &known.report {
            if report.revision > known.revision {
                // Only a manager that still leads may overrule a later revision.
                self.core.catch_up().await?;
                term.ensure_current()?;
                known.revision = report.revision;
            }
            if let Some(status) = Status::of_ingress(report) {
                self.autoscaler
                    .node_traffic
                    .lock()
                    .record(agent, &status.traffic);
            }
            self.wake(report);
        }
        let is_keeper = known
            .report
            .as_deref()
            .and_then(Status::of_keeper)
            .is_some();
        term.agents.known.lock().insert(agent, known);
        if is_keeper {
            term.agents.keeper_reports.send_replace(());
        }
        Ok(confirmed)
    }

    /// Wakes the services for which clients wait at an ingress.
    pub(super) fn wake(&self, report: &Report) {
        let services = Status::of_ingress(report)
            .into_iter()
            .flat_map(|it| &it.waking);
        services
            .filter_map(|id| id.parse().ok())
            .for_each(|id| self.autoscaler.wake(id));
    }

    async fn take_step(&self, host: &Host, target: &Target, step: Step) -> Result<(), Error> {
        let kind = target.kind;
        let name = match step {
            Step::Create(generation) => self.create(host, AgentId { kind, generation }).await?,
            Step::Start(id) => id.to_string(),
            Step::Remove(id) => {
                host.remove_container(&id, Removal::ForceWithVolumes)
                    .await?;
                if target.goal != Goal::Absent {
                    prune_images(host).await?;
                }
                return Ok(());
            }
        };
        if let StartOutcome::Refused(refusal) = host.start_container(&name).await? {
            return Err(Error::Conflict(refusal.message.to_string()));
        }
        tracing::info!(%kind, node = %host.info.name, "agent started");
        Ok(())
    }

    /// Creates an agent, and returns its name.
    async fn create(&self, host: &Host, agent: AgentId) -> Result<String, Error> {
        let image = self.core.view(|view| {
            overlay::program_image(view, &host.observed(), Program::of(agent.kind)).cloned()
        });
        let image = image.map_err(Error::conflict)?;
        let cluster = self.core.cluster_id().to_string();
        let name = agents::name(&cluster, agent);
        let body = Bytes::from(agents::create_body(&cluster, &image.name(), agent).to_string());
        let _lock = self.creating.lock(host.info.id).await;
        let mut created = host.create_container(Some(&name), body.clone()).await?;
        if created.status == StatusCode::NOT_FOUND {
            import_image(host, &image).await?;
            created = host.create_container(Some(&name), body).await?;
        }
        // The engine may have carried out an earlier create just now.
        match created.status.is_success() || created.status == StatusCode::CONFLICT {
            true => Ok(name),
            false => Err(Error::Conflict(
                without_values(&created.message()).into_owned(),
            )),
        }
    }
}

/// Removes what a keeper has left: its volume and its image.
async fn remove_keepers_volume(
    host: &Host,
    cluster: ClusterId,
) -> Result<(), flotilla_engine::Error> {
    host.remove_volume(&own_volume(&cluster.to_string()))
        .await?;
    prune_images(host).await
}

/// Makes a keeper give up its leases. It would leave their containers frozen at its exit. Returns true once it has.
async fn end_leases(host: &Host, keeper: ContainerId) -> bool {
    let idle = Configuration::Keeper(Default::default()).request(u64::MAX, Secret(String::new()));
    while let Ok(report) =
        exchange(host, keeper, &idle, TIMEOUT, &|it| it.revision == u64::MAX).await
    {
        if Status::of_keeper(&report).is_some_and(|it| it.primaries.is_empty()) {
            return true;
        }
        tokio::time::sleep(POLL_DELAY).await;
    }
    false
}

/// Removes the agents of a node that has left the cluster, if it responds. With `keeps_copies`, the keeper's volume stays.
pub(crate) async fn remove_all(
    host: &Host,
    cluster: ClusterId,
    agents: Vec<(ContainerId, Kind)>,
    keeps_copies: bool,
) {
    if agents.is_empty() {
        return;
    }
    let has_keepers = host.volumes().has_keepers;
    let removal = async {
        for (agent, kind) in agents {
            if kind == Kind::Keeper {
                if tokio::time::timeout(TIMEOUT, end_leases(host, agent)).await != Ok(true) {
                    tracing::warn!(node = %host.info.name, "a removed node's containers may stay frozen: restart them");
                }
                // A keeper resumes the containers that it holds before it exits.
                drop(host.stop_container(&agent, Some(STOP_SECONDS.into())).await);
            }
            host.remove_container(&agent, Removal::ForceWithVolumes)
                .await?;
        }
        match has_keepers && !keeps_copies {
            true => remove_keepers_volume(host, cluster).await,
            false => prune_images(host).await,
        }
    };
    let timeout = match has_keepers {
        true => KEEPER_REMOVAL_TIMEOUT,
        false => REMOVAL_TIMEOUT,
    };
    if !matches!(tokio::time::timeout(timeout, removal).await, Ok(Ok(()))) {
        tracing::warn!(node = %host.info.name, "failed to remove the agents of a removed node");
    }
}

/// Returns true if an ingress has connections to containers that get no new ones.
fn is_draining_tasks(report: &Report, target: &Target) -> bool {
    match (Status::of_ingress(report), target.configuration()) {
        (Some(status), Some(Configuration::Ingress(wanted))) => {
            status.in_use.iter().any(|it| !wanted.routes_to(*it))
        }
        _ => false,
    }
}
