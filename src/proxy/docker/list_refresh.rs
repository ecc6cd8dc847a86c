//! Fetches network and volume lists from engines for queries that the inventory cannot serve.

use std::time::Duration;

use flotilla_engine::EngineCall;

use crate::Proxy;
use crate::docker::node_lists::{Gathered, List};
use crate::forward::fan_out::{self, Part};

/// Timeout for an engine's list.
const PATIENCE: Duration = Duration::from_secs(2);

/// Refreshes the lists. A node that times out keeps its cached list.
pub(crate) async fn ask(
    proxy: &Proxy,
    mut lists: Gathered,
    call: EngineCall,
    read: fn(&[u8]) -> serde_json::Result<List>,
) -> Gathered {
    let nodes: Vec<_> = lists.nodes.iter().map(|node| node.info.id).collect();
    let parts = fan_out::ask(proxy.fleet.hosts_of(&nodes), &call, PATIENCE).await;
    for Part { host, answer } in parts.0 {
        if let Ok(reply) = answer
            && reply.status.is_success()
            && let Ok(fresh) = read(&reply.body)
        {
            lists.put(host.info.id, fresh);
        }
    }
    lists
}
