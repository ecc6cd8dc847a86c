//! Asks engines for their short lists, for questions that the lists kept here do not answer.

use std::time::Duration;

use flotilla_engine::EngineCall;

use crate::Proxy;
use crate::docker::node_lists::{Gathered, List};
use crate::forward::fan_out::{self, Part};

/// Time limit for the engines to list what is not kept here.
const PATIENCE: Duration = Duration::from_secs(2);

/// Replaces the lists by fresh answers. A node that does not answer in time keeps its old list.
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
