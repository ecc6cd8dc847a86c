//! Keeps the cluster from adding an engine that another one manages.

use std::time::Duration;

use flotilla_engine::Contact;
use flotilla_model::inventory::Facts;
use flotilla_planner::requests::nodes::admission::Member;

use super::Nodes;

/// How long the managers of another cluster get to show that an engine is theirs.
pub(super) const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for an engine that has just begun to respond. They may have yet to reconnect.
pub(super) const LATE_CLAIM_TIMEOUT: Duration = Duration::from_secs(20);

/// Why an engine cannot join.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("{0}")]
    Unreachable(String),
    #[error("cannot check whether another cluster manages it: {0}")]
    Unchecked(flotilla_engine::Error),
    #[error(
        "another Flotilla cluster manages it. To join that cluster, start this manager with --join, --token and an empty \
         data directory. To take the host over, run `flotilla node rm --force` for it in that cluster or stop that \
         cluster's managers for good, and then run `flotilla node add {0}`"
    )]
    Managed(String),
}

impl Nodes {
    /// Returns the facts of a new engine, unless another cluster manages it or that cannot be checked.
    pub(super) async fn unless_managed(
        &self,
        member: &Member,
        engine: Contact,
        timeout: Duration,
    ) -> Result<Facts, Obstacle> {
        // Another check would remove this one's claim.
        let _checking = self.claims.lock(engine.facts.engine_id.clone()).await;
        match engine
            .is_managed_by_another(self.core.settings.cluster, timeout)
            .await
        {
            Ok(false) => Ok(engine.facts),
            Ok(true) => Err(Obstacle::Managed(member.endpoint.shown())),
            Err(error) => Err(Obstacle::Unchecked(error)),
        }
    }
}
