//! Lists, creates, changes and removes teams.

use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::{self, TeamRequest};
use flotilla_model::{BadTeamName, Caller, ClientRole, Team, TeamName};
use flotilla_planner::access::{builder, teams};
use flotilla_state::TeamStep;
use http::StatusCode;

use crate::Proxy;
use crate::access::withdrawn;
use crate::forward::reply::{self, Outcome, from_manager};

pub(super) async fn list(proxy: &Proxy, caller: &Caller) -> Outcome {
    let cluster = proxy.manager.cluster();
    let mut teams = Vec::new();
    for team in cluster.teams().filter(|team| caller.sees(Some(&team.name))) {
        teams.push(describe(proxy, team, caller).await);
    }
    reply::ok_json(&teams)
}

pub(super) async fn create(proxy: &Proxy, request: TeamRequest, caller: Caller) -> Outcome {
    let name = name_of(&request.name)?;
    let cluster = proxy.manager.cluster();
    if cluster.team(&name).is_ok() {
        return Err(ApiError::conflict(format!("team {name} already exists")));
    }
    // The team's images, `TEAM/NAME`, would be mistaken for those of the node.
    if cluster
        .nodes()
        .any(|node| node.name.as_str().eq_ignore_ascii_case(name.as_str()))
    {
        return Err(ApiError::conflict(format!(
            "a node has the name {name}: choose another for the team"
        )));
    }
    let team = teams::changed(Team::new(name), &request)?;
    proxy.fleet.until_listed().await;
    proxy.manager.view(|view| teams::check_new(view, &team))?;
    set(proxy, None, team, caller).await
}

pub(super) async fn update(
    proxy: &Proxy,
    name: &str,
    request: TeamRequest,
    caller: Caller,
) -> Outcome {
    let before = find(proxy, name)?;
    if !request.name.is_empty() && name_of(&request.name)? != before.name {
        return Err(ApiError::bad_parameter("a team cannot be renamed"));
    }
    let after = teams::changed(before.clone(), &request)?;
    set(proxy, Some(before), after, caller).await
}

pub(super) async fn remove(proxy: &Proxy, name: &str, caller: Caller) -> Outcome {
    let step = TeamStep::Remove(find(proxy, name)?.name);
    proxy
        .manager
        .core
        .step_team(step, caller)
        .await
        .map_err(from_manager)?;
    Ok(reply::status(StatusCode::NO_CONTENT))
}

/// Returns the team of a client, and checks that it suits the client's role.
pub(super) fn team_for_role(
    proxy: &Proxy,
    role: ClientRole,
    team: Option<&str>,
) -> Result<Option<TeamName>, ApiError> {
    match (role, team) {
        (ClientRole::Admin, Some(_)) => Err(ApiError::bad_parameter(
            "an admin has no team: choose a role, as in --role deployer",
        )),
        (ClientRole::Deployer, None) => Err(ApiError::bad_parameter(
            "a deployer needs a team: add --team TEAM",
        )),
        (_, team) => team.map(|team| Ok(find(proxy, team)?.name)).transpose(),
    }
}

pub(super) fn find(proxy: &Proxy, name: &str) -> Result<Team, ApiError> {
    let team = proxy
        .manager
        .cluster()
        .team(&name_of(name)?)
        .map(|team| Team::clone(team));
    team.map_err(|missing| {
        ApiError::not_found(format!("{missing} (`flotilla team ls` lists the teams)"))
    })
}

async fn set(proxy: &Proxy, before: Option<Team>, after: Team, caller: Caller) -> Outcome {
    builder::check_grants(&proxy.manager.cluster(), &after)?;
    let mut warning = None;
    if let Some(engine) = after
        .builder()
        .filter(|it| before.as_ref().and_then(Team::builder) != Some(it))
    {
        warning = crate::access::builder::check_new(proxy, &after, engine).await?;
    }
    let step = TeamStep::Set {
        before: before.map(Box::new),
        after: Box::new(after.clone()),
    };
    proxy
        .manager
        .core
        .step_team(step, caller.clone())
        .await
        .map_err(from_manager)?;
    let mut described = describe(proxy, &after, &caller).await;
    described.warnings.extend(warning);
    reply::ok_json(&described)
}

async fn describe(proxy: &Proxy, team: &Team, caller: &Caller) -> admin_api::Team {
    let mut described = proxy.manager.view(|view| teams::describe(view, team));
    if caller.role.is_admin() {
        described.warnings = proxy.manager.view(|view| teams::warnings(view, team));
        described
            .warnings
            .extend(withdrawn::warnings(proxy, team).await);
    }
    described
}

fn name_of(text: &str) -> Result<TeamName, ApiError> {
    text.parse()
        .map_err(|error: BadTeamName| ApiError::bad_parameter(error.to_string()))
}
