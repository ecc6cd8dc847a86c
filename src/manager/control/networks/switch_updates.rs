//! Sends planned configurations to switches.
//!
//! **Invariant**: a switch receives one update at a time, with increasing revisions, so a response is never attributed
//! to the wrong update.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::Host;
use flotilla_model::{ContainerId, NetworkId};
use flotilla_planner::overlay::ConfigResponse;
use flotilla_protocol::{Configuration, SwitchRequest};
use flotilla_runtime::clock;
use parking_lot::Mutex;
use raft_store::ProposeError;

use super::switch_round::Update;
use crate::background::{Converging, Targets};
use crate::{Core, Error};

/// Timeout for a switch to take its configuration.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before an unacknowledged update is retried.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The known configurations of switches, and the updates that they lack.
#[derive(Debug, Default)]
pub(super) struct UpdateTracker {
    known: Mutex<BTreeMap<ContainerId, Known>>,
    pub(super) targets: Targets<(NetworkId, ContainerId), Arc<Update>>,
}

/// A switch's last known configuration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Known {
    /// The highest revision that it was sent or has reported.
    revision: u64,
    /// The hash of the rest. `None` if this manager did not send it, or does not know whether it arrived.
    content: Option<u64>,
}

impl UpdateTracker {
    /// Replaces the planned updates of a network. Skips the switches that have their configuration, or are getting it.
    pub(super) fn plan(&self, network: NetworkId, updates: Vec<Update>) {
        let mut outdated = BTreeSet::new();
        for update in updates {
            if self.has(update.switch, update.content) {
                continue;
            }
            outdated.insert(update.switch);
            let object = (network, update.switch);
            let is_same = |old: &Arc<Update>, new: &Arc<Update>| old.content == new.content;
            self.targets
                .set_unless_running(object, Arc::new(update), is_same);
        }
        let [first, last] = [0, u8::MAX].map(|byte| (network, ContainerId::from_bytes([byte; 32])));
        self.targets
            .retain(first..=last, |(_, switch)| outdated.contains(switch));
    }

    /// Forgets switches that are gone.
    pub(super) fn retain(&self, is_there: impl Fn(&ContainerId) -> bool) {
        self.known.lock().retain(|switch, _| is_there(switch));
    }

    /// Returns true if a switch has acknowledged this content, and no other was sent since.
    fn has(&self, switch: ContainerId, content: u64) -> bool {
        self.known
            .lock()
            .get(&switch)
            .is_some_and(|known| known.content == Some(content))
    }

    /// Begins an update and returns its revision, which is at least `minimum`.
    fn begin(&self, switch: ContainerId, minimum: u64) -> u64 {
        let mut all = self.known.lock();
        let known = all.entry(switch).or_default();
        known.revision = minimum.max(known.revision.saturating_add(1));
        known.content = None;
        known.revision
    }

    /// Records the revision that a switch has reported, with its content if that is known.
    fn record(&self, switch: ContainerId, revision: u64, content: Option<u64>) {
        self.known
            .lock()
            .insert(switch, Known { revision, content });
    }
}

/// The background task that sends the planned updates.
pub(super) struct SwitchUpdates<'a> {
    core: &'a Core,
    tracker: &'a UpdateTracker,
    first_revision: u64,
}

impl<'a> SwitchUpdates<'a> {
    pub(super) fn new(core: &'a Core, tracker: &'a UpdateTracker) -> Self {
        Self {
            core,
            tracker,
            // A configuration of an earlier term may still arrive, and the state's time does not advance without a commit.
            first_revision: u64::try_from(clock::now().as_millisecond()).unwrap_or_default(),
        }
    }

    /// Sends an update until the switch applies it. It does not if it has a later revision.
    async fn send(&self, host: &Host, update: &Update) -> Result<(), Error> {
        let minimum = update.configuration.revision.max(self.first_revision);
        loop {
            let revision = self.tracker.begin(update.switch, minimum);
            let configuration = Configuration {
                revision,
                ..update.complete()
            };
            let response = |output: &[u8]| ConfigResponse::read(output, revision);
            let mut attachment = host.attach(update.switch, TIMEOUT).await?;
            let ConfigResponse::Later(later) =
                attachment.exchange(&lines(configuration), response).await?
            else {
                self.tracker
                    .record(update.switch, revision, Some(update.content));
                return Ok(());
            };
            // Either another manager leads by now, or the time of the log was set back.
            tracing::debug!(node = %host.info.name, revision = later, "a switch has a later configuration");
            self.core.catch_up().await?;
            if !self.core.store.status().borrow().is_leader() {
                return Err(Error::Commit(ProposeError::NotLeader { hint: None }));
            }
            self.tracker.record(update.switch, later, None);
        }
    }
}

impl Converging for SwitchUpdates<'_> {
    const NAME: &'static str = "switches";
    type Object = (NetworkId, ContainerId);
    type Target = Arc<Update>;
    type Progress = ();

    async fn apply(&self, _: &Self::Object, update: &Arc<Update>) -> Result<(), Error> {
        // A node that returns queues its networks again.
        let is_needed = !self.tracker.has(update.switch, update.content)
            && self.core.view(|view| {
                view.is_up(update.node) && view.inventory.switches.contains(&update.switch)
            });
        let Some(host) = self.core.fleet.host(&update.node).filter(|_| is_needed) else {
            return Ok(());
        };
        let sent = self.send(&host, update).await;
        sent.inspect_err(
            |error| tracing::debug!(node = %host.info.name, %error, "failed to update a switch"),
        )
    }

    fn delay(&self, _: &Arc<Update>, outcome: &Result<(), Error>, _: Duration) -> Option<Duration> {
        outcome.is_err().then_some(RETRY_DELAY)
    }
}

/// Encodes the configuration, followed by a report request that acknowledges it. The leading newline ends any partial
/// line from an earlier connection.
fn lines(configuration: Configuration) -> String {
    let configure = SwitchRequest::Configure(Box::new(configuration));
    let requests = [configure, SwitchRequest::Report].map(|request| {
        let request = serde_json::to_string(&request).expect("a request is plain data");
        request + "\n"
    });
    format!("\n{}", requests.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SWITCH: ContainerId = ContainerId::from_bytes([1; 32]);

    #[test]
    fn content_is_known_only_between_its_acknowledgement_and_the_next_update() {
        let tracker = UpdateTracker::default();
        assert_eq!(tracker.begin(SWITCH, 100), 100);
        assert!(!tracker.has(SWITCH, 7));
        tracker.record(SWITCH, 100, Some(7));
        assert!(tracker.has(SWITCH, 7) && !tracker.has(SWITCH, 8));
        // The state is the same, and a container has another address.
        assert_eq!(tracker.begin(SWITCH, 100), 101);
        assert!(!tracker.has(SWITCH, 7));
        assert_eq!(tracker.begin(SWITCH, 110), 110);
    }

    #[test]
    fn update_is_resent_above_a_newer_revision() {
        let tracker = UpdateTracker::default();
        assert_eq!(tracker.begin(SWITCH, 100), 100);
        tracker.record(SWITCH, 500, None);
        assert_eq!(tracker.begin(SWITCH, 100), 501);
    }
}
