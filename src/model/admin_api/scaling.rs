//! The reasons for the number of replicas of a service that scales by itself.

use serde::{Deserialize, Serialize};

/// The latest look at an autoscaled service: the answer to `GET /flotilla/v1/decisions/{service}`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ScaleDecision {
    /// The service's name.
    pub service: String,
    /// The fewest replicas.
    pub min: u64,
    /// The most replicas.
    pub max: u64,
    /// The number of now.
    pub replicas: u64,
    /// The load of the last 15 seconds, in replicas.
    pub needed: f64,
    /// The number that the load asks for.
    pub wanted: u64,
    /// True if nothing is changed.
    pub advice: bool,
    /// The reason for the wanted number.
    pub why: String,
    /// The way in which the pool's room has limited the last growth.
    pub room: Option<String>,
    /// The reason for the last change, unless a client made it.
    pub last_change: Option<String>,
}

impl ScaleDecision {
    /// The decision in sentences.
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
        lines.extend(self.room.iter().map(|room| format!("Room: {room}.")));
        lines.extend(
            self.last_change
                .iter()
                .map(|why| format!("Last change: {why}.")),
        );
        lines
    }
}
