//! The number of replicas of a service that scales by itself, and what a client's number means for it.
//!
//! **Invariant**: a client that sends the same spec again, or the one that it has read, changes no number.

use api_compat::json_edit::Edit;
use api_compat::json_view::View;
use api_compat::swarm::service_spec::ServiceSpec;
use serde::{Deserialize, Serialize};

use crate::{ScaleSpec, VersionedSpec};

/// The place of the number in a spec.
const REPLICAS: [&str; 3] = ["Mode", "Replicated", "Replicas"];

/// The state of a service's autoscaling. No measurement is part of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scaling {
    /// The fewest replicas.
    pub min: u64,
    /// The most replicas.
    pub max: u64,
    /// The number of now. The text of the spec has it too.
    pub replicas: u64,
    /// The last number that a client meant.
    pub written: Option<u64>,
    /// A client has stopped the service by asking for 0.
    pub is_off: bool,
    /// The number is up to clients alone.
    pub is_advice: bool,
    /// The reason for the number. Empty if a client has set it.
    pub why: String,
}

impl Scaling {
    /// The state after a client has sent this text. `before` is the spec that it replaces.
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
            Some(known) => next.go_on_from(known),
            None => next.replicas = next.allowed(next.replicas),
        }
        next
    }

    /// Returns true if the service may have no replica until a client connects.
    pub fn may_sleep(&self) -> bool {
        self.min == 0 && !self.is_off && !self.is_advice
    }

    fn go_on_from(&mut self, known: &Self) {
        (self.written, self.is_off) = (known.written, known.is_off);
        self.replicas = self.allowed(known.replicas);
        self.why = match self.replicas == known.replicas {
            true => known.why.clone(),
            false => format!("the range became {}-{}", self.min, self.max),
        };
    }

    fn allowed(&self, replicas: u64) -> u64 {
        match self.is_off {
            true => 0,
            false => replicas.min(self.max).max(self.min),
        }
    }
}

impl VersionedSpec {
    /// The state of autoscaling, if the cluster sets the number of replicas.
    pub fn autoscaled(&self) -> Option<&Scaling> {
        self.scaling.as_deref().filter(|scaling| !scaling.is_advice)
    }

    /// Returns true if an update with this text leads to this spec. An autoscaled service may have another number than was sent.
    pub fn is_result_of(&self, text: &str) -> bool {
        let (Ok(own), Ok(mut asked)) = (self.read(), ServiceSpec::parse(text)) else {
            return false;
        };
        let sent = replicas_in(text);
        if self
            .autoscaled()
            .is_some_and(|known| sent.is_none() || sent == known.written)
        {
            asked.mode = own.mode;
        }
        own == asked
    }

    /// Sets the number of an autoscaled service, within its range.
    pub fn scale_to(&mut self, replicas: u64, why: String) {
        if let Some(scaling) = &mut self.scaling {
            scaling.replicas = scaling.allowed(replicas);
            scaling.why = why;
            self.text = with_replicas(&self.text, scaling.replicas);
        }
    }

    /// This spec as the goal of a rollback from `current`. If both are autoscaled, the number stays.
    #[must_use]
    pub fn restored_after(mut self, current: &Self) -> Self {
        let own = self.scaling.as_deref_mut().filter(|own| !own.is_advice);
        if let Some((own, known)) = own.zip(current.autoscaled()) {
            own.go_on_from(known);
            self.text = with_replicas(&self.text, own.replicas);
        }
        self
    }
}

/// The text of a kept spec with another number of replicas.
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
