//! Follows changes of the system's clock without stretching or cutting delays.
//!
//! A jump is ignored at first, because many are undone within seconds. If it lasts, the leader moves the cluster's stored
//! times along with it. So does a new leader whose clock differs from that of the last one.
//!
//! **Invariant**: while the stored times and the leader's clock disagree, delays look longer, never shorter.

use std::sync::Arc;
use std::time::Duration;

use flotilla_runtime::clock::{self, MAX_STEP};
use flotilla_state::Command;
use jiff::{SignedDuration, Timestamp};

use super::Core;
use super::term::Term;
use crate::Leader;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a jump has to last before the leader follows it.
const JUMP_DELAY: Duration = Duration::from_mins(1);
/// The same for other managers. It leaves time for an election that the same event has caused.
const FOLLOWER_JUMP_DELAY: Duration = Duration::from_secs(70);

impl Core {
    /// Watches the system's clock until the manager stops.
    pub(crate) async fn follow_clock(self: Arc<Self>) {
        clock::ignore_jumps();
        let mut jumped = None;
        let mut was_skewed = false;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let leads = self.leader() == Leader::Me;
            let by = clock::deviation();
            if by.abs() <= MAX_STEP {
                clock::accept(by);
                jumped = None;
            } else {
                let since = *jumped.get_or_insert_with(|| {
                    tracing::warn!(
                        seconds = by.as_secs(),
                        "the system's clock has jumped; ignoring that for a minute"
                    );
                    clock::instant()
                });
                let delay = if leads {
                    JUMP_DELAY
                } else {
                    FOLLOWER_JUMP_DELAY
                };
                if clock::instant() >= since + delay && self.follow_jump(by, leads).await {
                    jumped = None;
                }
            }
            // A new leader has no term until it has adopted the time.
            if leads && !self.term().log.is_over() {
                self.rewind_to_own_clock().await;
                self.record_own_time();
            }
            let ahead = self
                .ahead_of_leader()
                .filter(|_| self.leader() != Leader::Me);
            if let Some(ahead) = ahead.filter(|_| !was_skewed) {
                let seconds_ahead = ahead.as_secs();
                tracing::warn!(
                    seconds_ahead,
                    "this manager's clock differs from the leader's; synchronise the clocks"
                );
            }
            was_skewed = ahead.is_some();
        }
    }

    /// Moves the stored times to the clock of this manager, which has just been elected. That must be its first command.
    /// Returns false if it is still to be done.
    pub(crate) async fn adopt_time(&self, raft_term: u64) -> bool {
        if let Some(ahead) = self.ahead_of_leader() {
            let term = Term::new(self.store.clone(), Some(raft_term), &self.metrics);
            let to = clock::now();
            let is_set = self
                .set_time(&term, to.checked_sub(ahead).unwrap_or(to), to)
                .await;
            term.end();
            if !is_set {
                return false;
            }
            let seconds_ahead = ahead.as_secs();
            tracing::warn!(
                seconds_ahead,
                "this manager's clock differs from the last leader's; the cluster follows it"
            );
        }
        self.record_own_time();
        true
    }

    /// Returns when this manager started, for comparison with timestamps in the state.
    pub(crate) fn started_at(&self) -> Timestamp {
        let now = clock::now();
        now.checked_sub(clock::instant() - self.began)
            .unwrap_or(now)
    }

    /// Follows a jump, with the times that are kept in memory.
    fn accept_jump(&self, by: SignedDuration) {
        clock::accept(by);
        self.fleet.shift_times(by);
    }

    /// Returns false if the jump is still to be followed.
    async fn follow_jump(&self, by: SignedDuration, leads: bool) -> bool {
        let from = clock::now();
        if by.is_negative() {
            self.accept_jump(by);
        }
        let is_stored = !leads
            || self
                .set_time(&self.term(), from, from.checked_add(by).unwrap_or(from))
                .await;
        if by.is_positive() {
            // If the command took effect after all, the next check finds the cluster's time ahead and undoes it.
            if !is_stored {
                return false;
            }
            self.accept_jump(by);
        }
        tracing::warn!(
            seconds = by.as_secs(),
            "followed the jump of the system's clock"
        );
        true
    }

    /// Without this, nothing would be due until this manager's clock has caught up with that of an earlier leader.
    async fn rewind_to_own_clock(&self) {
        let latest = self.cluster().now();
        let now = clock::now();
        let behind = latest.duration_since(now);
        if behind > MAX_STEP {
            let seconds = behind.as_secs();
            tracing::warn!(
                seconds,
                "this manager's clock is behind the cluster's time; check the managers' clocks"
            );
            self.set_time(&self.term(), now, now).await;
        }
    }

    /// Returns true if the time is set. Only the leader's clock counts, so the command is never forwarded.
    async fn set_time(&self, term: &Term, from: Timestamp, to: Timestamp) -> bool {
        let result = self.commit_in(term, Command::SetTime { from, to }).await;
        term.services.tag_pulls.forget_all();
        result
            .inspect_err(|error| tracing::warn!(%error, "failed to set the cluster's time"))
            .is_ok()
    }
}
