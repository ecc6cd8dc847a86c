//! Follows changes of the system's clock without stretching or cutting delays.
//!
//! A jump is ignored at first, because many are undone within seconds. If it lasts, the leader moves the cluster's stored
//! times along with it.
//!
//! **Invariant**: while the stored times and the leader's clock disagree, delays look longer, never shorter.

use std::sync::Arc;
use std::time::Duration;

use flotilla_runtime::clock::{self, MAX_STEP};
use flotilla_state::{Command, TIME_CHANGES};
use jiff::{SignedDuration, Timestamp};

use super::Core;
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
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let leads =
                self.leader() == Leader::Me && self.cluster().feature_level() >= TIME_CHANGES;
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
            if leads {
                self.rewind_to_own_clock().await;
            }
        }
    }

    /// Returns false if the jump is still to be followed.
    async fn follow_jump(&self, by: SignedDuration, leads: bool) -> bool {
        let from = clock::now();
        if by.is_negative() {
            clock::accept(by);
        }
        let is_stored = !leads
            || self
                .set_time(from, from.checked_add(by).unwrap_or(from))
                .await;
        if by.is_positive() {
            // If the command took effect after all, the next check finds the cluster's time ahead and undoes it.
            if !is_stored {
                return false;
            }
            clock::accept(by);
        }
        tracing::warn!(
            seconds = by.as_secs(),
            "followed the jump of the system's clock"
        );
        true
    }

    /// Without this, nothing would be due until this manager's clock has caught up with that of an earlier leader.
    async fn rewind_to_own_clock(&self) {
        let (latest, now) = (self.cluster().now(), clock::now());
        let behind = latest.duration_since(now);
        if behind > MAX_STEP {
            let seconds = behind.as_secs();
            tracing::warn!(
                seconds,
                "this manager's clock is behind the cluster's time; check the managers' clocks"
            );
            self.set_time(now, now).await;
        }
    }

    /// Returns true if the time is set. Only the leader's clock counts, so the command is never forwarded.
    async fn set_time(&self, from: Timestamp, to: Timestamp) -> bool {
        let term = self.term();
        let result = self.commit_in(&term, Command::SetTime { from, to }).await;
        term.tag_pulls.forget_all();
        result
            .inspect_err(|error| tracing::warn!(%error, "failed to set the cluster's time"))
            .is_ok()
    }
}
