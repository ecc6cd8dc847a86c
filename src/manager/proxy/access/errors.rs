//! Keeps other owners' objects out of the errors that a team gets.

use api_compat::protocol::error::ApiError;
use flotilla_control::Error;
use flotilla_model::{Caller, Team, TeamName};
use flotilla_planner::access::conflicts::hide_name_holder;
use flotilla_planner::access::ownership::team_of_id;
use flotilla_planner::view::View;
use flotilla_state::Refusal;
use http::StatusCode;

use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::read_error;
use crate::forward::reply::{Outcome, from_manager};

/// Runs the handler of a team's create or rename. If the name is taken, the error hides another owner's container.
pub(super) async fn run_hiding_name_holder(
    proxy: &Proxy,
    team: &Team,
    exchange: Exchange,
) -> Outcome {
    let name = exchange
        .query()?
        .text("name")
        .trim_start_matches('/')
        .to_owned();
    let error = match proxy.run_handler(exchange).await {
        Ok(reply) if reply.status() != StatusCode::CONFLICT => return Ok(reply),
        Ok(reply) => read_error(reply).await?,
        Err(error) => error,
    };
    Err(proxy
        .manager
        .view(|view| hide_name_holder(view, &team.name, &name, error)))
}

/// Like [`from_manager`], for an error that may name the users of a network, a subnet, a secret or a config.
pub(crate) fn error_for(proxy: &Proxy, caller: &Caller, error: Error) -> ApiError {
    match &caller.team {
        Some(team) => proxy.manager.view(|view| hide_users(view, team, error)),
        None => from_manager(error),
    }
}

fn hide_users(view: &View<'_>, team: &TeamName, error: Error) -> ApiError {
    let owner = Some(team);
    let is_own_service = |name: &str| {
        let service = view.cluster.service_named(name);
        service.is_some_and(|service| service.team.as_ref() == owner)
    };
    let is_own_network = |name: &str| {
        let network = view.cluster.network_named(name);
        network.is_some_and(|network| network.team.as_ref() == owner)
    };
    match error {
        Error::NetworkInUse {
            network,
            mut holders,
        } => {
            holders.retain(|(_, id)| team_of_id(view, *id) == owner);
            if holders.is_empty() {
                return ApiError::forbidden(format!(
                    "error while removing network: network {network} has active endpoints (another owner's container)"
                ));
            }
            from_manager(Error::NetworkInUse { network, holders })
        }
        Error::NetworkUsedByService { network, service } if !is_own_service(&service) => {
            ApiError::bad_parameter(format!(
                "network {network} is in use by another owner's service"
            ))
        }
        Error::Refused(Refusal::SubnetTaken { subnet, network }) if !is_own_network(&network) => {
            ApiError::conflict(format!(
                "subnet {subnet} overlaps another owner's network: choose another subnet"
            ))
        }
        Error::Refused(Refusal::FileInUse {
            kind,
            name,
            mut services,
        }) => {
            services.retain(|service| is_own_service(service));
            if services.is_empty() {
                return ApiError::bad_parameter(format!(
                    "{kind} '{name}' is in use by another owner's service"
                ));
            }
            kind.in_use(&name, &services)
        }
        other => from_manager(other),
    }
}

#[cfg(test)]
mod tests {
    use api_compat::swarm::file_spec::Kind;
    use flotilla_planner::view::testing::{World, owner};
    use serde_json::json;

    use super::*;

    #[test]
    fn errors_name_only_the_teams_own_users() {
        let mut world = World::with_teams(1);
        for (team, number) in [("shop", 1), ("blog", 2)] {
            world.starts_for(team, 1, number, team, json!({}));
            let spec = json!({"Name": team, "TaskTemplate": {"ContainerSpec": {"Image": "it"}}});
            world.adds_service_for(team, u128::from(number), &spec);
        }
        let shop = owner("shop").unwrap();
        for (users, expected) in [
            (&["shop", "blog"][..], "shop"),
            (&["blog"][..], "another owner's"),
        ] {
            let services: Vec<_> = users.iter().map(|name| (*name).to_owned()).collect();
            let holder = |name: &String| (name.clone(), world.inventory.named(name)[0].id);
            let errors = [
                Error::NetworkInUse {
                    network: "front".to_owned(),
                    holders: services.iter().map(holder).collect(),
                },
                Error::NetworkUsedByService {
                    network: "front".to_owned(),
                    service: services[0].clone(),
                },
                Error::Refused(Refusal::FileInUse {
                    kind: Kind::Secret,
                    name: "key".to_owned(),
                    services,
                }),
            ];
            for error in errors {
                let message = world.view(|view| hide_users(view, &shop, error)).message;
                assert!(
                    message.contains(expected) && !message.contains("blog"),
                    "{message}"
                );
            }
        }
    }
}
