//! Delays the removal of a network until its stopping tasks have left.
//!
//! `docker stack rm` removes networks milliseconds after their services. Swarm mode rejects that while tasks are
//! stopping; Flotilla waits.
//!
//! **Invariant**: a removal never waits for a task that should keep running.

use std::time::Duration;

use api_compat::protocol::error::ApiError;
use flotilla_model::{Caller, Network, Owner, Placement};
use flotilla_planner::view::{View, networks};
use flotilla_runtime::wait::{next, wait_until};

use crate::Proxy;
use crate::access::error_for;

/// Timeout for tasks to stop.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until tasks that are not needed any more have left a network. Fails if a service needs it.
pub(crate) async fn until_tasks_have_left(
    proxy: &Proxy,
    network: &Network,
    caller: &Caller,
) -> Result<(), ApiError> {
    let unused = proxy.manager.networks.check_no_service_uses(network.id);
    unused.map_err(|error| error_for(proxy, caller, error))?;
    let have_left = || !proxy.manager.view(|view| is_being_left(view, network));
    let left = wait_until(|| next(proxy.manager.watch()), have_left);
    // After a timeout, the removal's error lists the remaining containers.
    let _ = tokio::time::timeout(TIMEOUT, left).await;
    Ok(())
}

/// Returns true if the network has running containers and all are tasks being shut down. Exited containers do not
/// count.
fn is_being_left(view: &View<'_>, network: &Network) -> bool {
    let is_leaving = |placement: &Placement| match &placement.owner {
        Owner::Task { service, task, .. } => {
            let task = view.cluster.task(*service, *task);
            task.is_none_or(|task| !task.is_wanted())
        }
        Owner::Plain => false,
    };
    let mut users = networks::placements_in_network(view, network.id);
    users.retain(|placement| placement.holds_resources);
    !users.is_empty() && users.iter().all(|placement| is_leaving(placement))
}
