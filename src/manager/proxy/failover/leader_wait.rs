//! Limits how long a change is retried while no leader responds.

use std::time::{Duration, Instant};

use api_compat::protocol::error::ApiError;
use flotilla_control::Leader;
use flotilla_runtime::clock;

/// Timeout for an election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout from the first failed attempt. It covers an election and one attempt over a dead connection, which takes 5 s
/// to fail.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(12);
/// Delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The time for which a change has waited for a leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderWait {
    first_failure: Option<Instant>,
    leaderless_since: Option<Instant>,
}

impl LeaderWait {
    /// Pauses after an attempt at `leader` has failed. Fails if the change has waited too long.
    pub(crate) async fn wait(&mut self, leader: Leader) -> Result<(), ApiError> {
        if self.has_expired(leader, clock::instant()) {
            return Err(match leader {
                Leader::Nobody => no_leader(),
                Leader::Me | Leader::Other(_) => {
                    ApiError::unavailable("the leader is not responding: try again")
                }
            });
        }
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }

    fn has_expired(&mut self, leader: Leader, now: Instant) -> bool {
        let first_failure = *self.first_failure.get_or_insert(now);
        let since = self.leaderless_since.unwrap_or(now);
        self.leaderless_since = (leader == Leader::Nobody).then_some(since);
        now >= first_failure + TOTAL_TIMEOUT
            || (leader == Leader::Nobody && now >= since + ELECTION_TIMEOUT)
    }
}

fn no_leader() -> ApiError {
    ApiError::unavailable(
        "the cluster has no leader, so changes are not possible: a majority of managers must be up and reach each \
         other. `flotilla manager ls` shows them. If the majority is permanently lost, see `flotilla recover --help`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_attempt_leaves_time_for_another_one() {
        use Leader::{Me, Nobody};
        // The failed attempts with their seconds. Only the last of each ends the wait.
        let cases: [&[(Leader, u64)]; 4] = [
            &[(Nobody, 0), (Nobody, 4), (Nobody, 5)],
            &[(Nobody, 0), (Me, 7), (Me, 11), (Me, 12)],
            &[(Me, 0), (Me, 4), (Nobody, 5), (Nobody, 9), (Nobody, 10)],
            &[(Nobody, 0), (Me, 4), (Nobody, 8), (Nobody, 12)],
        ];
        let start = clock::instant();
        for attempts in cases {
            let mut wait = LeaderWait::default();
            let last = attempts.iter().position(|&(leader, second)| {
                wait.has_expired(leader, start + Duration::from_secs(second))
            });
            assert_eq!(last, Some(attempts.len() - 1), "{attempts:?}");
        }
    }
}
