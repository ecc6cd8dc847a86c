//! Validates the settings of a team, and describes it.

use std::collections::BTreeSet;

use api_compat::extensions::constraint::Constraint;
use api_compat::images::reference::ImageRef;
use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::{self, TeamRequest};
use flotilla_model::inventory::Facts;
use flotilla_model::{Endpoint, Grant, Team};

use super::images::is_in_namespace;
use crate::view::View;

/// The smallest limits that an engine accepts.
const MIN_MEMORY_BYTES: u64 = 6 << 20;
const MIN_CPU_NANOS: u64 = 10_000_000;
/// The largest process limit that a kernel accepts.
const MAX_PIDS: u64 = 1 << 22;
/// In older engines, `docker cp` can be made to run a container's program, or to follow its links, on the host.
const SAFE_COPY_VERSION: [u64; 3] = [29, 5, 1];

/// Returns the team after a request.
pub fn changed(mut team: Team, request: &TeamRequest) -> Result<Team, ApiError> {
    let bad = |message: String| ApiError::bad_parameter(message);
    for (setting, value) in [
        (&mut team.quota.cpu_nanos, request.cpu_nanos),
        (&mut team.quota.memory_bytes, request.memory_bytes),
        (
            &mut team.default_limits.cpu_nanos,
            request.default_cpu_nanos,
        ),
        (
            &mut team.default_limits.memory_bytes,
            request.default_memory_bytes,
        ),
        (&mut team.pids_limit, request.pids_limit),
    ] {
        *setting = value.unwrap_or(*setting);
    }
    let limits = team.default_limits;
    let most = i64::MAX.unsigned_abs();
    if !(MIN_MEMORY_BYTES..=most).contains(&limits.memory_bytes)
        || !(MIN_CPU_NANOS..=most).contains(&limits.cpu_nanos)
    {
        return Err(bad(
            "the default limits must be at least 6MiB of memory and 0.01 CPUs".to_owned(),
        ));
    }
    if !(1..=MAX_PIDS).contains(&team.pids_limit) {
        return Err(bad(format!(
            "the process limit must be from 1 to {MAX_PIDS}"
        )));
    }
    for text in &request.remove_constraints {
        let at = team.constraints.iter().position(|it| it == text.trim());
        team.constraints
            .remove(at.ok_or_else(|| bad(format!("team {} has no constraint {text}", team.name)))?);
    }
    for text in request.add_constraints.iter().map(|it| it.trim()) {
        let constraint = Constraint::parse(text).map_err(|error| bad(error.to_string()))?;
        if constraint.is_soft() || text.contains([';', '\n']) {
            return Err(bad(format!(
                "invalid constraint {text}: expected one rule that is not soft, as in node.labels.team==shop"
            )));
        }
        if team.constraints.iter().all(|it| it != text) {
            team.constraints.push(text.to_owned());
        }
    }
    let grant = |text: &String| {
        text.parse::<Grant>()
            .map_err(|error| bad(error.to_string()))
    };
    for text in &request.remove_grants {
        let removed = team.grants.take(&grant(text)?);
        let missing = || bad(format!("team {} has no grant {text}", team.name));
        let removed = removed.ok_or_else(missing)?;
        team.withdrawn.insert(removed);
    }
    for text in &request.add_grants {
        let grant = grant(text)?;
        team.withdrawn.remove(&grant);
        team.grants.insert(grant);
    }
    Ok(team)
}

/// Fails if a new team would get existing images, because their names begin with its own, unless it is granted them.
pub fn check_new(view: &View<'_>, team: &Team) -> Result<(), ApiError> {
    let grant = Grant::Image(team.name.to_string());
    if team.has(&grant) {
        return Ok(());
    }
    let images = view.inventory.nodes().flat_map(|node| node.images.all());
    let names = images.flat_map(|image| image.tags.iter().chain(&image.digests));
    let specs = view
        .cluster
        .services()
        .filter_map(|service| service.spec.read().ok());
    let names = names
        .map(ToString::to_string)
        .chain(specs.map(|spec| spec.task.container.image));
    let parsed = names.filter_map(|name| ImageRef::parse(&name).ok());
    let taken = parsed.filter(|image| is_in_namespace(team, image));
    let taken: BTreeSet<_> = taken.map(|image| image.familiar_name()).collect();
    let Some(first) = taken.first() else {
        return Ok(());
    };
    let more = match taken.len() - 1 {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    Err(ApiError::conflict(format!(
        "team {0} could read and replace all images named {0}/…, and the cluster has {first}{more}: choose another name, \
         or hand them over with --allow {grant}",
        team.name
    )))
}

/// Returns a team for the admin API, without warnings.
pub fn describe(view: &View<'_>, team: &Team) -> admin_api::Team {
    let used = view.cluster.team_usage(&team.name);
    admin_api::Team {
        name: team.name.to_string(),
        cpu_nanos: team.quota.cpu_nanos,
        memory_bytes: team.quota.memory_bytes,
        used_cpu_nanos: used.cpu_nanos,
        used_memory_bytes: used.memory_bytes,
        default_cpu_nanos: team.default_limits.cpu_nanos,
        default_memory_bytes: team.default_limits.memory_bytes,
        pids_limit: team.pids_limit,
        constraints: team.constraints.clone(),
        grants: team.grants.iter().map(Grant::to_string).collect(),
        warnings: Vec::new(),
    }
}

/// Returns the ways to a host that no rule can close for a team.
pub fn warnings(view: &View<'_>, team: &Team) -> Vec<String> {
    let is_open = |endpoint: &str| matches!(endpoint.parse(), Ok(Endpoint::Tcp { tls: None, .. }));
    let open = view.cluster.nodes().filter(|node| is_open(&node.endpoint));
    let old = view
        .inventory
        .nodes()
        .filter(|node| node.is_up() && !has_safe_copy(&node.facts));
    let mut warnings = Vec::new();
    for (nodes, problem) in [
        (
            view.node_names(open.map(|node| node.id)),
            "accept requests without TLS, so any container that reaches them is root there",
        ),
        (
            view.node_names(old.map(|node| node.info.id)),
            "are older than 29.5.1, so `docker cp` can be abused to reach the host",
        ),
    ] {
        warnings.extend((!nodes.is_empty()).then(|| format!("the engines of {nodes} {problem}")));
    }
    let builds =
        "builds are not inspected, so the grant builds gives access to the hosts and to all images";
    warnings.extend(team.has(&Grant::Builds).then(|| builds.to_owned()));
    warnings.extend(super::binds::link_warnings(team));
    warnings.extend(super::builder::warning(team));
    warnings
}

/// Returns true if an engine unpacks an archive without running the container's programs.
pub fn has_safe_copy(engine: &Facts) -> bool {
    let numbers = engine
        .version
        .split(['.', '-', '+'])
        .map_while(|it| it.parse::<u64>().ok());
    numbers.ge(SAFE_COPY_VERSION)
}
