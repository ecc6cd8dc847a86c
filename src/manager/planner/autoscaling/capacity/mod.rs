//! Limits scale-ups to the cluster's safe capacity.
//!
//! **Invariant**: a service in advisory mode never takes capacity from one that actually scales.

use std::sync::Arc;

use flotilla_model::{Caller, Service};
use flotilla_state::Cluster;

use super::scaled_service::Recommendation;
use crate::reconcile::scale::{Share, share};
use crate::scheduler::{ReplicaObstacle, ScaleUpSimulation};
use crate::view::{Image, View};

const NO_RESERVE: &str =
    "the pool could not lose any one node as it was, so what fits is the limit";

/// Access to the observed nodes. Each replica takes its own view, so a long plan does not block inventory updates.
pub trait Observed {
    /// Runs a query on a fresh view.
    fn with_view<T>(&self, with_view: impl FnOnce(&View<'_>) -> T) -> T;
    /// Returns the image of the service's tasks.
    fn image_of(&self, service: &Service) -> Option<Arc<Image>>;
}

/// Lowers the granted replica counts to what fits, and records the reason.
pub fn limit(
    nodes: &impl Observed,
    cluster: &Arc<Cluster>,
    caller: Caller,
    recommendations: &mut [Recommendation],
) {
    let growing = recommendations
        .iter_mut()
        .filter(|recommendation| recommendation.wanted > recommendation.replicas);
    let (advised, real): (Vec<_>, Vec<_>) =
        growing.partition(|recommendation| recommendation.is_advice());
    if !advised.is_empty() || !real.is_empty() {
        let mut simulation = with_committed_replicas(nodes, cluster, caller);
        share_capacity(nodes, &mut simulation, real);
        share_capacity(nodes, &mut simulation, advised);
    }
}

/// Returns a simulated cluster that includes committed replicas that have no node yet.
fn with_committed_replicas(
    nodes: &impl Observed,
    cluster: &Arc<Cluster>,
    caller: Caller,
) -> ScaleUpSimulation {
    let mut simulation = ScaleUpSimulation::new(Arc::clone(cluster), caller);
    for (service, scaling) in cluster
        .services()
        .filter_map(|one| Some((one, one.spec.autoscaled()?)))
    {
        for _ in simulation.placed(service.id).len() as u64..scaling.replicas {
            let image = nodes.image_of(service);
            if !nodes.with_view(|view| simulation.add_committed(view, service.id, image.as_deref()))
            {
                break;
            }
        }
    }
    simulation
}

fn share_capacity(
    nodes: &impl Observed,
    simulation: &mut ScaleUpSimulation,
    recommendations: Vec<&mut Recommendation>,
) {
    let has_headroom = nodes.with_view(|view| simulation.has_headroom(view));
    let shares = recommendations.iter().map(|recommendation| Share {
        granted: recommendation.replicas,
        wanted: recommendation.wanted,
        obstacle: None,
    });
    let mut shares: Vec<Share<ReplicaObstacle>> = shares.collect();
    share(&mut shares, |index| {
        let service = &recommendations[index].service;
        let image = nodes.image_of(service);
        nodes.with_view(|view| simulation.add(view, service.id, image.as_deref()))
    });
    for (recommendation, share) in recommendations.into_iter().zip(shares) {
        recommendation.granted = share.granted;
        recommendation.capacity_limit = describe_limit(share, has_headroom);
    }
}

fn describe_limit(share: Share<ReplicaObstacle>, has_headroom: bool) -> Option<String> {
    let Share {
        granted,
        wanted,
        obstacle,
    } = share;
    let short = obstacle.map(|why| format!("{granted} of {wanted} wanted: {why}"));
    let limit = (!has_headroom).then(|| NO_RESERVE.to_owned());
    limit
        .into_iter()
        .chain(short)
        .reduce(|limit, short| format!("{limit}; {short}"))
}

#[cfg(test)]
mod tests;
