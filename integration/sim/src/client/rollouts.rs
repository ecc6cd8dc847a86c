//! The requests that begin a rollback and follow a rollout.

use std::time::Duration;

use flotilla_model::admin_api::{PROJECTS, RollbackRequest, RolloutPlan, RolloutStatus};
use flotilla_runtime::clock;
use http::Method;
use serde_json::{Value, json};

use super::{Client, Reply};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time within which every rollout has ended: longer than its own timeouts, and than the faults of a seed.
const ROLLOUT_TIMEOUT: Duration = Duration::from_mins(15);

impl Client {
    /// Plans or begins the rollback of a project or stack.
    pub(crate) async fn roll_back(
        &self,
        project: &str,
        request: &RollbackRequest,
    ) -> Result<RolloutPlan, Reply> {
        self.request_rollout(&format!("{project}/rollback"), json!(request))
            .await
    }

    /// Waits for the end of a rollout through all outages, and reports each state that it sees. Returns the last response if
    /// there is no end.
    pub(crate) async fn follow_rollout(
        &self,
        project: &str,
        id: &str,
        mut report: impl FnMut(&RolloutStatus),
    ) -> Result<RolloutStatus, Reply> {
        let target = format!("{PROJECTS}/{project}/rollouts/{id}");
        let deadline = clock::deadline(ROLLOUT_TIMEOUT);
        loop {
            let response = self.send(Method::GET, &target, Value::Null).await;
            let body = response.body().unwrap_or_default();
            match serde_json::from_slice::<RolloutStatus>(body) {
                Ok(status) if status.done => return Ok(status),
                Ok(status) => report(&status),
                Err(_) => {}
            }
            if clock::instant() > deadline || self.world.fatal_error().is_some() {
                return Err(response);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn request_rollout(
        &self,
        path: &str,
        body: Value,
    ) -> Result<RolloutPlan, Reply> {
        let target = format!("{PROJECTS}/{path}");
        let response = self.send(Method::POST, &target, body).await;
        let plan = serde_json::from_slice(response.body().unwrap_or_default());
        plan.map_err(|_| response)
    }
}
