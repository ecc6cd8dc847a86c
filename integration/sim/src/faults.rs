//! The record of the faults in a world: how often each kind took effect, and when each host was out of service.
//!
//! **Invariant**: a fault is counted where it disturbs something, not where it is scheduled.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fake_engine::checker::restarts::{Cause, Outage};
use flotilla_runtime::clock;

/// An observable effect of an injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// An engine was slow to handle a request.
    SlowRequest,
    /// A connection was reset before its request was handled.
    ResetRequest,
    /// An engine handled a request, and the response was lost.
    LostResponse,
    /// An engine handled a request after its connection was reset.
    LateRequest,
    /// An event was delayed.
    LateEvent,
    /// An event was never sent.
    LostEvent,
    /// An open event stream was closed.
    BrokenEventStream,
    /// A host refused a connection because its engine was stopped.
    RefusedConnection,
    /// An ssh host accepted a connection and then reported that its engine was stopped.
    RefusedOverSsh,
    /// A connection attempt went to a host that was cut off or had no power.
    SilentHost,
    /// A request waited for a hung engine.
    HungRequest,
    /// A packet was dropped because a manager was cut off from a host in both directions.
    IsolatedManager,
    /// A packet to a host was dropped by a one-way cut.
    DroppedRequest,
    /// A packet from a host was dropped by a one-way cut.
    DroppedResponse,
    /// A packet was lost at random and had to be retransmitted.
    LostPacket,
    /// A packet was delayed by latency.
    DelayedPacket,
    /// A manager was killed.
    KilledManager,
    /// A manager lost power.
    ManagerPowerLoss,
    /// A manager started while a host had not booted yet.
    StaggeredBoot,
    /// A write to the log failed because the disk was full.
    FullDisk,
    /// The leader lost the state of its term.
    NewTerm,
    /// Change notifications were lost before the leader processed them.
    LostNotification,
    /// A manager's clock was set.
    ClockJump,
    /// A node was drained.
    DrainedNode,
    /// A keeper crashed.
    KilledKeeper,
    /// A watchdog killed a hung keeper.
    HungKeeper,
    /// A write to a keeper's disk failed.
    KeeperDiskError,
    /// A scrub found damage in a standby copy.
    DamagedCopy,
    /// A keeper refused to copy a volume whose disk was not mounted.
    UnmountedVolume,
    /// A keeper stopped a container for a copy.
    StoppedForCopy,
    /// A standby copy was promoted.
    PromotedCopy,
    /// A volume moved to its standby.
    MovedToStandby,
    /// A manager was stopped gracefully.
    GracefulShutdown,
    /// An agent was replaced by a newer generation.
    UpgradedAgent,
    /// A tunnel's key was replaced.
    RotatedKey,
    /// A container ran with a client's edited files.
    UploadedEdit,
    /// The cluster noticed that a node's disk was full.
    FullNodeDisk,
    /// Garbage collection removed an image.
    CollectedImage,
    /// The webhook received an alert.
    DeliveredAlert,
    /// The autoscaler added replicas.
    ScaledUp,
    /// A rebalance moved a container.
    Rebalanced,
    /// A volume without a standby copy moved to another node.
    MovedVolume,
    /// Compose replaced the containers of a service.
    Deployed,
    /// Compose learned that its deploy was rolled back.
    RolledBack,
    /// A Compose project was rolled back to a revision.
    RestoredProject,
    /// A stack was deployed as a whole.
    DeployedStack,
    /// The deploy of a stack failed, and was undone.
    RevertedStack,
    /// A stack was rolled back to a revision.
    RestoredStack,
    /// A message between managers was lost or duplicated at random.
    DisturbedMessage,
    /// A message between managers was dropped by a partition.
    PartitionedManagers,
    /// A manager was replaced by a new one.
    ReplacedManager,
}

impl Effect {
    /// Returns the effects that every long run of seeds with this many managers must have.
    #[must_use]
    pub fn expected(managers: usize) -> Vec<Self> {
        let mut expected = vec![
            Self::SlowRequest,
            Self::ResetRequest,
            Self::LostResponse,
            Self::LateRequest,
            Self::LateEvent,
            Self::LostEvent,
            Self::BrokenEventStream,
            Self::RefusedConnection,
            Self::RefusedOverSsh,
            Self::SilentHost,
            Self::HungRequest,
            Self::IsolatedManager,
            Self::DroppedRequest,
            Self::DroppedResponse,
            Self::LostPacket,
            Self::DelayedPacket,
            Self::KilledManager,
            Self::ManagerPowerLoss,
            Self::StaggeredBoot,
            Self::FullDisk,
            Self::NewTerm,
            Self::ClockJump,
            Self::LostNotification,
            Self::DrainedNode,
            Self::KilledKeeper,
            Self::HungKeeper,
            Self::KeeperDiskError,
            Self::DamagedCopy,
            Self::UnmountedVolume,
            Self::StoppedForCopy,
            Self::PromotedCopy,
            Self::MovedToStandby,
            Self::GracefulShutdown,
            Self::UpgradedAgent,
            Self::RotatedKey,
            Self::UploadedEdit,
            Self::FullNodeDisk,
            Self::CollectedImage,
            Self::DeliveredAlert,
            Self::ScaledUp,
            Self::Rebalanced,
            Self::MovedVolume,
            Self::Deployed,
            Self::RolledBack,
            Self::RestoredProject,
            Self::DeployedStack,
            Self::RevertedStack,
            Self::RestoredStack,
        ];
        if managers > 1 {
            expected.extend([
                Self::DisturbedMessage,
                Self::PartitionedManagers,
                Self::ReplacedManager,
            ]);
        }
        expected
    }
}

/// The faults of one world.
#[derive(Debug, Default)]
pub(super) struct FaultLog(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    effects: BTreeMap<Effect, u64>,
    outages: Vec<Outage>,
    blackouts: Vec<Duration>,
}

impl FaultLog {
    /// Counts one effect of a fault.
    pub(super) fn count(&self, effect: Effect) {
        *self.lock().effects.entry(effect).or_default() += 1;
    }

    /// Returns the count of one effect.
    pub(super) fn times(&self, effect: Effect) -> u64 {
        let times = self.lock().effects.get(&effect).copied();
        times.unwrap_or_default()
    }

    /// Returns the counts of all effects.
    pub(super) fn effects(&self) -> BTreeMap<Effect, u64> {
        self.lock().effects.clone()
    }

    /// Records that an outage of a host begins (`is_out`) or ends.
    pub(super) fn set_outage(&self, node: &str, cause: Cause, is_out: bool) {
        let mut state = self.lock();
        if is_out {
            return state.outages.push(Outage {
                node: node.to_owned(),
                cause,
                from: now(),
                until: Duration::MAX,
            });
        }
        let is_open = |one: &&mut Outage| {
            one.node == node && one.cause == cause && one.until == Duration::MAX
        };
        if let Some(outage) = state.outages.iter_mut().find(is_open) {
            outage.until = now();
        }
    }

    /// Records that all hosts and managers lose power now.
    pub(super) fn note_blackout(&self) {
        self.lock().blackouts.push(now());
    }

    /// Returns all outages of hosts, and the times of all blackouts.
    pub(super) fn outages(&self) -> (Vec<Outage>, Vec<Duration>) {
        let state = self.lock();
        (state.outages.clone(), state.blackouts.clone())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the time since 1970, as engines record it.
fn now() -> Duration {
    clock::now().as_duration().unsigned_abs()
}
