//! Plans and follows the changes of a whole stack or project. See `docs/development/architecture/revisions.md`.
//!
//! | module | decides |
//! | --- | --- |
//! | [`stack`] | the changes with which a stack's rollout begins |
//! | [`capacity`] | whether its tasks will fit |
//! | [`images`] | which image a restored service gets |
//! | [`pre_deploy`] | when a service's migration runs, and what waits for it |
//! | [`progress`] | whether a stack's rollout has succeeded or failed |
//! | [`output`] | what a failed container has printed |
//! | [`compose`] | the containers that the rollback of a project replaces |

pub mod capacity;
pub mod compose;
pub mod images;
pub mod output;
pub mod pre_deploy;
pub mod progress;
pub mod stack;

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::RolloutPlan;
use flotilla_model::revision::ProjectKey;
use flotilla_model::{ContainerId, Service, Task};

use crate::files::stored;
use crate::revisions::SavedService;
use crate::view::View;

/// Why a rollout or a pre-deploy command has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RolloutFailure {
    /// The reason.
    pub reason: String,
    /// The container whose log explains it.
    pub container: Option<ContainerId>,
}

impl RolloutFailure {
    fn new(reason: String) -> Self {
        Self {
            reason,
            container: None,
        }
    }

    fn of_task(view: &View<'_>, what: &str, task: &Task) -> Self {
        let error = view
            .error_of(task)
            .unwrap_or_else(|| format!("its task ended with the state {}", task.state.name()));
        Self {
            reason: format!("{what} failed: {error:.1000}"),
            container: view.container_of_task(task).map(|container| container.id),
        }
    }
}

/// Returns a warning for each failing service of a stack that a rollout leaves as it is, and therefore does not wait for.
pub fn failing_services(view: &View<'_>, stack: &ProjectKey, plan: &RolloutPlan) -> Vec<String> {
    let is_changed = |name: &str| {
        plan.changes
            .iter()
            .any(|change| change.object.strip_prefix("service ") == Some(name))
    };
    let unchanged = view
        .cluster
        .services_in(stack)
        .filter(|service| !is_changed(&service.name));
    let warning = |service: &Arc<Service>| {
        Some(format!(
            "service {} does not change, but is failing: {}",
            service.name,
            view.why_failing(service)?
        ))
    };
    unchanged.filter_map(warning).collect()
}

/// Fails if an upload of a saved service is gone.
fn check_uploads(view: &View<'_>, name: &str, saved: &SavedService) -> Result<(), ApiError> {
    if saved
        .uploads
        .iter()
        .all(|id| stored::available(view, *id).is_some())
    {
        return Ok(());
    }
    Err(ApiError::conflict(format!(
        "cannot restore {name}: no manager or reachable node has its uploaded files"
    )))
}

fn missing_image(name: &str, saved: &SavedService) -> ApiError {
    let id = saved.image_id.as_deref().unwrap_or_default();
    ApiError::conflict(format!(
        "cannot restore {name}: no reachable node has its image {id:.19} ({})",
        saved.image
    ))
}
