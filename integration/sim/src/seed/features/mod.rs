//! The optional features of a seed. Each adds a workload and its checks to the ordinary clients and faults, so that features
//! are tested together.
//!
//! **Invariant**: every feature has its own RNG, so it changes no random choice of another one.

mod agents;
mod alerts;
mod autoscaling;
mod deploys;
mod disks;
mod image_collection;
mod rebalancing;
mod rollouts;
mod shutdown;
mod stacks;
mod uploads;
mod volume_moves;

use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join_all};
use raft_store::sim::SeededRng;

use super::{expect, serving, until_complete};
use crate::agents::require;
use crate::client::{Client, ContainerOptions};
use crate::focus::one_of;

/// Makes the features' random numbers differ from those of the seed's other generators.
const SALT: u64 = 0xFEA7_0BE5_51D3_C92F;
/// How long periodic work stays frequent after the faults.
const RECOVERY_TIME: Duration = Duration::from_secs(20);
/// The time within which a manager has synced with a node, without faults.
const SYNC_TIME: Duration = Duration::from_secs(1);

/// An optional feature. They are deployed in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// An operator rebalances an uneven cluster.
    Rebalancing,
    /// An encrypted service has an ingress port, and the agents are upgraded.
    Agents,
    /// The tunnels of those agents replace their keys often.
    KeyRotation,
    /// A client keeps editing and deploying its files.
    Uploads,
    /// The disks of nodes fill up.
    DiskChecks,
    /// Unused images are removed from such disks.
    ImageCollection,
    /// Alerts go to an unreliable webhook.
    Alerts,
    /// A service scales with its CPU usage.
    Autoscaling,
    /// An operator moves volumes.
    VolumeMoves,
    /// Managers are restarted gracefully.
    GracefulShutdown,
    /// Compose deploys good and broken releases, and is sometimes killed. An operator rolls some of them back.
    Deploys,
    /// A stack with a pre-deploy command gets good and broken releases, and is rolled back.
    Stacks,
}

impl Feature {
    /// All features.
    pub const ALL: [Self; 12] = [
        Self::Rebalancing,
        Self::Agents,
        Self::KeyRotation,
        Self::Uploads,
        Self::DiskChecks,
        Self::ImageCollection,
        Self::Alerts,
        Self::Autoscaling,
        Self::VolumeMoves,
        Self::GracefulShutdown,
        Self::Deploys,
        Self::Stacks,
    ];

    /// Draws the features of a seed. Most seeds have few, which is cheap, and some have nearly all.
    pub(super) fn draw(seed: u64) -> BTreeSet<Self> {
        let mut rng = SeededRng::new(seed ^ SALT);
        let percent = one_of(&mut rng, &[0, 10, 10, 20, 20, 20, 40, 80]);
        let drawn = Self::ALL.into_iter();
        drawn.filter(|_| rng.below(100) < percent).collect()
    }

    /// Returns the number of engines that the feature needs to have any effect.
    pub(super) const fn engines(self) -> u64 {
        match self {
            Self::ImageCollection => 3,
            Self::Rebalancing | Self::VolumeMoves => 2,
            _ => 1,
        }
    }

    /// Returns the feature that this one builds on.
    const fn prerequisite(self) -> Option<Self> {
        match self {
            Self::KeyRotation => Some(Self::Agents),
            Self::ImageCollection => Some(Self::DiskChecks),
            _ => None,
        }
    }

    fn workload(self, client: Client) -> Box<dyn Workload> {
        match self {
            Self::Rebalancing => Box::new(rebalancing::Rebalancing(client)),
            Self::Agents => Box::new(agents::Agents(client)),
            Self::KeyRotation => Box::new(agents::KeyRotation(client)),
            Self::Uploads => Box::new(uploads::Uploads::new(client)),
            Self::DiskChecks => Box::new(disks::DiskChecks(client)),
            Self::ImageCollection => Box::new(image_collection::ImageCollection(client)),
            Self::Alerts => Box::new(alerts::Alerts(client)),
            Self::Autoscaling => Box::new(autoscaling::Autoscaling(client)),
            Self::VolumeMoves => Box::new(volume_moves::VolumeMoves::new(client)),
            Self::GracefulShutdown => Box::new(shutdown::GracefulShutdown(client)),
            Self::Deploys => Box::new(deploys::Deploys::new(client)),
            Self::Stacks => Box::new(stacks::Stacks::new(client)),
        }
    }
}

impl FromStr for Feature {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let mut all = Self::ALL.into_iter();
        let found = all.find(|feature| format!("{feature:?}").eq_ignore_ascii_case(name.trim()));
        found.ok_or_else(|| format!("unknown feature {name}: expected one of {:?}", Self::ALL))
    }
}

/// A phase of a workload. Its error describes a violation.
type Phase<'a> = LocalBoxFuture<'a, Result<(), String>>;

/// What a feature adds to a seed.
trait Workload {
    /// Sets the feature up, before any fault is injected.
    fn deploy(&self) -> Phase<'_> {
        Box::pin(async { Ok(()) })
    }

    /// Uses the feature while faults are injected.
    fn exercise(&self, rng: SeededRng) -> Phase<'_>;

    /// Returns a setting that makes periodic work rare, and the long wait for a settled cluster cheap.
    fn quiet_setting(&self) -> Option<(&'static str, &'static str)> {
        None
    }

    /// Checks the settled cluster.
    fn check(&self) -> Phase<'_> {
        Box::pin(async { Ok(()) })
    }

    /// Checks that nothing remains once all services and containers are removed.
    fn check_removed(&self) -> Phase<'_> {
        Box::pin(async { Ok(()) })
    }
}

/// The workloads of one seed.
pub(super) struct Features {
    operator: Client,
    seed: u64,
    workloads: Vec<(Feature, Box<dyn Workload>)>,
}

impl Features {
    /// Creates the workloads of these features and of their prerequisites.
    pub(super) fn new(operator: Client, seed: u64, features: &BTreeSet<Feature>) -> Self {
        let mut all = features.clone();
        all.extend(features.iter().filter_map(|feature| feature.prerequisite()));
        operator.world.steps.note(format!("features: {all:?}"));
        let workload = |feature: Feature| (feature, feature.workload(operator.clone()));
        Self {
            workloads: all.into_iter().map(workload).collect(),
            operator,
            seed,
        }
    }

    /// Returns true if a workload runs a service.
    pub(super) fn has_services(&self) -> bool {
        self.has(Feature::Agents) || self.has(Feature::Autoscaling) || self.has(Feature::Stacks)
    }

    /// Sets all features up.
    pub(super) async fn deploy(&self) {
        if self.workloads.is_empty() {
            return;
        }
        if let Err(violation) = self.prepare_cluster().await {
            return self.operator.world.steps.record_violation(violation);
        }
        for (feature, workload) in &self.workloads {
            self.record(*feature, workload.deploy().await);
        }
    }

    /// Uses all features at once.
    pub(super) async fn exercise(&self) {
        self.run_all(|feature, workload| {
            let salt = SALT.rotate_left(1 + feature as u32);
            workload.exercise(SeededRng::new(self.seed ^ salt))
        })
        .await;
    }

    /// Slows periodic work down, once the cluster has had some time without faults.
    pub(super) async fn settle(&self) {
        let settings = self
            .workloads
            .iter()
            .filter_map(|(feature, workload)| Some((*feature, workload.quiet_setting()?)));
        let mut settings = settings.peekable();
        if settings.peek().is_none() {
            return;
        }
        let world = &self.operator.world;
        tokio::time::sleep(RECOVERY_TIME).await;
        if !serving(world).await || world.fatal_error().is_some() {
            return;
        }
        for (feature, (name, value)) in settings {
            self.record(feature, set(&self.operator, name, value).await);
        }
    }

    /// Checks the settled cluster.
    pub(super) async fn check(&self) {
        self.run_all(|_, workload| workload.check()).await;
    }

    /// Checks that nothing remains once all services and containers are removed.
    pub(super) async fn check_removed(&self) {
        self.run_all(|_, workload| workload.check_removed()).await;
    }

    async fn prepare_cluster(&self) -> Result<(), String> {
        let operator = &self.operator;
        until_complete(&operator.world).await?;
        if self.has(Feature::Alerts) && !self.has(Feature::DiskChecks) {
            // Monitoring starts both.
            set(operator, "disk-check-interval", "off").await?;
        }
        Ok(())
    }

    async fn run_all<'a>(&'a self, phase: impl Fn(Feature, &'a dyn Workload) -> Phase<'a>) {
        let phases = self.workloads.iter().map(|(feature, workload)| async {
            self.record(*feature, phase(*feature, &**workload).await);
        });
        join_all(phases).await;
    }

    fn has(&self, wanted: Feature) -> bool {
        self.workloads.iter().any(|(feature, _)| *feature == wanted)
    }

    fn record(&self, feature: Feature, outcome: Result<(), String>) {
        if let Err(violation) = outcome {
            let steps = &self.operator.world.steps;
            steps.record_violation(format!("{feature:?}: {violation}"));
        }
    }
}

/// Changes a cluster setting while there are no faults.
async fn set(operator: &Client, name: &str, value: &str) -> Result<(), String> {
    require(
        operator.set(name, value).await,
        &format!("{name} cannot be set"),
    )
}

/// Gives the nodes their addresses while there are no faults. The managers then connect to each node again, and it takes no
/// containers until they have synced.
pub(super) async fn assign_addresses(operator: &Client) -> Result<(), String> {
    require(operator.set_addresses().await, "the nodes got no addresses")?;
    tokio::time::sleep(SYNC_TIME).await;
    Ok(())
}

/// Enables services while there are no faults, unless they are enabled.
pub(super) async fn enable_services(operator: &Client) -> Result<(), String> {
    if operator.world.seen().swarm().is_some() {
        return Ok(());
    }
    expect(&operator.init_swarm(1).await, 200)
}

/// Creates and starts a container while there are no faults. Returns its ID.
async fn run_container(operator: &Client, options: &ContainerOptions) -> Result<String, String> {
    let (response, id) = operator.create(options).await;
    let id = id.ok_or_else(|| response.summary())?;
    expect(&operator.verb("start", &id, &id).await, 204)?;
    Ok(id)
}
