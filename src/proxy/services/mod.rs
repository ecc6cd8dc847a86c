//! `/swarm…`, `/services…`, `/tasks…`, `/nodes…`, `/secrets…` and `/configs…`: the cluster as a swarm, once somebody has asked for one.
//!
//! Lists are made from the state and the inventory, so no engine is asked. What a body means is in `api_compat::swarm`, and what
//! follows from a change is decided by the leader.
//!
//! **Invariant**: without a swarm, every answer is that of an engine outside of one.

mod change;
mod container_log;
mod differences;
mod events;
mod files;
mod find;
mod leaving;
mod list;
mod listed;
mod logs;
mod merged;
mod missing_networks;
mod nodes;
mod pinned;
mod shown;
mod swarm;

use api_compat::error::ApiError;
use api_compat::route::Operation;
use api_compat::swarm::file_spec::Kind;
use http::StatusCode;

use crate::exchange::Exchange;
use crate::reply::Outcome;
use crate::{Proxy, unsupported};

pub(super) use change::Rollback;
pub(super) use container_log::ContainerLog;
pub use events::follow_services;
pub(super) use leaving::until_tasks_have_left;
pub(super) use listed::Listed;
pub(super) use swarm::in_info;

/// Answers requests about the swarm and what is in it.
pub(super) async fn handle(proxy: &Proxy, exchange: Exchange) -> Outcome {
    use Operation as O;
    let operation = exchange.route.operation;
    if proxy.manager.cluster().swarm().is_none() && operation != O::SwarmInit {
        return unsupported::handle(proxy, exchange).await;
    }
    match operation {
        O::ServiceList | O::ServiceInspect | O::TaskList | O::TaskInspect => {
            list::handle(proxy, &exchange)
        }
        O::ServiceCreate => change::create(proxy, exchange).await,
        O::ServiceUpdate => change::update(proxy, exchange).await,
        O::ServiceRemove => change::remove(proxy, exchange).await,
        O::ServiceLogs | O::TaskLogs => logs::handle(proxy, exchange).await,
        O::NodeList | O::NodeInspect | O::NodeUpdate | O::NodeRemove => {
            nodes::handle(proxy, exchange).await
        }
        O::SwarmInspect
        | O::SwarmInit
        | O::SwarmJoin
        | O::SwarmLeave
        | O::SwarmUpdate
        | O::SwarmUnlockKey
        | O::SwarmUnlock => swarm::handle(proxy, exchange).await,
        _ => files::handle(proxy, exchange).await,
    }
}

/// The version of an object that the client has seen. `kind` is the word for it in messages.
fn version_in(exchange: &Exchange, kind: &str) -> Result<u64, ApiError> {
    let query = exchange.query()?;
    let version = query.text("version");
    version.parse().map_err(|_| {
        let why = match version {
            "" => "strconv.ParseUint: parsing \"\": invalid syntax".to_owned(),
            other => format!("strconv.ParseUint: parsing {other:?}: invalid syntax"),
        };
        ApiError::bad_parameter(format!("invalid {kind} version '{version}': {why}"))
    })
}

/// Returns true if this manager knows a node, secret, config or service that the reference of a removal may name.
pub(super) fn is_known(proxy: &Proxy, removal: Operation, reference: &str) -> bool {
    let file = |kind| files::named(&proxy.manager.cluster(), kind, reference).err();
    let error = match removal {
        Operation::NodeRemove => find::find("node", reference, nodes::entries(proxy).iter()).err(),
        Operation::SecretRemove => file(Kind::Secret),
        Operation::ConfigRemove => file(Kind::Config),
        _ => proxy
            .manager
            .view(|view| list::find_service(view, reference).err()),
    };
    error.is_none_or(|error| error.status != StatusCode::NOT_FOUND)
}
