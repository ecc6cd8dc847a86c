//! The last known entry of each manager's audit log. A log that lacks it was cut short or rewritten.

use flotilla_model::{Digest, ManagerId};
use serde::{Deserialize, Serialize};

use crate::{Change, Cluster};

/// Identifies an entry of an audit log, and through the hash chain all entries before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditMark {
    /// The entry's number, from 1.
    pub number: u64,
    /// The SHA-256 of its line.
    pub hash: Digest,
}

impl Cluster {
    /// Returns the latest mark of a manager's audit log.
    pub fn audit_mark(&self, manager: ManagerId) -> Option<AuditMark> {
        self.audit_marks.get(&manager).copied()
    }
}

pub(super) fn set(cluster: &mut Cluster, manager: ManagerId, mark: AuditMark) -> Change {
    cluster.audit_marks.insert(manager, mark);
    Change::Manager(manager)
}
