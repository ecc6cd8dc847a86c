//! Unsupported requests: plugins, debugging, and swarm mode before it is enabled. Responses match those of an engine
//! without the feature, so probing clients keep working, and errors name an alternative.

use std::collections::BTreeSet;
use std::time::Duration;

use api_compat::json::view::View;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::{self, Filters};
use api_compat::protocol::route::Operation;
use flotilla_engine::EngineCall;
use http::StatusCode;

use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome, Reply};
use crate::forward::{any_node, fan_out, forward, with_query};

/// Timeout for the engines to list their plugins.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// The message of an engine outside a swarm.
const NO_MANAGER: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect \
                          this node to swarm and try again.";

/// Handles an unsupported request.
pub(crate) async fn handle(proxy: &Proxy, exchange: Exchange) -> Outcome {
    use Operation as O;
    match exchange.route.operation {
        O::DebugVars | O::DebugProfiles => Err(ApiError::page_not_found()),
        O::PluginList
        | O::PluginInspect
        | O::PluginPrivileges
        | O::PluginRemove
        | O::PluginEnable
        | O::PluginDisable
        | O::PluginPull
        | O::PluginPush
        | O::PluginUpgrade
        | O::PluginSet
        | O::PluginCreate => plugins(proxy, exchange).await,
        O::SwarmJoin => Err(ApiError::not_implemented(
            "swarm join is not supported on a cluster endpoint: add engines with `flotilla node add`",
        )),
        O::SwarmLeave => Ok(refused(ApiError::unavailable(
            "This node is not part of a swarm",
        ))),
        O::ServiceLogs | O::TaskLogs => {
            let query = exchange.query()?;
            // The engine checks this first.
            if query.bool("stdout") || query.bool("stderr") {
                return Ok(refused(ApiError::unavailable(NO_MANAGER)));
            }
            Err(ApiError::internal(
                "Bad parameters: you must choose at least one stream",
            ))
        }
        _ => Ok(refused(ApiError::unavailable(NO_MANAGER))),
    }
}

/// Returns a 503 as the engine sends it, without `Retry-After`: waiting would not help.
fn refused(error: ApiError) -> Reply {
    reply::json(error.status, error.json_body())
}

/// Handles plugin requests. A single-node cluster forwards them. Otherwise plugins can be listed, but must be managed
/// on each engine.
async fn plugins(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let operation = exchange.route.operation;
    let name = exchange.route.name.clone();
    if let Some(host) = proxy.fleet.only() {
        let target = with_query(operation.target(&[&name]), exchange.raw_query());
        return forward(&host, &target, exchange).await;
    }
    let what = match operation {
        Operation::PluginList => return list(proxy, exchange).await,
        Operation::PluginInspect => {
            return Err(ApiError::not_found(format!("plugin {name:?} not found")));
        }
        Operation::PluginPrivileges => return any_node::any_node(proxy, exchange).await,
        Operation::PluginRemove => "plugin rm",
        Operation::PluginEnable => "plugin enable",
        Operation::PluginDisable => "plugin disable",
        Operation::PluginPull => "plugin install",
        Operation::PluginPush => "plugin push",
        Operation::PluginUpgrade => "plugin upgrade",
        Operation::PluginSet => "plugin set",
        _ => "plugin create",
    };
    Err(ApiError::not_implemented(format!(
        "{what} is not supported on a cluster endpoint: run it against the engine of each node that needs the plugin"
    )))
}

async fn list(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let mut query = exchange.query()?;
    let mut wanted = Filters::parse(query.text("filters"))?;
    wanted.validate(filters::PLUGINS)?;
    let hosts = proxy.fleet.by_name().into_iter();
    let hosts = hosts.filter(|host| {
        wanted.exact_match("node", host.info.name.as_str())
            || wanted.exact_match("node", &host.info.id.to_string())
    });
    let hosts = hosts.collect();
    wanted.remove("node");
    query.set("filters", &wanted.to_json());
    let target = with_query("/plugins".to_owned(), &query.encode());
    let call = EngineCall::get(target).at(exchange.version);
    let (responses, missing) = fan_out::send(hosts, &call, LIST_TIMEOUT).await.merge()?;
    let mut seen = BTreeSet::new();
    let mut rows = Vec::new();
    for (host, response) in &responses {
        let list = View::parse(&response.body).map_err(|error| {
            ApiError::internal(format!("[node {}] its plugins: {error}", host.info.name))
        })?;
        for plugin in list.elements() {
            if seen.insert((plugin.text_of("Id"), plugin.text_of("Name"))) {
                rows.push(plugin.as_json());
            }
        }
    }
    let mut reply = reply::json(StatusCode::OK, format!("[{}]", rows.join(",")));
    missing.mark(&mut reply);
    Ok(reply)
}
