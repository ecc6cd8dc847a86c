//! Autoscaling: the leader measures services with the label, asks [the rule](flotilla_planner::reconcile::scale), and commits changes.
//!
//! | module | content |
//! | --- | --- |
//! | `load` | measurements of replicas and of all entry points |
//! | `watched` | one service: its samples, its wish and the words for it; pure |
//! | `room` | the part of each wish that the pool can afford |
//! | `wake` | the first replica of a service that sleeps |
//!
//! **Invariant**: only changes are committed, and a service without the label is neither measured nor read.

mod activation;
mod capacity;
mod load;
mod scaled_service;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use flotilla_model::admin_api::ScaleDecision;
use flotilla_model::{RequestId, Service, ServiceId};
use flotilla_planner::history::{Entry, Kind, Subject};
use flotilla_planner::reconcile::scale::TICK;
use flotilla_runtime::clock;
use flotilla_state::Command;
use parking_lot::Mutex;

use self::load::{Counting, Meter};
use crate::autoscaling::scaled_service::{Watched, Wish};
use crate::leader::log::Proposal;
use crate::leader::term::Term;
use crate::{Core, Services, UnderWay};

pub use self::load::TRAFFIC_PATH;
pub use crate::autoscaling::activation::WAKE_PATH;

/// The part of autoscaling that ends with a term.
#[derive(Debug, Default)]
pub(super) struct ScalingState {
    latest: Mutex<BTreeMap<ServiceId, Wish>>,
    /// Held from a look at the room to the commits, so that no room is given twice.
    turn: tokio::sync::Mutex<()>,
}

/// Scales services with their load.
#[derive(Debug)]
pub struct Autoscaler {
    core: Arc<Core>,
    services: Arc<Services>,
    /// Reads the traffic counters of the ingress.
    counting: OnceLock<Counting>,
    /// Services that are being scaled up from zero.
    waking: UnderWay<ServiceId>,
}

impl Autoscaler {
    pub(crate) fn new(core: &Arc<Core>, services: &Arc<Services>) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            services: Arc::clone(services),
            counting: OnceLock::default(),
            waking: UnderWay::default(),
        })
    }

    /// The reasons for a service's number of replicas. `None` without the label. Only the leader knows the load.
    pub fn explain_scaling(&self, service: &Service) -> Option<ScaleDecision> {
        let scaling = service.spec.scaling.as_deref()?;
        let term = self.core.term();
        let latest = term.autoscaler.latest.lock();
        let wish = latest.get(&service.id).filter(|_| !term.log.is_over());
        Some(crate::autoscaling::scaled_service::explained(
            &service.name,
            scaling,
            wish,
        ))
    }

    /// Scales services until the term ends.
    pub(crate) async fn autoscale(self: Arc<Self>, term: Arc<Term>) {
        let (mut all, mut meter) = (BTreeMap::new(), Meter::default());
        loop {
            tokio::time::sleep(TICK).await;
            all = self.watched(all);
            let is_counted = all.values().any(|one| one.spec.counts_clients());
            meter = match is_counted {
                true => self.count_clients(meter).await,
                false => Meter::default(),
            };
            let mut wishes = self.wishes(&mut all, &meter);
            self.grant(&term, &mut wishes).await;
            for (one, wish) in all.values_mut().zip(&wishes) {
                if let Some(news) = one.conclude(wish) {
                    let entry =
                        Entry::new(clock::now(), Kind::Service, &news).because(&wish.reason());
                    self.core
                        .record(entry.about([Subject::Service(wish.service.name.clone())]));
                }
            }
            *term.autoscaler.latest.lock() = all.keys().copied().zip(wishes).collect();
        }
    }

    /// The services to watch now, with what is known of them.
    fn watched(&self, mut known: BTreeMap<ServiceId, Watched>) -> BTreeMap<ServiceId, Watched> {
        let (cluster, now) = (
            self.core.cluster(),
            clock::instant().duration_since(self.core.began),
        );
        let watch = |service: &Arc<Service>| {
            Some((
                service.id,
                Watched::of(service, known.remove(&service.id), now)?,
            ))
        };
        cluster.services().filter_map(watch).collect()
    }

    fn wishes(&self, all: &mut BTreeMap<ServiceId, Watched>, meter: &Meter) -> Vec<Wish> {
        let now = clock::instant().duration_since(self.core.began);
        let wish = |one: &mut Watched| {
            let load = self.load_of(one.service.id, &one.spec, meter);
            one.wish(now, load)
        };
        all.values_mut().map(wish).collect()
    }

    /// Commits as much of each wish as has room.
    async fn grant(&self, term: &Term, wishes: &mut [Wish]) {
        let _turn = term.autoscaler.turn.lock().await;
        self.limit_to_room(term, wishes);
        for wish in wishes {
            if !wish.is_advice() && wish.granted != wish.replicas {
                self.commit_wish(term, wish).await;
            }
        }
    }

    async fn commit_wish(&self, term: &Term, wish: &mut Wish) {
        let (service, why) = (&wish.service.name, wish.reason());
        let command = Command::ScaleService {
            service: wish.service.id,
            version: wish.service.version,
            replicas: wish.granted,
            why: why.clone(),
        };
        let request = RequestId::from_bytes(clock::random_bytes());
        match term
            .log
            .commit(Proposal::new(request, self.core.as_caller(), command))
            .await
        {
            Ok(_) => {
                tracing::info!(%service, from = wish.replicas, to = wish.granted, why, "a service is scaled")
            }
            Err(error) => {
                tracing::debug!(%service, %error, "a service is not scaled yet");
                wish.granted = wish.replicas;
            }
        }
    }
}
