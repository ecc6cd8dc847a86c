//! The replica count of an autoscaled service, and how client updates affect it.
//!
//! **Invariant**: resending the same spec, or one read from the cluster, does not change the count.

use api_compat::json::edit::Edit;
use api_compat::json::view::View;
use api_compat::swarm::service_spec::ServiceSpec;
use serde::{Deserialize, Serialize};

use crate::{ScaleSpec, VersionedSpec};

/// The JSON path of the replica count in a spec.
const REPLICAS: [&str; 3] = ["Mode", "Replicated", "Replicas"];

/// The state of a service's autoscaling. No measurement is part of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scaling {
    /// The minimum replica count.
    pub min: u64,
    /// The maximum replica count.
    pub max: u64,
    /// The current replica count, which is also in the spec's text.
    pub replicas: u64,
    /// The last count that a client set explicitly.
    pub written: Option<u64>,
    /// A client stopped the service by scaling it to 0.
    pub is_off: bool,
    /// Advisory mode: only clients change the count.
    pub is_advice: bool,
    /// The reason for the number. Empty if a client has set it.
    pub why: String,
}

impl Scaling {
    /// Returns the state after a client has sent this text. `before` is the spec that it replaces.
    pub fn after(spec: &ScaleSpec, text: &str, before: Option<&VersionedSpec>) -> Self {
        let sent = replicas_in(text);
        let now = before.and_then(|before| replicas_in(&before.text));
        let mut next = Self {
            min: spec.min,
            max: spec.max,
            replicas: sent.or(now).unwrap_or(1),
            written: sent,
            is_off: sent == Some(0) && (spec.min > 0 || now > Some(0)),
            is_advice: spec.is_advice,
            why: String::new(),
        };
        if spec.is_advice {
            return next;
        }
        let is_same = |known: &&Self| sent.is_none() || sent == now || sent == known.written;
        match before.and_then(VersionedSpec::autoscaled).filter(is_same) {
            Some(known) => next.inherit_from(known),
            None => next.replicas = next.clamp_replicas(next.replicas),
        }
        next
    }

    /// Returns true if the service may scale to zero until a client connects.
    pub fn can_scale_to_zero(&self) -> bool {
        self.min == 0 && !self.is_off && !self.is_advice
    }

    fn inherit_from(&mut self, known: &Self) {
        self.written = known.written;
        self.is_off = known.is_off;
        self.replicas = self.clamp_replicas(known.replicas);
        self.why = match self.replicas == known.replicas {
            true => known.why.clone(),
            false => format!("the range became {}-{}", self.min, self.max),
        };
    }

    fn clamp_replicas(&self, replicas: u64) -> u64 {
        match self.is_off {
            true => 0,
            false => replicas.min(self.max).max(self.min),
        }
    }
}

impl VersionedSpec {
    /// Returns the state of autoscaling, if the cluster sets the number of replicas.
    pub fn autoscaled(&self) -> Option<&Scaling> {
        self.scaling.as_deref().filter(|scaling| !scaling.is_advice)
    }

    /// Returns true if an update with this text produces this spec. An autoscaled service's replica count may differ
    /// from the one sent.
    pub fn is_result_of(&self, text: &str) -> bool {
        let (Ok(own), Ok(mut requested)) = (self.read(), ServiceSpec::parse(text)) else {
            return false;
        };
        let sent = replicas_in(text);
        if self
            .autoscaled()
            .is_some_and(|known| sent.is_none() || sent == known.written)
        {
            requested.mode = own.mode;
        }
        own == requested
    }

    /// Sets the replica count of an autoscaled service, clamped to its range.
    pub fn scale_to(&mut self, replicas: u64, why: String) {
        if let Some(scaling) = &mut self.scaling {
            scaling.replicas = scaling.clamp_replicas(replicas);
            scaling.why = why;
            self.text = with_replicas(&self.text, scaling.replicas);
        }
    }

    /// Returns this spec as the target of a rollback from `current`. If both are autoscaled, the replica count is kept.
    #[must_use]
    pub fn restored_after(mut self, current: &Self) -> Self {
        let own = self.scaling.as_deref_mut().filter(|own| !own.is_advice);
        if let Some((own, known)) = own.zip(current.autoscaled()) {
            own.inherit_from(known);
            self.text = with_replicas(&self.text, own.replicas);
        }
        self
    }
}

/// Returns a stored spec's text with a different replica count.
pub fn with_replicas(text: &str, replicas: u64) -> String {
    let edited = || {
        let mut edit = Edit::new(text.as_bytes()).ok()?;
        edit.replace(number_in(edit.root())?, replicas.to_string());
        String::from_utf8(edit.finish()).ok()
    };
    edited().unwrap_or_else(|| text.to_owned())
}

fn replicas_in(text: &str) -> Option<u64> {
    u64::try_from(number_in(View::parse(text.as_bytes()).ok()?)?.i64()?).ok()
}

fn number_in(spec: View<'_>) -> Option<View<'_>> {
    REPLICAS
        .iter()
        .try_fold(spec, |object, name| object.get_folded(name))
}
