//! Recognises that a single manager has started together with its hosts, as after a power cut. The nodes that are still missing
//! then may be booting, and become part of an [outage](flotilla_model::inventory::Outage) however few they are.
//!
//! **Invariant**: a restart of the manager alone does not delay the rescheduling of a lost node.

use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::Host;
use flotilla_model::NodeId;
use flotilla_state::Cluster;
use futures_util::future::join_all;
use jiff::Timestamp;

use super::Nodes;

/// The longest wait for the first lists, which have the start times of the engines. It is below the default engine grace.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);

impl Nodes {
    /// Checks for a cold boot once. `before` is the state with which the manager has started.
    pub(crate) async fn detect_cold_boot(self: Arc<Self>, before: Arc<Cluster>) {
        let hosts = self.core.fleet.hosts();
        let ready_since = |host: &Host| {
            let node = before.node(host.info.id).filter(|node| node.is_ready());
            node.map(|node| node.since)
        };
        let were_ready = hosts.values().filter(|host| ready_since(host).is_some());
        let (reached, missing): (Vec<_>, Vec<_>) = were_ready.partition(|host| host.is_up());
        if missing.is_empty() {
            return;
        }
        let listed = join_all(reached.iter().map(|host| host.until_synced()));
        // An engine that has not listed by then is left out.
        let _ = tokio::time::timeout(LIST_TIMEOUT, listed).await;
        let times = reached.iter().filter_map(|host| {
            let seen = host.observed();
            let started = seen.to_own_clock(seen.networks.engine_started?);
            Some((ready_since(host)?, started))
        });
        if have_all_restarted(times) {
            let missing = || missing.iter().map(|host| host.info.id).collect();
            self.missing_after_cold_boot.get_or_init(missing);
            self.update_outage();
        }
    }

    /// Returns true if the node was ready before a cold boot, and did not respond when the manager started.
    pub(super) fn was_missing_after_cold_boot(&self, node: NodeId) -> bool {
        let missing = self.missing_after_cold_boot.get();
        missing.is_some_and(|missing| missing.contains(&node))
    }
}

/// Returns true if there are engines, and each has started since its node became ready. A running manager would have marked the
/// node down in between. Start times are in nanoseconds since 1970.
fn have_all_restarted(times: impl Iterator<Item = (Timestamp, i64)>) -> bool {
    let mut times = times.peekable();
    times.peek().is_some()
        && times.all(|(ready, started)| ready.as_nanosecond() < i128::from(started))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cold_boot_has_restarted_every_engine() {
        let ready = Timestamp::from_second(100).expect("a time in range");
        for (started, expected) in [
            (&[][..], false),
            (&[90], false),
            (&[200], true),
            (&[200, 300], true),
            (&[200, 90], false),
        ] {
            let times = started.iter().map(|at: &i64| (ready, at * 1_000_000_000));
            assert_eq!(have_all_restarted(times), expected, "{started:?}");
        }
    }
}
