//! Limits an operator to scaling and restarting services, and to draining nodes.
//!
//! Clients send back the whole spec that they have read, in which an operator's has hidden values.

use api_compat::protocol::error::ApiError;
use api_compat::swarm::service_spec::ServiceSpec;
use api_compat::swarm::stored_spec;
use flotilla_model::{Caller, ClientRole};

use super::redaction::redact;
use super::roles::Permission;
use crate::requests::nodes::update::NodeChange;

/// Returns the stored spec with the submitted number of replicas and restart counter. Fails if anything else differs.
pub fn scaled_or_restarted(stored: &str, submitted: &[u8]) -> Result<String, ApiError> {
    let mut current = as_shown(stored.as_bytes())?;
    let wanted = as_shown(submitted)?;
    current.check_change(&wanted)?;
    current.mode = wanted.mode;
    current.task.force_update = wanted.task.force_update;
    if current != wanted {
        return Err(ApiError::forbidden(
            "this update is not allowed for the role operator, which may only scale, restart (--force) and roll back: it \
             needs the role admin or deployer",
        ));
    }
    let scaled = stored_spec::completed(stored, &wanted, &wanted.name)?;
    stored_spec::with_force_update(&scaled, wanted.task.force_update)
}

/// Fails if a caller that is not an admin changes more than a node's availability. Labels decide where teams run.
pub fn check_node_change(caller: &Caller, change: &NodeChange) -> Result<(), ApiError> {
    match change.add_labels.is_empty()
        && change.remove_labels.is_empty()
        && change.address.is_none()
    {
        true => Ok(()),
        false => Permission::Administer.check(caller, "changing a node's labels or address"),
    }
}

fn as_shown(spec: &[u8]) -> Result<ServiceSpec, ApiError> {
    let mut spec = serde_json::from_slice(spec)
        .map_err(|error| ApiError::bad_parameter(format!("invalid JSON: {error}")))?;
    redact(&mut spec, ClientRole::Operator);
    ServiceSpec::parse(&spec.to_string())
}
