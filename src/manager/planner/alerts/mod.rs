//! Derives alerts from the state of the cluster.
//!
//! | module | subject |
//! | --- | --- |
//! | `conditions` | what is wrong now |
//! | `tracker` | when a condition has lasted long enough to begin an alert, or has been gone long enough to end it |
//! | [`messages`] | what the webhook is told |
//!
//! **Invariant**: alerts depend on what is, not on events, so a new leader arrives at the same ones.

mod conditions;
pub mod messages;
#[cfg(test)]
mod tests;
mod tracker;

use std::time::Duration;

use api_compat::protocol::hidden::without_values;
use flotilla_model::admin_api::Alert;
use flotilla_model::history::shortened;
use jiff::Timestamp;

pub use conditions::{Expiry, Facts, conditions};
pub use tracker::Tracker;

/// A kind of alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    name: &'static str,
    is_critical: bool,
    /// How long its condition must hold.
    pub delay: Duration,
    /// How long its condition must be gone.
    clears_after: Duration,
}

const fn rule(name: &'static str, is_critical: bool, delay: u64, clears_after: u64) -> Rule {
    Rule {
        name,
        is_critical,
        delay: Duration::from_secs(delay),
        clears_after: Duration::from_secs(clears_after),
    }
}

/// How long a task may wait for a node before that is a problem.
pub const PENDING_TIME: jiff::SignedDuration = jiff::SignedDuration::from_mins(1);

const NODE_LOST: Rule = rule("NodeLost", true, 5, 5);
const MANAGER_ISOLATED: Rule = rule("ManagerIsolated", false, 10, 5);
const QUORUM_AT_RISK: Rule = rule("QuorumAtRisk", true, 10, 5);
/// A manager without a leader reports this by itself.
pub const NO_LEADER: Rule = rule("NoLeader", true, 15, 0);
const NO_HEADROOM: Rule = rule("NoFailoverCapacity", false, 60, 30);
const TASK_PENDING: Rule = rule("TaskPending", false, 0, 5);
const CRASH_LOOP: Rule = rule("CrashLoop", true, 0, 5);
/// A container is seen as restarting only between its runs.
const CONTAINER_LOOP: Rule = rule("CrashLoop", true, 10, 60);
const OOM_KILL: Rule = rule("OomKill", false, 0, 0);
const MEMORY_PRESSURE: Rule = rule("MemoryPressure", true, 0, 120);
const FILES_LEFT_BEHIND: Rule = rule("FilesLeftBehind", false, 0, 0);
const ROLLBACK: Rule = rule("Rollback", false, 0, 0);
const UPDATE_PAUSED: Rule = rule("UpdatePaused", true, 0, 0);
const SERVICE_PAUSED: Rule = rule("ServicePaused", true, 0, 0);
const DISK_FILLING: Rule = rule("DiskFilling", true, 0, 5);
const BACKUP_STALE: Rule = rule("BackupStale", true, 0, 5);
const REPLICA_STALE: Rule = rule("ReplicaStale", true, 60, 5);
const VOLUME_PROBLEM: Rule = rule("VolumeProblem", true, 60, 5);
const CERTIFICATE_EXPIRING: Rule = rule("CertificateExpiring", false, 0, 5);
const RESTORE_UNCONFIRMED: Rule = rule("RestoreUnconfirmed", true, 0, 0);
/// The removal of a manager exposes the keys until it has rotated them.
const KEYS_EXPOSED: Rule = rule("KeysExposed", true, 5, 0);
const STATE_NOT_SAVED: Rule = rule("StateNotSaved", true, 0, 0);

/// Something that is wrong now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    rule: Rule,
    /// The alert that it leads to.
    pub alert: Alert,
}

impl Rule {
    /// Returns a condition of this kind. `object` is its type and name.
    pub fn about(self, object: (&str, &str), message: &str, since: Timestamp) -> Condition {
        let severity = if self.is_critical {
            "critical"
        } else {
            "warning"
        };
        let alert = Alert {
            name: self.name.to_owned(),
            severity: severity.to_owned(),
            object_type: object.0.to_owned(),
            object: shortened(object.1),
            message: shortened(&without_values(message)),
            since,
        };
        Condition { rule: self, alert }
    }
}
