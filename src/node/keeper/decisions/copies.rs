//! What a standby knows about its copies, and when it *scrubs* one: reads it back, and compares it with its manifest.
//!
//! **Invariant**: only a scrub that finds no difference clears a copy's damage.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_protocol::keeper::Configuration;
use serde::{Deserialize, Serialize};

/// The description of a complete copy. Standby nodes store it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// The pairing under which it arrived.
    pub pairing: u64,
    /// Identifies the directory from which it was made.
    pub identity: String,
    /// The digest of its manifest.
    pub digest: u128,
    /// When the volume had this content, since 1970 on this node's clock.
    pub taken: Duration,
    /// The same as a boot and the time since then, which no change of the clock affects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moment: Option<(String, Duration)>,
    /// What scrubs have found. Version 0.3.0 did not scrub.
    #[serde(default)]
    pub health: Health,
    /// Its journal is committed, but has yet to be applied, which may reveal damage.
    #[serde(skip)]
    pub is_unapplied: bool,
}

/// What is known about the files of a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// When the last scrub began, since 1970, if it found no difference.
    pub verified: Option<Duration>,
    /// Why the copy cannot be trusted.
    pub damage: Option<String>,
    /// Another scrub is of no use until the next update.
    pub awaits_repair: bool,
    /// Counts the reasons for suspicion, so that a scrub notices one that arises while it runs.
    pub suspicions: u32,
}

impl Generation {
    /// Returns the health with which an update under this pairing begins. A new standby has yet to be verified.
    pub fn health_under(self, pairing: u64) -> Health {
        Health {
            verified: self.health.verified.filter(|_| self.pairing == pairing),
            ..self.health
        }
    }
}

impl Health {
    /// Returns the health after a scrub that began at this time and found no difference.
    pub fn intact(began: Duration) -> Self {
        Self {
            verified: Some(began),
            ..Self::default()
        }
    }

    /// Returns the health of a copy that the next update repairs.
    pub const fn damaged(why: String) -> Self {
        Self {
            verified: None,
            damage: Some(why),
            awaits_repair: true,
            suspicions: 0,
        }
    }

    /// Returns the health of a copy whose damage a scrub has yet to locate.
    pub fn suspect(self, why: String) -> Self {
        Self {
            damage: self.damage.or(Some(why)),
            suspicions: self.suspicions.wrapping_add(1),
            ..Self::default()
        }
    }

    /// Returns the health after an update.
    pub fn updated(self) -> Self {
        Self {
            awaits_repair: false,
            ..self
        }
    }
}

/// Returns the copies to scrub, least recently verified first. A copy that is being promoted is left alone.
pub fn due_for_scrub(
    configuration: &Configuration,
    copies: &BTreeMap<String, Option<Generation>>,
    wall: Duration,
) -> Vec<String> {
    let due = configuration
        .standbys
        .iter()
        .filter_map(|(volume, standby)| {
            let health = &copies.get(volume)?.as_ref()?.health;
            let is_old = health
                .verified
                .is_none_or(|at| at.abs_diff(wall) >= standby.check_interval);
            (is_old && !health.awaits_repair && standby.seal.is_none())
                .then(|| (health.verified, volume.clone()))
        });
    let mut due = Vec::from_iter(due);
    due.sort();
    due.into_iter().map(|(_, volume)| volume).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{PAIRING, at, standby};

    #[test]
    fn a_scrub_is_due_at_first_then_regularly_and_after_a_repair() {
        let damaged = || Health::damaged(String::new());
        for (health, seal, expected) in [
            (Health::default(), None, true),
            (Health::default(), Some(1), false),
            (Health::intact(at(901)), None, false),
            (Health::intact(at(901)).updated(), None, false),
            (Health::intact(at(900)), None, true),
            // The clock was set back.
            (Health::intact(at(5000)), None, true),
            (Health::intact(at(999)).suspect(String::new()), None, true),
            (damaged(), None, false),
            (damaged().updated(), None, true),
        ] {
            let generation = Generation {
                pairing: PAIRING,
                identity: String::new(),
                digest: 0,
                taken: at(0),
                moment: None,
                is_unapplied: false,
                health: health.clone(),
            };
            let copies = [("data".to_owned(), Some(generation))].into();
            let due = due_for_scrub(&standby(seal), &copies, at(1000));
            assert_eq!(due.len(), usize::from(expected), "{health:?}");
        }
        assert!(damaged().updated().damage.is_some());
    }
}
