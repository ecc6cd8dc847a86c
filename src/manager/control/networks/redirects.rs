//! Rewrites a container's `resolv.conf`. That is needed while its engine does not forward to its resolver, and again after
//! each start, because the engine regenerates the file.
//!
//! **Invariant**: at most one rewrite of a container is in progress. A new term repeats all of them, which is harmless.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use flotilla_model::{ContainerId, NetworkId};
use flotilla_protocol::dns::EMBEDDED_SERVER;
use parking_lot::Mutex;

use super::Networks;
use super::switches::SwitchQueue;
use crate::Error;
use crate::background::{Converging, Targets};

/// Each attempt creates a container, so a rewrite that keeps failing is abandoned until its target changes.
const MAX_ATTEMPTS: u32 = 5;
/// The delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The desired content of a container's `resolv.conf`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    /// The name servers.
    pub(crate) servers: Vec<Ipv4Addr>,
    /// The time of the container's last start.
    pub(crate) started: Option<i64>,
}

impl Target {
    /// Returns the engine's own name server.
    pub(crate) fn original() -> Self {
        Self {
            servers: vec![EMBEDDED_SERVER],
            started: None,
        }
    }
}

/// The containers whose files were rewritten, or are to be.
#[derive(Debug, Default)]
pub(super) struct Redirects {
    known: Mutex<BTreeMap<NetworkId, BTreeMap<ContainerId, Redirect>>>,
    pub(super) targets: Targets<(NetworkId, ContainerId), Target>,
}

#[derive(Debug)]
struct Redirect {
    target: Target,
    is_done: bool,
    failures: u32,
}

impl Redirect {
    const fn is_due(&self) -> bool {
        !self.is_done && self.failures < MAX_ATTEMPTS
    }
}

impl Redirects {
    /// Returns the containers that were redirected to the switches of a network.
    pub(super) fn of(&self, network: NetworkId) -> Vec<ContainerId> {
        self.select(network, |_| true)
    }

    /// Returns the containers whose last rewrite failed.
    pub(super) fn failed(&self, network: NetworkId) -> Vec<ContainerId> {
        self.select(network, |redirect| redirect.failures > 0)
    }

    /// Plans the rewrites of a network. A container without a target has stopped, or another network's switch serves it now.
    pub(super) fn plan(&self, network: NetworkId, targets: BTreeMap<ContainerId, Option<Target>>) {
        for (container, target) in targets {
            let object = (network, container);
            let Some(target) = target else {
                self.forget(network, container);
                self.targets.retain(object..=object, |_| false);
                continue;
            };
            if self.want(network, container, &target) {
                self.targets.set_unless_running(object, target, Target::eq);
            }
        }
    }

    /// Records a container's target. Returns true if it needs a rewrite.
    fn want(&self, network: NetworkId, container: ContainerId, target: &Target) -> bool {
        let fresh = || Redirect {
            target: target.clone(),
            is_done: false,
            failures: 0,
        };
        let mut known = self.known.lock();
        let redirect = known
            .entry(network)
            .or_default()
            .entry(container)
            .or_insert_with(fresh);
        if redirect.target != *target {
            *redirect = fresh();
        }
        redirect.is_due()
    }

    /// Records the outcome of a rewrite, unless the target has changed meanwhile.
    fn record(
        &self,
        network: NetworkId,
        container: ContainerId,
        target: &Target,
        has_succeeded: bool,
    ) {
        let mut known = self.known.lock();
        let redirect = known
            .get_mut(&network)
            .and_then(|all| all.get_mut(&container));
        let Some(redirect) = redirect.filter(|redirect| redirect.target == *target) else {
            return;
        };
        redirect.is_done = has_succeeded;
        redirect.failures = if has_succeeded {
            0
        } else {
            redirect.failures + 1
        };
        drop(known);
        if has_succeeded && *target == Target::original() {
            self.forget(network, container);
        }
    }

    fn is_due(&self, network: NetworkId, container: ContainerId) -> bool {
        let known = self.known.lock();
        known
            .get(&network)
            .and_then(|all| all.get(&container))
            .is_some_and(Redirect::is_due)
    }

    fn forget(&self, network: NetworkId, container: ContainerId) {
        let mut known = self.known.lock();
        let Some(redirects) = known.get_mut(&network) else {
            return;
        };
        redirects.remove(&container);
        if redirects.is_empty() {
            known.remove(&network);
        }
    }

    fn select(
        &self,
        network: NetworkId,
        is_selected: impl Fn(&Redirect) -> bool,
    ) -> Vec<ContainerId> {
        let known = self.known.lock();
        let redirects = known.get(&network).into_iter().flatten();
        let selected = redirects.filter(|(_, redirect)| is_selected(redirect));
        selected.map(|(container, _)| *container).collect()
    }
}

/// The background task that carries out the planned rewrites.
pub(super) struct NameServerRewrites<'a> {
    pub(super) networks: &'a Networks,
    pub(super) queue: &'a SwitchQueue,
}

impl Converging for NameServerRewrites<'_> {
    const NAME: &'static str = "name-servers";
    const MAX_CONCURRENCY: usize = 16;
    type Object = (NetworkId, ContainerId);
    type Target = Target;
    type Progress = ();

    async fn apply(
        &self,
        &(network, container): &Self::Object,
        target: &Target,
    ) -> Result<(), Error> {
        let fleet = &self.networks.core.fleet;
        let redirects = &self.queue.redirects;
        let host = fleet
            .inventory
            .get(&container)
            .and_then(|seen| fleet.host(&seen.host.id));
        // A node that returns queues its networks again.
        let Some(host) = host.filter(|host| host.is_up() && redirects.is_due(network, container))
        else {
            return Ok(());
        };
        let written = self
            .networks
            .set_name_servers(&host, container, &target.servers)
            .await;
        redirects.record(network, container, target, written.is_ok());
        match &written {
            // The target may have changed meanwhile.
            Ok(()) => self.queue.add(network),
            Err(error) => {
                tracing::warn!(%container, node = %host.info.name, %error, "failed to update a container's name servers")
            }
        }
        written
    }

    fn delay(&self, _: &Target, outcome: &Result<(), Error>, _: Duration) -> Option<Duration> {
        outcome.is_err().then_some(RETRY_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NETWORK: NetworkId = NetworkId::from_bytes([1; 32]);
    const CONTAINER: ContainerId = ContainerId::from_bytes([2; 32]);

    fn target(started: i64) -> Target {
        Target {
            servers: vec![Ipv4Addr::new(10, 99, 1, 254)],
            started: Some(started),
        }
    }

    #[test]
    fn a_file_is_rewritten_once_for_each_start_and_restored_at_the_end() {
        let redirects = Redirects::default();
        for target in [target(1), target(2), Target::original()] {
            assert!(redirects.want(NETWORK, CONTAINER, &target));
            redirects.record(NETWORK, CONTAINER, &target, true);
            assert!(target.started.is_none() || !redirects.want(NETWORK, CONTAINER, &target));
        }
        assert!(redirects.known.lock().is_empty());
    }

    #[test]
    fn a_rewrite_for_an_earlier_start_does_not_count() {
        let redirects = Redirects::default();
        assert!(redirects.want(NETWORK, CONTAINER, &target(1)));
        assert!(redirects.want(NETWORK, CONTAINER, &target(2)));
        redirects.record(NETWORK, CONTAINER, &target(1), true);
        assert!(redirects.is_due(NETWORK, CONTAINER));
    }

    #[test]
    fn a_failing_rewrite_is_reported_and_given_up_until_the_next_start() {
        let redirects = Redirects::default();
        for _ in 0..MAX_ATTEMPTS {
            assert!(redirects.want(NETWORK, CONTAINER, &target(1)));
            redirects.record(NETWORK, CONTAINER, &target(1), false);
        }
        assert!(!redirects.want(NETWORK, CONTAINER, &target(1)));
        assert_eq!(redirects.failed(NETWORK), [CONTAINER]);
        assert!(redirects.want(NETWORK, CONTAINER, &target(2)));
    }
}
