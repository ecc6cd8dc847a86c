//! Decides when a container's `resolv.conf` is rewritten. That is needed while its engine does not forward to its
//! resolver, and again after each start, because the engine regenerates the file.
//!
//! **Invariant**: at most one rewrite of a container is in progress. A new term repeats all of them, which is harmless.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use flotilla_model::{ContainerId, NetworkId};
use flotilla_protocol::dns::EMBEDDED_SERVER;

/// Each attempt creates a container, so a rewrite that keeps failing is abandoned until its target changes.
const MAX_ATTEMPTS: u32 = 5;

/// The desired content of a container's `resolv.conf`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    /// The name servers.
    pub(crate) servers: Vec<Ipv4Addr>,
    /// The time of the container's last start.
    pub(crate) started: Option<i64>,
}

/// The containers whose files were rewritten, or are to be.
#[derive(Debug, Default)]
pub(crate) struct Redirects(BTreeMap<NetworkId, BTreeMap<ContainerId, Redirect>>);

#[derive(Debug)]
struct Redirect {
    target: Target,
    progress: Progress,
    failures: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Due,
    Running,
    Done,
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

impl Redirects {
    /// Returns the containers that were redirected to the switches of a network.
    pub(crate) fn of(&self, network: NetworkId) -> Vec<ContainerId> {
        let redirects = self.0.get(&network).into_iter().flatten();
        redirects.map(|(container, _)| *container).collect()
    }

    /// Returns the containers whose last rewrite failed.
    pub(crate) fn failed(&self, network: NetworkId) -> Vec<ContainerId> {
        let redirects = self.0.get(&network).into_iter().flatten();
        let failed = redirects.filter(|(_, redirect)| redirect.failures > 0);
        failed.map(|(container, _)| *container).collect()
    }

    /// Returns true if a rewrite is to begin now. [`Self::end`] must follow.
    pub(crate) fn begin(&mut self, network: NetworkId, id: ContainerId, target: &Target) -> bool {
        let fresh = || Redirect {
            target: target.clone(),
            progress: Progress::Due,
            failures: 0,
        };
        let redirect = self.0.entry(network).or_default().entry(id);
        let redirect = redirect.or_insert_with(fresh);
        if redirect.progress != Progress::Running && redirect.target != *target {
            *redirect = fresh();
        }
        let is_due = redirect.progress == Progress::Due && redirect.failures < MAX_ATTEMPTS;
        if is_due {
            redirect.progress = Progress::Running;
        }
        is_due
    }

    /// Records the outcome of a rewrite.
    pub(crate) fn end(&mut self, network: NetworkId, id: ContainerId, has_succeeded: bool) {
        let Some(redirect) = self.0.get_mut(&network).and_then(|all| all.get_mut(&id)) else {
            return;
        };
        (redirect.progress, redirect.failures) = match has_succeeded {
            true => (Progress::Done, 0),
            false => (Progress::Due, redirect.failures + 1),
        };
        if has_succeeded && redirect.target == Target::original() {
            self.forget(network, id);
        }
    }

    /// Forgets a container that has stopped, or that another network's switch serves now.
    pub(crate) fn forget(&mut self, network: NetworkId, id: ContainerId) {
        let Some(redirects) = self.0.get_mut(&network) else {
            return;
        };
        if redirects.get(&id).map(|it| it.progress) != Some(Progress::Running) {
            redirects.remove(&id);
        }
        if redirects.is_empty() {
            self.0.remove(&network);
        }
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
        let mut redirects = Redirects::default();
        for target in [target(1), target(2), Target::original()] {
            assert!(redirects.begin(NETWORK, CONTAINER, &target));
            assert!(!redirects.begin(NETWORK, CONTAINER, &self::target(3)));
            redirects.end(NETWORK, CONTAINER, true);
            assert!(target.started.is_none() || !redirects.begin(NETWORK, CONTAINER, &target));
        }
        assert!(redirects.0.is_empty());
    }

    #[test]
    fn a_failing_rewrite_is_reported_and_given_up_until_the_next_start() {
        let mut redirects = Redirects::default();
        for _ in 0..MAX_ATTEMPTS {
            assert!(redirects.begin(NETWORK, CONTAINER, &target(1)));
            redirects.end(NETWORK, CONTAINER, false);
        }
        assert!(!redirects.begin(NETWORK, CONTAINER, &target(1)));
        assert_eq!(redirects.failed(NETWORK), [CONTAINER]);
        assert!(redirects.begin(NETWORK, CONTAINER, &target(2)));
    }
}
