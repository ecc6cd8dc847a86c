//! Requests reports from agents.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_engine::{Error, Host};
use flotilla_model::inventory::RunState;
use flotilla_model::{ContainerId, NodeId};
use flotilla_planner::agents::{REPORT_REQUEST, Report, reports};
use flotilla_protocol::agent::Kind;
use futures_util::{StreamExt as _, stream};

use crate::Core;

/// Timeout for a response. An agent syncs its configuration to disk first.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// The number of agents that are queried or configured at once.
pub(super) const MAX_CONCURRENCY: usize = 64;

/// Queries the newest agent of each reachable node that has started one. The report is `None` without a response.
pub(crate) async fn newest_reports(
    core: &Core,
    kind: Kind,
    nodes: Vec<NodeId>,
) -> BTreeMap<NodeId, Option<Report>> {
    let newest = |node: NodeId| {
        let agent = core.view(|view| {
            let mut all = view.inventory.switches.agents(node, kind).into_iter();
            all.find(|it| it.state != RunState::Created).map(|it| it.id)
        })?;
        let host = core.fleet.host(&node).filter(|host| host.is_up())?;
        Some(async move {
            (
                node,
                exchange(&host, agent, REPORT_REQUEST, TIMEOUT, &|_| true)
                    .await
                    .ok(),
            )
        })
    };
    let queries: Vec<_> = nodes.into_iter().filter_map(newest).collect();
    stream::iter(queries)
        .buffer_unordered(MAX_CONCURRENCY)
        .collect()
        .await
}

/// Sends a request, and waits for a report that satisfies `is_wanted`.
pub(super) async fn exchange(
    host: &Host,
    agent: ContainerId,
    request: &str,
    timeout: Duration,
    is_wanted: &(dyn Fn(&Report) -> bool + Sync),
) -> Result<Report, Error> {
    let read = |output: &[u8]| reports(output).into_iter().rfind(is_wanted);
    Box::pin(host.poll_container(agent, timeout, request, read)).await
}
