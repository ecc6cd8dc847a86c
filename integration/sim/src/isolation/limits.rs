//! Finds out whether a task has a reason to wait although a node has capacity. It uses neither the task's message nor the
//! state's own sums.

use api_compat::swarm::service_spec::{PublishMode, ServiceSpec};
use flotilla_model::{Resources, Team, TeamName};
use flotilla_state::Cluster;

use super::ports;

/// Returns true if a task with this spec would exceed its team's quota, or take another owner's port. A service does not keep
/// the ports of its earlier specs.
pub(crate) fn is_barred(cluster: &Cluster, owner: Option<&TeamName>, spec: &ServiceSpec) -> bool {
    let team = owner.and_then(|name| cluster.team(name).ok());
    let mut on_host = spec
        .ports
        .iter()
        .filter(|port| port.mode == PublishMode::Host);
    team.is_some_and(|team| exceeds_quota(cluster, team, spec))
        || on_host.any(|port| ports::has_other_owner(cluster, owner, port.published))
}

fn exceeds_quota(cluster: &Cluster, team: &Team, spec: &ServiceSpec) -> bool {
    let limits = &spec.task.resources;
    let defaults = team.default_limits;
    let or = |limit, default| if limit == 0 { default } else { limit };
    let mut total = Resources::new(
        or(limits.limit_cpu_nanos, defaults.cpu_nanos),
        or(limits.limit_memory_bytes, defaults.memory_bytes),
    );
    for placement in cluster.placements() {
        if placement.team.as_ref() == Some(&team.name) && placement.holds_resources {
            total = total.saturating_add(placement.claim);
        }
    }
    let exceeds = |total, quota| quota > 0 && total > quota;
    exceeds(total.cpu_nanos, team.quota.cpu_nanos)
        || exceeds(total.memory_bytes, team.quota.memory_bytes)
}
