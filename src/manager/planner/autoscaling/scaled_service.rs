//! Turns the load of one autoscaled service into a recommended replica count and its explanation.
//!
//! **Invariant**: nothing here awaits or reads a clock.

use std::sync::Arc;
use std::time::Duration;

use flotilla_model::admin_api::ScaleDecision;
use flotilla_model::{Measure, ScaleSpec, Scaling, Service};
use humantime::format_duration;

use crate::reconcile::scale::{Demand, Limits, Sample, ScaleReason};

/// The minimum demand of a service that has clients. Short connections may all fall between two samples.
const IN_USE: f64 = 0.001;

/// The total load of a service.
#[derive(Debug, Clone, Copy, Default)]
pub struct Load {
    /// The CPU cores in use.
    pub cores: f64,
    /// The open connections.
    pub connections: f64,
    /// The HTTP request rate.
    pub requests_per_second: f64,
    /// True if a replica or a manager reported nothing.
    pub has_gaps: bool,
}

/// A service with its recent load.
#[derive(Debug)]
pub struct ScaledService {
    /// The service.
    pub service: Arc<Service>,
    /// Its autoscaling settings.
    pub spec: ScaleSpec,
    demand: Demand,
    replicas: u64,
    /// The previous recommendation.
    last: Option<Recommendation>,
}

/// A service's desired and granted replica counts.
#[derive(Debug, Clone)]
pub struct Recommendation {
    /// The service.
    pub service: Arc<Service>,
    /// The current replica count.
    pub replicas: u64,
    /// The replicas that the load needs, before rounding.
    pub needed: f64,
    /// The desired replica count.
    pub wanted: u64,
    /// The replica count that fits.
    pub granted: u64,
    /// The reason for the desired count.
    pub why: String,
    /// How capacity limits the count, if it does.
    pub capacity_limit: Option<String>,
}

impl ScaledService {
    /// Keeps the samples in `known` unless the targets have changed. Returns `None` if the service is not autoscaled.
    pub fn of(service: &Arc<Service>, known: Option<Self>, now: Duration) -> Option<Self> {
        let replicas = service
            .spec
            .scaling
            .as_ref()
            .filter(|it| !it.is_off)?
            .replicas;
        let spec = ScaleSpec::read(&service.spec.read().ok()?).ok()??;
        let ScaleSpec {
            min,
            max,
            stabilisation,
            ..
        } = spec;
        let (demand, last) = match known.filter(|known| known.spec == spec) {
            Some(mut known) => {
                known
                    .demand
                    .record_manual_change(now, known.replicas, replicas);
                (known.demand, known.last)
            }
            None => (
                Demand::new(
                    Limits {
                        min,
                        max,
                        stabilisation,
                    },
                    now,
                ),
                None,
            ),
        };
        Some(Self {
            service: Arc::clone(service),
            spec,
            demand,
            replicas,
            last,
        })
    }

    /// Records the load and recommends a replica count. Advisory mode assumes that earlier advice was followed.
    pub fn recommendation(&mut self, now: Duration, load: Load) -> Recommendation {
        let sample = Sample {
            needed: self.needed_by(load),
            is_complete: !load.has_gaps,
        };
        self.demand.record(now, sample);
        let advised = self.last.as_ref().filter(|last| last.is_advice());
        let from = advised.map_or(self.replicas, |last| last.granted);
        let is_updating = self
            .service
            .update
            .as_ref()
            .is_some_and(|it| it.state.is_in_progress());
        let (wanted, why) = self.demand.decide(from, is_updating);
        Recommendation {
            service: Arc::clone(&self.service),
            replicas: self.replicas,
            needed: self.demand.needed(),
            wanted,
            granted: wanted,
            why: self.describe(why),
            capacity_limit: None,
        }
    }

    /// Records the outcome. Returns a history message if the advice changed or capacity ran out; the state shows
    /// neither.
    pub fn conclude(&mut self, recommendation: &Recommendation) -> Option<String> {
        let last = self.last.replace(recommendation.clone());
        let name = &recommendation.service.name;
        let to = recommendation.granted;
        if recommendation.is_advice() {
            let from = last.map_or(recommendation.replicas, |last| last.granted);
            return (from != to).then(|| format!("service {name} would be scaled to {to}"));
        }
        self.replicas = to;
        let is_news = recommendation.is_short() && !last.is_some_and(|last| last.is_short());
        is_news.then(|| format!("service {name} cannot grow beyond {to}"))
    }

    fn needed_by(&self, load: Load) -> f64 {
        let is_idle = load.connections + load.requests_per_second == 0.0;
        if self.spec.min == 0 && is_idle {
            return 0.0;
        }
        let each = self
            .spec
            .targets
            .iter()
            .map(|(measure, target)| match measure {
                Measure::Cpu => load.cores / target,
                Measure::Connections => load.connections / target,
                Measure::Requests => load.requests_per_second / target,
            });
        each.fold(IN_USE, f64::max)
    }

    fn describe(&self, why: ScaleReason) -> String {
        let targets = self
            .spec
            .targets
            .iter()
            .map(|(measure, target)| format!("{target} {measure}"));
        let each = targets.collect::<Vec<_>>().join(" or ");
        let stabilisation = format_duration(self.spec.stabilisation);
        match why {
            ScaleReason::Recent(needed) => {
                format!("the last 15s needed {needed:.1} replicas, at {each} each")
            }
            ScaleReason::Burst(needed) => {
                self.describe(ScaleReason::Recent(needed)) + "; it grows if that lasts"
            }
            ScaleReason::Peak(0.0) => format!("no clients for {stabilisation}"),
            ScaleReason::Peak(peak) => {
                format!(
                    "the peak of the last {stabilisation} needed {peak:.1} replicas, at {each} each"
                )
            }
            ScaleReason::Near(peak) => {
                self.describe(ScaleReason::Peak(peak)) + "; fewer are not worth a change yet"
            }
            ScaleReason::Unwatched => {
                format!("no scale-down for {stabilisation} after a client's change or a new leader")
            }
            ScaleReason::Unmeasured => {
                "no scale-down while a replica or a manager reports no metrics".to_owned()
            }
            ScaleReason::Updating => "no scale-down during an update".to_owned(),
        }
    }
}

impl Recommendation {
    /// Returns true if the service is in advisory mode.
    pub fn is_advice(&self) -> bool {
        self.service.spec.autoscaled().is_none()
    }

    /// Returns the reason for the granted number.
    pub fn reason(&self) -> String {
        match &self.capacity_limit {
            Some(capacity_limit) => format!("{}; {capacity_limit}", self.why),
            None => self.why.clone(),
        }
    }

    fn is_short(&self) -> bool {
        self.granted < self.wanted && self.capacity_limit.is_some()
    }
}

/// Describes a service's latest recommendation, unless a client has changed the replica count since.
pub fn explained(
    name: &str,
    scaling: &Scaling,
    recommendation: Option<&Recommendation>,
) -> ScaleDecision {
    let recommendation = recommendation.filter(|recommendation| {
        !scaling.is_off && (scaling.is_advice || recommendation.granted == scaling.replicas)
    });
    let otherwise = match scaling.is_off {
        true => "a client has scaled it to 0, so it is off until one scales it up",
        false => "the leader checks its load every 5s",
    };
    ScaleDecision {
        service: name.to_owned(),
        min: scaling.min,
        max: scaling.max,
        replicas: scaling.replicas,
        needed: recommendation.map_or(0.0, |recommendation| recommendation.needed),
        wanted: recommendation.map_or(scaling.replicas, |recommendation| recommendation.wanted),
        advice: scaling.is_advice,
        why: recommendation
            .map_or(otherwise, |recommendation| &recommendation.why)
            .to_owned(),
        room: recommendation.and_then(|recommendation| recommendation.capacity_limit.clone()),
        last_change: Some(scaling.why.clone()).filter(|why| !why.is_empty()),
    }
}
