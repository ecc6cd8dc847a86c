//! Networks whose last users are tasks that are about to go.
//!
//! `docker stack rm` removes networks some milliseconds after the services in them. Swarm mode refuses that while tasks are
//! stopping; here the request waits for them.
//!
//! **Invariant**: nobody waits for a task that is to run.

use std::time::Duration;

use api_compat::error::ApiError;
use flotilla_model::{Network, Owner, Placement};
use flotilla_planner::view::View;

use crate::Proxy;
use crate::forward::reply::from_manager;

/// Time limit for tasks to stop.
const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until tasks that are not needed any more have left a network. Fails if a service needs it.
pub(crate) async fn until_tasks_have_left(
    proxy: &Proxy,
    network: &Network,
) -> Result<(), ApiError> {
    let unused = proxy.manager.check_no_service_uses(network.id);
    unused.map_err(from_manager)?;
    let mut news = proxy.manager.watch();
    let left = async {
        while proxy.manager.view(|view| is_being_left(view, network)) {
            if news.changed().await.is_err() {
                return;
            }
        }
    };
    // What is still there then is named by the refusal.
    let _ = tokio::time::timeout(PATIENCE, left).await;
    Ok(())
}

/// Returns true if all containers that run in the network are tasks that are about to go, and there are any. Ended ones keep no network.
fn is_being_left(view: &View<'_>, network: &Network) -> bool {
    let is_leaving = |placement: &Placement| match &placement.owner {
        Owner::Task { service, task, .. } => {
            let task = view.cluster.task(*service, *task);
            task.is_none_or(|task| !task.is_wanted())
        }
        Owner::Plain => false,
    };
    let mut users = view.promised_in(network.id);
    users.retain(|placement| placement.holds_resources);
    !users.is_empty() && users.iter().all(|placement| is_leaving(placement))
}
