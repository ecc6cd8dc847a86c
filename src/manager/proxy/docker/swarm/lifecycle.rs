//! `/swarm…`: switches services on and off, and describes the cluster as a swarm.

use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use api_compat::swarm::requests;
use api_compat::swarm::responses::{self, JoinTokens, Meta, TlsInfo};
use api_compat::system::info;
use flotilla_model::Caller;
use flotilla_model::policy_settings::set_policy;
use http::StatusCode;
use serde_json::value::RawValue;

use super::{nodes, version_in};
use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome, Reply, from_manager};

/// The placeholder that `docker swarm join-token` prints. Engines reject it immediately.
const NO_TOKEN: &str = "use-flotilla-node-add";

/// Handles requests for the swarm itself.
pub(super) async fn handle(proxy: &Proxy, exchange: Exchange) -> Outcome {
    match exchange.route.operation {
        Operation::SwarmInit => init(proxy, exchange).await,
        Operation::SwarmLeave => leave(proxy, exchange).await,
        Operation::SwarmUpdate => update(proxy, exchange).await,
        Operation::SwarmUnlockKey => Ok(reply::json(StatusCode::OK, r#"{"UnlockKey":""}"#)),
        Operation::SwarmUnlock => Err(ApiError::conflict("swarm is not locked")),
        Operation::SwarmJoin => Ok(refused(
            "This node is already part of a swarm: `flotilla node add` adds an engine, and `flotilla serve --join` a \
             manager",
        )),
        _ => {
            let tokens = JoinTokens {
                worker: NO_TOKEN,
                manager: NO_TOKEN,
            };
            let body = render(proxy, Some(tokens)).ok_or_else(no_swarm)?;
            Ok(reply::json(StatusCode::OK, body))
        }
    }
}

/// Returns a 503 as the engine sends it, without `Retry-After`: waiting would not help.
fn refused(why: &str) -> Reply {
    let error = ApiError::unavailable(why);
    reply::json(error.status, error.json_body())
}

fn no_swarm() -> ApiError {
    ApiError::unavailable("the cluster has just left the swarm")
}

async fn init(proxy: &Proxy, mut exchange: Exchange) -> Outcome {
    let is_repeated = exchange.attempt.is_repeated;
    if proxy.manager.cluster().swarm().is_some() && !is_repeated {
        return Ok(refused(
            "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one.",
        ));
    }
    let body = exchange.read_json().await?;
    let request = requests::init(&String::from_utf8_lossy(&body))?;
    // Set the pool first, so that a swarm never starts with the wrong one.
    if let Some(pool) = &request.address_pool {
        set_overlay_pool(proxy, pool, &exchange.peer.caller).await?;
    }
    let services = &proxy.manager.services;
    let begun = services.init_swarm(request.spec, &exchange.peer.caller);
    begun.await.map_err(from_manager)?;
    let all = nodes::entries(proxy);
    let own = nodes::own(proxy, &all).map(nodes::Entry::id);
    reply::ok_json(&own.unwrap_or_default())
}

async fn set_overlay_pool(proxy: &Proxy, pool: &str, caller: &Caller) -> Result<(), ApiError> {
    let before = proxy.manager.cluster().policy().clone();
    let mut policy = before.clone();
    set_policy(&mut policy, "overlay-pool", pool)
        .map_err(|why| ApiError::bad_parameter(format!("--default-addr-pool: {why}")))?;
    let core = &proxy.manager.core;
    let changed = core.set_policy(before, policy, caller.clone());
    changed.await.map_err(from_manager)
}

async fn leave(proxy: &Proxy, exchange: Exchange) -> Outcome {
    if proxy.settings.services_always_on {
        return Ok(refused(
            "services are permanently enabled on this cluster: its managers were started with `--services=on`. Remove \
             the services one by one, or start the managers without it first",
        ));
    }
    let force = exchange.query()?.bool("force");
    if !force {
        return Ok(refused(
            "You are attempting to leave the swarm on a node that is participating as a manager. All services of the cluster would be \
             removed; its nodes, containers and volumes stay. Use `--force` to do so.",
        ));
    }
    let left = proxy
        .manager
        .services
        .leave_swarm(force, &exchange.peer.caller);
    left.await.map_err(from_manager)?;
    Ok(reply::status(StatusCode::OK))
}

async fn update(proxy: &Proxy, mut exchange: Exchange) -> Outcome {
    let version = version_in(&exchange, "swarm")?;
    let query = exchange.query()?;
    let rotations = [
        "rotateWorkerToken",
        "rotateManagerToken",
        "rotateManagerUnlockKey",
    ];
    if rotations.iter().any(|what| query.bool(what)) {
        return Err(ApiError::not_implemented(
            "the swarm has no tokens and no unlock key: `flotilla manager token --rotate` renews the one for managers",
        ));
    }
    let body = exchange.read_json().await?;
    let spec = requests::update(&String::from_utf8_lossy(&body))?;
    let updated = proxy
        .manager
        .services
        .update_swarm(version, spec.clone(), &exchange.peer.caller)
        .await;
    let cluster = proxy.manager.cluster();
    let matches_request = cluster.swarm().is_some_and(|now| now.spec == spec);
    let updated = exchange.attempt.updated(updated, matches_request);
    updated.map_err(from_manager)?;
    Ok(reply::status(StatusCode::OK))
}

/// Returns the swarm as clients see it.
fn render(proxy: &Proxy, tokens: Option<JoinTokens<'_>>) -> Option<String> {
    let cluster = proxy.manager.cluster();
    let swarm = cluster.swarm()?;
    let pool = cluster.policy().overlay_pool;
    Some(responses::json(&responses::Swarm {
        meta: Meta {
            id: &proxy.manager.cluster_id().to_string(),
            version: swarm.version,
            created_at: swarm.created_at,
            updated_at: swarm.updated_at,
        },
        spec: &swarm.spec,
        tls: TlsInfo::default(),
        root_rotation_in_progress: false,
        data_path_port: flotilla_planner::view::NETWORK_PORT.into(),
        default_addr_pool: vec![pool.to_string()],
        subnet_size: flotilla_planner::view::SUBNET_BITS.into(),
        join_tokens: tokens,
    }))
}

/// Returns the `Swarm` field of `docker info`, or `None` without a swarm.
pub(crate) async fn in_info(proxy: &Proxy) -> Option<info::Swarm> {
    let cluster = RawValue::from_string(render(proxy, None)?).ok()?;
    let all = nodes::entries(proxy);
    let own = nodes::own(proxy, &all)?;
    let managers = all.iter().filter(|entry| entry.is_manager());
    Some(info::Swarm {
        node: own.id().to_owned(),
        address: own.host(),
        managers: managers
            .map(|entry| info::RemoteManager {
                node: entry.id().to_owned(),
                address: entry.address(),
            })
            .collect(),
        nodes: all.len(),
        cluster,
    })
}
