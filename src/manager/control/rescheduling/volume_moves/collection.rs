//! Removes the helpers that an engine has created after their move had ended.

use std::time::Duration;

use flotilla_engine::Host;

use crate::background::Periodic;
use crate::job_error::JobError;
use crate::rescheduling::Rescheduler;

const INTERVAL: Duration = Duration::from_secs(15);

/// The background task that checks each node on which the helper of a move was seen.
pub(crate) struct HelperCollection<'a>(pub(crate) &'a Rescheduler);

impl Periodic for HelperCollection<'_> {
    const NAME: &'static str = "move-helper-collection";
    type Error = JobError;

    fn pause(&self) -> Duration {
        INTERVAL
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let fleet = &self.0.core.fleet;
        let mut outcome = Ok(());
        for node in fleet.inventory.move_helpers.take() {
            let Some(host) = fleet.host(&node) else {
                continue;
            };
            if !host.is_up() {
                fleet.inventory.move_helpers.insert(node);
            } else if let Err(error) = self.collect(&host).await {
                tracing::debug!(node = %host.info.name, %error, "failed to remove the helpers of volume moves");
                fleet.inventory.move_helpers.insert(node);
                outcome = Err(error);
            }
        }
        outcome
    }
}

impl HelperCollection<'_> {
    async fn collect(&self, host: &Host) -> Result<(), JobError> {
        // A deposed leader does not know the moves of its successor.
        self.0.core.confirm_leadership().await?;
        self.0.remove_helpers(host).await
    }
}
