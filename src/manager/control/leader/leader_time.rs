//! Reads the [leader's clock](flotilla_planner::clocks).
//!
//! **Invariant**: a manager reports the time that it has learned, so a leader that has yet to adopt its own misleads nobody.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_model::ManagerId;
use flotilla_runtime::clock;
use flotilla_transport::full;
use futures_util::future::join_all;
use http::Request;
use http_body_util::{BodyExt as _, Limited};
use jiff::{SignedDuration, Timestamp};

use super::Core;
use crate::Leader;

/// The route for reading the cluster's unshifted time.
pub const TIME_PATH: &str = "/flotilla/v1/managers/time";
const INTERVAL: Duration = Duration::from_secs(10);
/// The interval until a first reading has arrived.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// A later response is too inexact.
const TIMEOUT: Duration = Duration::from_secs(1);
const MAX_RESPONSE_BYTES: usize = 256;

impl Core {
    /// Reads the time of each leader, until the manager stops.
    pub(crate) async fn follow_leaders_time(self: Arc<Self>) {
        loop {
            let leader = self.leader();
            let sources = match leader {
                Leader::Other(leader) => vec![leader],
                // This manager may be elected before it has seen a leader.
                Leader::Nobody if self.unshifted_time().is_none() => self.other_managers(),
                Leader::Nobody | Leader::Me => Vec::new(),
            };
            let read = |manager| tokio::time::timeout(TIMEOUT, self.read_time_of(manager));
            join_all(sources.into_iter().map(read)).await;
            let delay = self.unshifted_time().map_or(RETRY_DELAY, |_| INTERVAL);
            let _ = tokio::time::timeout(delay, self.until_leader_changes(leader)).await;
        }
    }

    async fn read_time_of(&self, manager: ManagerId) -> Option<()> {
        let request = Request::new(full(Bytes::new()));
        let reply = self
            .send_to_manager(manager, TIME_PATH, request)
            .await
            .ok()?;
        let body = Limited::new(reply.into_body(), MAX_RESPONSE_BYTES).collect();
        // A manager that does not know the time responds with `null`.
        let time = serde_json::from_slice(&body.await.ok()?.to_bytes()).ok()?;
        // A leader's time is its own.
        if self.leader() != Leader::Me || self.term().log.is_over() {
            self.leader_clock.lock().record(time, self.uptime());
        }
        Some(())
    }

    /// Returns the cluster's unshifted time, if this manager knows it.
    pub fn unshifted_time(&self) -> Option<Timestamp> {
        self.leader_clock.lock().unshifted(self.uptime())
    }

    /// Takes this manager's clock for the leader's.
    pub(super) fn record_own_time(&self) {
        if let Ok(time) = clock::now().checked_sub(self.cluster().time_shifted()) {
            self.leader_clock.lock().record(time, self.uptime());
        }
    }

    /// Returns by how much this manager's clock is ahead of the leader's, if they differ.
    pub(super) fn ahead_of_leader(&self) -> Option<SignedDuration> {
        let shifted = self.cluster().time_shifted();
        (self.leader_clock.lock()).ahead(clock::now(), self.uptime(), shifted)
    }

    fn uptime(&self) -> Duration {
        clock::instant() - self.began
    }
}
