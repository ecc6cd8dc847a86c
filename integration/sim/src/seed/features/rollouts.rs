//! What the workloads of Compose and of stacks share: the outcome of a rollout, and the choice and the check of revisions.

use std::collections::BTreeSet;

use flotilla_model::admin_api::{RollbackRequest, RolloutPlan};
use raft_store::sim::SeededRng;

use crate::agents::require;
use crate::client::{Client, Reply};
use crate::focus::one_of;
use crate::snapshot::releases;

/// What a client has learned about its rollout.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Succeeded,
    Failed(String),
    /// It has not begun.
    Refused(String),
    /// It may have begun.
    Unknown(String),
}

/// Waits for the outcome of a request for a rollout. Fails if the rollout never ends.
pub(super) async fn outcome(
    client: &Client,
    project: &str,
    plan: Result<RolloutPlan, Reply>,
) -> Result<Outcome, String> {
    let outcome = match plan {
        Ok(plan) => {
            let id = plan.id.ok_or("a rollout has no ID")?;
            match client.follow_rollout(project, &id, |_| {}).await {
                Ok(status) => status.error.map_or(Outcome::Succeeded, Outcome::Failed),
                Err(last) if client.world.fatal_error().is_some() => {
                    Outcome::Unknown(last.summary())
                }
                Err(last) => return Err(format!("rollout {id} does not end: {}", last.summary())),
            }
        }
        Err(response) if matches!(response, Reply::NoManager) => {
            Outcome::Refused(response.summary())
        }
        Err(response) if [400, 404, 409].iter().any(|it| response.is(*it)) => {
            Outcome::Refused(response.summary())
        }
        Err(response) => Outcome::Unknown(response.summary()),
    };
    client.world.steps.note(format!("{project}: {outcome:?}"));
    Ok(outcome)
}

/// Draws the timeout of a rollout. The short ones expire during some faults.
pub(super) fn timeout_seconds(rng: &mut SeededRng) -> Option<u32> {
    Some(one_of(rng, &[10, 30, 60]))
}

/// Makes a dry run, as `flotilla rollback` does. Returns the request for the revision that it has named, and its release.
pub(super) async fn plan_rollback(
    client: &Client,
    project: &str,
    mut request: RollbackRequest,
) -> Option<(RollbackRequest, u64)> {
    request.dry_run = true;
    let number = client.roll_back(project, &request).await.ok()?.restores?;
    let release = releases::of_revision(&client.world, project, number)
        .await?
        .pop_first()?;
    let note = format!("{project}: rollback to revision {number}, release {release}");
    client.world.steps.note(note);
    request.dry_run = false;
    request.revision = Some(number);
    Some((request, release))
}

/// Draws a request for the previous revision, or for the first one.
pub(super) fn draw_rollback(rng: &mut SeededRng) -> RollbackRequest {
    RollbackRequest {
        revision: (rng.below(3) == 0).then_some(1),
        timeout_seconds: timeout_seconds(rng),
        dry_run: false,
    }
}

/// Checks that each revision has one release, and one that may have been deployed.
pub(super) async fn check_revisions(
    client: &Client,
    project: &str,
    deployed: &BTreeSet<u64>,
) -> Result<(), String> {
    let seen = client.world.seen();
    let histories = seen.histories_named(project);
    let revisions = histories.flat_map(|(_, history)| &history.revisions);
    let numbers = Vec::from_iter(revisions.map(|revision| revision.number));
    require(!numbers.is_empty(), "there is no revision")?;
    for number in numbers {
        let found = releases::of_revision(&client.world, project, number).await;
        require(
            found
                .as_ref()
                .is_some_and(|it| it.len() == 1 && it.is_subset(deployed)),
            &format!("revision {number} has {found:?}, and not one of {deployed:?}"),
        )?;
    }
    Ok(())
}
