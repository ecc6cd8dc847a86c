//! Limits the growth of services to the pool's safe capacity.
//!
//! **Invariant**: advice takes no room from a service that really grows.

use std::sync::Arc;

use flotilla_model::{Caller, Service};
use flotilla_planner::reconcile::scale::{Share, share};
use flotilla_planner::scheduler::MoreReplicas;
use flotilla_planner::view::{Image, View};
use flotilla_state::Cluster;

use super::Autoscaler;
use super::scaled_service::Wish;
use crate::leader::term::Term;

const NO_RESERVE: &str =
    "the pool could not lose any one node as it was, so what fits is the limit";

/// What is known of the nodes. Each replica takes a look of its own, so that no long plan holds up their news.
trait Observed {
    fn look<T>(&self, look: impl FnOnce(&View<'_>) -> T) -> T;
    fn image_of(&self, service: &Service) -> Option<Arc<Image>>;
}

impl Observed for Autoscaler {
    fn look<T>(&self, look: impl FnOnce(&View<'_>) -> T) -> T {
        self.core.view(look)
    }

    fn image_of(&self, service: &Service) -> Option<Arc<Image>> {
        self.services
            .image_for_task(&service.spec.read().ok()?.task.container.image)
    }
}

impl Autoscaler {
    /// Lowers the granted numbers to what has room, and says why.
    pub(super) fn limit_to_room(&self, term: &Term, wishes: &mut [Wish]) {
        limit(self, &term.log.expected(), self.core.as_caller(), wishes);
    }
}

fn limit(nodes: &impl Observed, cluster: &Arc<Cluster>, caller: Caller, wishes: &mut [Wish]) {
    let growing = wishes.iter_mut().filter(|wish| wish.wanted > wish.replicas);
    let (advised, real): (Vec<_>, Vec<_>) = growing.partition(|wish| wish.is_advice());
    if !advised.is_empty() || !real.is_empty() {
        let mut pool = with_promised_replicas(nodes, cluster, caller);
        share_room(nodes, &mut pool, real);
        share_room(nodes, &mut pool, advised);
    }
}

/// The pool with the replicas of earlier decisions, which may have no node yet.
fn with_promised_replicas(
    nodes: &impl Observed,
    cluster: &Arc<Cluster>,
    caller: Caller,
) -> MoreReplicas {
    let mut pool = MoreReplicas::new(Arc::clone(cluster), caller);
    for (service, scaling) in cluster
        .services()
        .filter_map(|one| Some((one, one.spec.autoscaled()?)))
    {
        for _ in pool.placed(service.id).len() as u64..scaling.replicas {
            let image = nodes.image_of(service);
            if !nodes.look(|view| pool.add_promised(view, service.id, image.as_deref())) {
                break;
            }
        }
    }
    pool
}

fn share_room(nodes: &impl Observed, pool: &mut MoreReplicas, wishes: Vec<&mut Wish>) {
    let has_reserve = nodes.look(|view| pool.has_reserve(view));
    let shares = wishes.iter().map(|wish| Share {
        granted: wish.replicas,
        wanted: wish.wanted,
        obstacle: None,
    });
    let mut shares: Vec<Share<String>> = shares.collect();
    share(&mut shares, |index| {
        let service = &wishes[index].service;
        let image = nodes.image_of(service);
        nodes.look(|view| pool.add(view, service.id, image.as_deref()))
    });
    for (wish, share) in wishes.into_iter().zip(shares) {
        wish.granted = share.granted;
        wish.room = words(share, has_reserve);
    }
}

fn words(share: Share<String>, has_reserve: bool) -> Option<String> {
    let Share {
        granted,
        wanted,
        obstacle,
    } = share;
    let short = obstacle.map(|why| format!("{granted} of {wanted} wanted: {why}"));
    let limit = (!has_reserve).then(|| NO_RESERVE.to_owned());
    limit
        .into_iter()
        .chain(short)
        .reduce(|limit, short| format!("{limit}; {short}"))
}

#[cfg(test)]
mod tests;
