//! Fetches network and volume lists from engines for queries that the inventory cannot serve.

use std::time::Duration;

use flotilla_engine::EngineCall;
use flotilla_model::NodeId;
use flotilla_planner::requests::node_lists::{List, NodeLists};

use crate::Proxy;
use crate::forward::fan_out::{self, Part};

/// Timeout for an engine's list.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Refreshes the lists of these nodes. A node that times out keeps its cached list.
pub(crate) async fn fetch(
    proxy: &Proxy,
    mut lists: NodeLists,
    nodes: &[NodeId],
    call: EngineCall,
    read: fn(&[u8]) -> serde_json::Result<List>,
) -> NodeLists {
    let parts = fan_out::send(proxy.fleet.hosts_of(nodes), &call, TIMEOUT).await;
    for Part { host, response } in parts.0 {
        if let Ok(reply) = response
            && reply.status.is_success()
            && let Ok(fresh) = read(&reply.body)
        {
            lists.put(host.info.id, fresh);
        }
    }
    lists
}
