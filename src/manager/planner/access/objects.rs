//! Validates a team's bodies for exec instances, logins, networks, volumes, secrets and configs.

use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::swarm::file_spec::{FileSpec, Kind};
use flotilla_model::{Grant, Team};
use flotilla_state::Cluster;
use serde_json::Value;

use super::schema::{self, items, members, one_of, text};
use super::{admin_only, check_name, expect_grant, images, names, ownership, references, shapes};
use crate::view::View;

/// Other options name devices of the host, or weaken the isolation between networks.
const NETWORK_OPTIONS: [&str; 3] = [
    "com.docker.network.bridge.enable_icc",
    "com.docker.network.driver.mtu",
    "encrypted",
];

const NETWORK_DRIVERS: [&str; 2] = ["bridge", "overlay"];
const IPAM_DRIVERS: [&str; 1] = ["default"];

const DEFAULT_REGISTRY: [&str; 4] = [
    "",
    "docker.io",
    "index.docker.io",
    "https://index.docker.io/v1/",
];

/// Returns the body of an exec create.
pub fn exec(team: &Team, body: &[u8]) -> Result<Value, ApiError> {
    schema::read(team, body, shapes::EXEC)
}

/// Returns the body of a network create.
pub fn network(view: &View<'_>, team: &Team, body: &[u8]) -> Result<Value, ApiError> {
    let network = schema::read(team, body, shapes::NETWORK)?;
    check_name(view.cluster, team, text(&network["Name"]))?;
    references::check_project_label(view, team, &network)?;
    one_of(team, ("", &network), "Driver", &NETWORK_DRIVERS)?;
    one_of(team, ("IPAM.", &network["IPAM"]), "Driver", &IPAM_DRIVERS)?;
    if has_subnets(&network) {
        expect_grant(team, "IPAM.Config", &Grant::Subnets)?;
    }
    if let Some((option, _)) =
        members(&network["Options"]).find(|(name, _)| !NETWORK_OPTIONS.contains(name))
    {
        return Err(admin_only(team, format!("Options with {option:.80}")));
    }
    Ok(network)
}

/// Returns true if the body of a network create has only the drivers and options that a team may use.
pub(super) fn is_plain_network(body: &[u8]) -> bool {
    let Ok(body) = Json::parse(body) else {
        return false;
    };
    let has_driver = |object: Option<Json<'_>>, allowed: &[&str]| {
        let driver = object.and_then(|it| it.get_folded("Driver")?.str());
        driver.is_none_or(|driver| driver.is_empty() || allowed.contains(&&*driver))
    };
    let options = body.get_folded("Options").into_iter();
    has_driver(Some(body), &NETWORK_DRIVERS)
        && has_driver(body.get_folded("IPAM"), &IPAM_DRIVERS)
        && options
            .flat_map(|options| options.members())
            .all(|option| NETWORK_OPTIONS.contains(&&*option.key))
}

/// Returns true if the body of a network create chooses addresses. They take over the host's route to them.
pub(super) fn has_subnets(network: &Value) -> bool {
    items(&network["IPAM"]["Config"]).any(|pool| members(pool).next().is_some())
}

/// Returns the body of a connect to `network`, or of a disconnect. The caller checks the container.
pub fn member(view: &View<'_>, team: &Team, network: &str, body: &[u8]) -> Result<Value, ApiError> {
    let member = schema::read(team, body, shapes::MEMBER)?;
    references::check_endpoint(view, team, network, &member["EndpointConfig"])?;
    Ok(member)
}

/// Returns the body of a volume create.
pub fn volume(view: &View<'_>, team: &Team, body: &[u8]) -> Result<Value, ApiError> {
    let volume = schema::read(team, body, shapes::VOLUME)?;
    one_of(team, ("", &volume), "Driver", &["local"])?;
    names::check_labels(
        team,
        members(&volume["Labels"]).map(|it| it.0),
        names::is_volume_label,
    )?;
    references::check_project_label(view, team, &volume)?;
    ownership::check_volume(view, team, text(&volume["Name"]))?;
    Ok(volume)
}

/// Returns the body of a login.
pub fn login(team: &Team, body: &[u8]) -> Result<Value, ApiError> {
    let login = schema::read(team, body, shapes::LOGIN)?;
    let server = text(&login["serveraddress"]);
    if !DEFAULT_REGISTRY.contains(&server) {
        let host = ["https://", "http://"]
            .iter()
            .find_map(|it| server.strip_prefix(it))
            .unwrap_or(server);
        images::check_registry(
            team,
            Some(host.trim_end_matches("/v2/").trim_end_matches('/')),
        )?;
    }
    Ok(login)
}

/// Checks the body of a new secret or config. No engine gets it.
pub fn check_file(cluster: &Cluster, team: &Team, kind: Kind, body: &[u8]) -> Result<(), ApiError> {
    let spec = FileSpec::parse(kind, &String::from_utf8_lossy(body))?;
    check_name(cluster, team, &spec.name)
}
