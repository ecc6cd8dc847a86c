//! Keeps the cluster from adding an engine that another one manages, or that is a team's builder.

use std::time::Duration;

use flotilla_engine::Contact;
use flotilla_model::inventory::Facts;
use flotilla_model::{Endpoint, TeamName};
use flotilla_planner::requests::nodes::admission::DesiredNode;
use futures_util::future::join_all;

use super::Nodes;

/// How long the managers of another cluster get to show that an engine is theirs.
pub(super) const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for an engine that has just begun to respond. They may have yet to reconnect.
pub(super) const LATE_CLAIM_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for the login to a team's builder.
const BUILDER_TIMEOUT: Duration = Duration::from_secs(10);

/// Why an engine cannot join.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("{}", without_node(.0))]
    Unreachable(flotilla_engine::Error),
    #[error("no response within {}ms", .0.as_millis())]
    SilentAtStart(Duration),
    #[error("no response")]
    Silent,
    #[error("cannot check whether another cluster manages it: {0}")]
    Unchecked(flotilla_engine::Error),
    #[error(
        "another Flotilla cluster manages it. To join that cluster, start this manager with --join, --token and an empty \
         data directory. To take the host over, run `flotilla node rm --force` for it in that cluster or stop that \
         cluster's managers for good, and then run `flotilla node add {0}`"
    )]
    Managed(String),
    #[error(
        "it is the builder of team {0}, which is root there. Withdraw it with `flotilla team update {0} --allow-rm \
         builder:ENGINE`, and reinstall the host before it runs others' work"
    )]
    Builder(TeamName),
}

/// Describes a failed first contact. The reader knows the endpoint, so the provisional name would only confuse.
fn without_node(error: &flotilla_engine::Error) -> String {
    use flotilla_engine::Error::{Down, Incompatible, InvalidResponse, Refused, Unreachable};
    match error {
        Unreachable { source, .. } => source.to_string(),
        Incompatible { why, .. } | InvalidResponse { why, .. } => why.clone(),
        Down { .. } | Refused { .. } => error.to_string(),
    }
}

impl Nodes {
    /// Returns the team whose builder an engine is, under any address. A builder that does not respond is compared only by
    /// its endpoint, so that its outage keeps no node out.
    pub async fn team_building_on(&self, endpoint: &Endpoint, engine: &Facts) -> Option<TeamName> {
        let cluster = self.core.cluster();
        let name = &"builder".parse().ok()?;
        let checks = cluster.teams().map(|team| async move {
            let builder = team.builder()?;
            if builder == endpoint {
                return Some(team.name.clone());
            }
            let contact = self
                .core
                .fleet
                .connect_within(BUILDER_TIMEOUT, builder, name);
            (contact.await.ok()?.facts.engine_id == engine.engine_id).then(|| team.name.clone())
        });
        join_all(checks).await.into_iter().flatten().next()
    }

    /// Returns the facts of a new engine, unless another cluster manages it or that cannot be checked.
    pub(super) async fn unless_managed(
        &self,
        member: &DesiredNode,
        engine: Contact,
        timeout: Duration,
    ) -> Result<Facts, Obstacle> {
        if let Some(team) = self.team_building_on(&member.endpoint, &engine.facts).await {
            return Err(Obstacle::Builder(team));
        }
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
