//! Gathers the problems that need an operator's attention, and the predicted effect of losing a node.

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_dashboard::waiting::Problem;
use flotilla_model::admin_api::Loss;
use flotilla_model::{Node, NodeId, Service};
use flotilla_planner::alerts::PENDING_TIME;
use flotilla_planner::scheduler::Obstacle;
use flotilla_runtime::clock;
use flotilla_state::MoveReason;

use super::live::{Cached, REFRESH};
use crate::Proxy;
use crate::forward::reply::from_manager;

/// Limit on nodes × containers, which is the cost of planning the loss of every node.
const PLANNED_MAX: usize = 50 * 1000;

/// The latest plans for the loss of each node.
pub(super) type Losses = Cached<Option<Arc<[Loss]>>>;

/// Returns all problems, starting with managers and nodes.
pub(super) async fn all(proxy: &Proxy) -> Vec<Problem> {
    let mut all = of_managers(proxy);
    all.extend(of_nodes(proxy, |_| true).await);
    let joining = proxy.fleet.joining().into_iter();
    all.extend(joining.map(|(engine, why)| {
        Problem::new(&format!("{} has not joined yet", engine.shown()), &why)
    }));
    let networks = proxy.manager.networks.network_warnings().into_iter();
    all.extend(networks.map(|why| Problem::new(&why, "For details, run: flotilla network check")));
    let left = proxy
        .manager
        .view(flotilla_planner::files::writes::left_behind);
    all.extend(left.iter().map(|why| Problem::new(why, "")));
    all.extend(
        proxy
            .manager
            .agents
            .warnings()
            .iter()
            .map(|why| Problem::new(why, "")),
    );
    all.extend(
        proxy
            .manager
            .cluster()
            .services()
            .filter_map(|service| of_service(proxy, service)),
    );
    all
}

fn of_managers(proxy: &Proxy) -> Vec<Problem> {
    let managers = proxy.settings.managers.iter().flat_map(|all| all.list());
    let unreachable = managers
        .filter(|one| !one.reachable)
        .map(|one| one.address.unwrap_or_else(|| one.id.to_string()));
    let advice = "Start it again. If it is permanently lost: flotilla manager rm";
    unreachable
        .map(|one| {
            Problem::new(
                &format!("manager {one} is unreachable"),
                &format!("{advice} {one}"),
            )
        })
        .collect()
}

/// Returns the problems of the down nodes that match the predicate.
pub(super) async fn of_nodes(proxy: &Proxy, predicate: impl Fn(&Node) -> bool) -> Vec<Problem> {
    let down: Vec<_> = proxy
        .manager
        .cluster()
        .nodes()
        .filter(|node| node.is_down() && predicate(node))
        .cloned()
        .collect();
    let mut problems = Vec::new();
    for node in down {
        let delay = proxy.manager.view(|view| view.why_containers_stay(node.id));
        problems.push(Problem::of_node(
            &node,
            delay.as_deref(),
            &*proxy.manager.rescheduler.waiting_for(node.id).await,
        ));
    }
    problems
}

pub(super) fn of_service(proxy: &Proxy, service: &Service) -> Option<Problem> {
    let cluster = proxy.manager.cluster();
    let mut waiting = cluster.tasks_of(service.id).filter(|it| it.is_waiting());
    let is_overdue = waiting.any(|it| clock::now().duration_since(it.created_at) > PENDING_TIME);
    // Tasks wait briefly for their dependencies in every deploy.
    let obstacle = obstacle(proxy, service).filter(|it| is_overdue || !it.is_dependency);
    proxy
        .manager
        .view(|view| Problem::of_service(view, service, obstacle.as_ref()))
}

/// Returns the reason why a service's tasks cannot be scheduled.
pub(super) fn obstacle(proxy: &Proxy, service: &Service) -> Option<Obstacle> {
    let cluster = proxy.manager.cluster();
    let waiting = cluster
        .tasks_of(service.id)
        .find(|task| task.is_waiting())?;
    proxy.manager.services.task_obstacle(waiting)
}

/// Predicts the effect of losing or draining a node.
pub(super) async fn loss(
    proxy: &Proxy,
    node: NodeId,
    because: MoveReason,
) -> Result<Loss, ApiError> {
    let rescheduler = &proxy.manager.rescheduler;
    let losing = rescheduler.node_loss_plan(node, because).await;
    let plan = proxy.manager.containers.plan(None, Some(&losing));
    let plan = plan.map_err(from_manager)?;
    Ok(plan.loss.unwrap_or_default())
}

/// Predicts the effect of losing each node. Returns `None` if the cluster is too large.
pub(super) async fn losses(proxy: &Proxy) -> Option<Arc<[Loss]>> {
    proxy
        .dashboard
        .losses
        .get(proxy, REFRESH, plan_losses(proxy))
        .await
}

async fn plan_losses(proxy: &Proxy) -> Option<Arc<[Loss]>> {
    let cluster = proxy.manager.cluster();
    let nodes: Vec<_> = cluster.nodes().map(|node| node.id).collect();
    let containers: usize = nodes
        .iter()
        .map(|node| proxy.fleet.inventory.counts(node).containers)
        .sum();
    if nodes.len() * containers > PLANNED_MAX {
        return None;
    }
    let mut losses = Vec::new();
    for node in nodes {
        losses.push(loss(proxy, node, MoveReason::Lost).await.ok()?);
    }
    losses.sort_by(|one, other| one.node.cmp(&other.node));
    Some(losses.into())
}
