//! Explanations of autoscaling decisions.

use serde::{Deserialize, Serialize};

/// The latest evaluation of an autoscaled service: the response to `GET /flotilla/v1/decisions/{service}`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct ScaleDecision {
    /// The service's name.
    pub service: String,
    /// The minimum replica count.
    pub min: u64,
    /// The maximum replica count.
    pub max: u64,
    /// The current replica count.
    pub replicas: u64,
    /// The load of the last 15 seconds, in replicas.
    pub needed: f64,
    /// The desired replica count.
    pub wanted: u64,
    /// True in advisory mode, which changes nothing.
    pub advice: bool,
    /// The reason for the desired count.
    pub why: String,
    /// How cluster capacity limited the last scale-up.
    pub room: Option<String>,
    /// The reason for the last change, unless a client made it.
    pub last_change: Option<String>,
}

impl ScaleDecision {
    /// Formats the decision for display.
    pub fn lines(&self) -> Vec<String> {
        let Self {
            service,
            min,
            max,
            replicas,
            wanted,
            why,
            ..
        } = self;
        let verb = match (self.advice, wanted == replicas) {
            (true, _) => "Only advice: it would have",
            (false, true) => "It is at",
            (false, false) => "It wants",
        };
        let mut lines = vec![
            format!("{service} scales from {min} to {max} replicas, and has {replicas}."),
            format!("{verb} {wanted}: {why}."),
        ];
        lines.extend(self.room.iter().map(|room| format!("Capacity: {room}.")));
        lines.extend(
            self.last_change
                .iter()
                .map(|why| format!("Last change: {why}.")),
        );
        lines
    }
}
