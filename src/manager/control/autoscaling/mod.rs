//! Autoscaling: the leader measures labelled services, applies [the scaling rule](flotilla_planner::reconcile::scale),
//! and commits changes.
//!
//! | module | content |
//! | --- | --- |
//! | `load` | measures replicas and ingress traffic |
//! | `activation` | scales up from zero |
//!
//! **Invariant**: only changes are committed, and a service without the label is neither measured nor parsed.

mod activation;
mod load;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_model::admin_api::ScaleDecision;
use flotilla_model::{RequestId, Service, ServiceId};
use flotilla_planner::agents::NodeTraffic;
use flotilla_planner::autoscaling::capacity::{self, Observed};
use flotilla_planner::autoscaling::scaled_service::{self, Recommendation, ScaledService};
use flotilla_planner::history::{Entry, Kind, Subject};
use flotilla_planner::reconcile::scale::TICK;
use flotilla_planner::view::{Image, View};
use flotilla_runtime::clock;
use flotilla_state::Command;
use parking_lot::Mutex;

use self::load::Meter;
use crate::background::Periodic;
use crate::leader::log::Proposal;
use crate::leader::term::Term;
use crate::{Core, Error, History, InProgress, LocalIngress, Services};

pub use self::load::TRAFFIC_PATH;
pub use crate::autoscaling::activation::WAKE_PATH;

/// The autoscaler's state for one term.
#[derive(Debug, Default)]
pub(super) struct ScalingState {
    latest: Mutex<BTreeMap<ServiceId, Recommendation>>,
    /// Held from the capacity check until the commits, so that capacity is not granted twice.
    lock: tokio::sync::Mutex<()>,
}

/// Scales services with their load.
#[derive(Debug)]
pub struct Autoscaler {
    core: Arc<Core>,
    history: Arc<History>,
    services: Arc<Services>,
    ingress: Arc<dyn LocalIngress>,
    /// The traffic that the ingress agents have reported to this manager while it has led.
    pub(crate) node_traffic: Mutex<NodeTraffic>,
    /// Services that are being scaled up from zero.
    waking: InProgress<ServiceId>,
}

/// The background task that measures the services and scales them.
pub(crate) struct Autoscaling<'a> {
    autoscaler: &'a Autoscaler,
    term: &'a Term,
    services: BTreeMap<ServiceId, ScaledService>,
    meter: Meter,
}

impl<'a> Autoscaling<'a> {
    pub(crate) fn new(autoscaler: &'a Autoscaler, term: &'a Term) -> Self {
        Self {
            autoscaler,
            term,
            services: BTreeMap::new(),
            meter: Meter::default(),
        }
    }
}

impl Periodic for Autoscaling<'_> {
    const NAME: &'static str = "autoscaling";
    type Error = Error;

    fn pause(&self) -> Duration {
        TICK
    }

    async fn run(&mut self) -> Result<(), Error> {
        let autoscaler = self.autoscaler;
        self.services = autoscaler.watched(std::mem::take(&mut self.services));
        let previous = std::mem::take(&mut self.meter);
        if self
            .services
            .values()
            .any(|service| service.spec.uses_traffic_metrics())
        {
            self.meter = autoscaler.count_clients(previous).await;
        }
        let mut recommendations = autoscaler.recommend_all(&mut self.services, &self.meter);
        let outcome = autoscaler.grant(self.term, &mut recommendations).await;
        for (service, recommendation) in self.services.values_mut().zip(&recommendations) {
            if let Some(news) = service.conclude(recommendation) {
                let subject = Subject::Service(recommendation.service.name.clone());
                let entry = Entry::new(clock::now(), Kind::Scaling, &news);
                autoscaler
                    .history
                    .record(entry.because(&recommendation.reason()).about([subject]));
            }
        }
        *self.term.autoscaler.latest.lock() =
            self.services.keys().copied().zip(recommendations).collect();
        outcome
    }
}

impl Autoscaler {
    pub(crate) fn new(
        core: &Arc<Core>,
        history: &Arc<History>,
        services: &Arc<Services>,
        ingress: &Arc<dyn LocalIngress>,
    ) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            history: Arc::clone(history),
            services: Arc::clone(services),
            ingress: Arc::clone(ingress),
            node_traffic: Mutex::default(),
            waking: InProgress::default(),
        })
    }

    /// Explains a service's replica count. Returns `None` without the label. Only the leader knows the load.
    pub fn explain_scaling(&self, service: &Service) -> Option<ScaleDecision> {
        let scaling = service.spec.scaling.as_deref()?;
        let term = self.core.term();
        let latest = term.autoscaler.latest.lock();
        let recommendation = latest.get(&service.id).filter(|_| !term.log.is_over());
        Some(scaled_service::explained(
            &service.name,
            scaling,
            recommendation,
        ))
    }

    /// Returns the currently autoscaled services, keeping their samples from `known`.
    fn watched(
        &self,
        mut known: BTreeMap<ServiceId, ScaledService>,
    ) -> BTreeMap<ServiceId, ScaledService> {
        let cluster = self.core.cluster();
        let now = clock::instant().duration_since(self.core.began);
        let watch = |service: &Arc<Service>| {
            Some((
                service.id,
                ScaledService::of(service, known.remove(&service.id), now)?,
            ))
        };
        cluster.services().filter_map(watch).collect()
    }

    fn recommend_all(
        &self,
        all: &mut BTreeMap<ServiceId, ScaledService>,
        meter: &Meter,
    ) -> Vec<Recommendation> {
        let now = clock::instant().duration_since(self.core.began);
        let recommendation = |one: &mut ScaledService| {
            let load = self.load_of(one.service.id, &one.spec, meter);
            one.recommendation(now, load)
        };
        all.values_mut().map(recommendation).collect()
    }

    /// Commits each recommendation as far as capacity allows.
    async fn grant(
        &self,
        term: &Term,
        recommendations: &mut [Recommendation],
    ) -> Result<(), Error> {
        let _guard = term.autoscaler.lock.lock().await;
        self.limit_to_capacity(term, recommendations);
        let mut outcome = Ok(());
        for recommendation in recommendations {
            if !recommendation.is_advice() && recommendation.granted != recommendation.replicas {
                outcome = self
                    .commit_recommendation(term, recommendation)
                    .await
                    .and(outcome);
            }
        }
        outcome
    }

    async fn commit_recommendation(
        &self,
        term: &Term,
        recommendation: &mut Recommendation,
    ) -> Result<(), Error> {
        let service = &recommendation.service.name;
        let why = recommendation.reason();
        let command = Command::ScaleService {
            service: recommendation.service.id,
            version: recommendation.service.version,
            replicas: recommendation.granted,
            why: why.clone(),
        };
        let request = RequestId::from_bytes(clock::random_bytes());
        match term
            .log
            .commit(Proposal::new(request, self.core.as_caller(), command))
            .await
        {
            Ok(_) => {
                tracing::info!(%service, from = recommendation.replicas, to = recommendation.granted, why, "a service is scaled");
                Ok(())
            }
            Err(error) => {
                tracing::debug!(%service, %error, "failed to scale a service");
                recommendation.granted = recommendation.replicas;
                Err(error)
            }
        }
    }
}

impl Observed for Autoscaler {
    fn with_view<T>(&self, with_view: impl FnOnce(&View<'_>) -> T) -> T {
        self.core.view(with_view)
    }

    fn image_of(&self, service: &Service) -> Option<Arc<Image>> {
        self.services
            .image_for_task(&service.spec.read().ok()?.task.container.image)
    }
}

impl Autoscaler {
    /// Lowers the granted replica counts to what fits, and records the reason.
    fn limit_to_capacity(&self, term: &Term, recommendations: &mut [Recommendation]) {
        capacity::limit(
            self,
            &term.log.expected(),
            self.core.as_caller(),
            recommendations,
        );
    }
}
