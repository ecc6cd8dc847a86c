//! Recognises a volume whose directory was replaced, as when its disk is not mounted.
//!
//! An engine keeps a volume's data in a directory inside another one. The outer one identifies the volume. The inner
//! one is recorded on the node, because the keeper itself replaces it for a restore.
//!
//! **Invariant**: a directory that the keeper has not installed never has the identity of an earlier one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What identifies the two directories of a volume on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The directory that the engine creates and removes with the volume.
    pub outer: String,
    /// The directory with the data.
    pub inner: String,
}

/// The directories that a node knows as those of one volume. Nodes store it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    outer: String,
    /// The volume's identity with each inner directory.
    identities: BTreeMap<String, String>,
}

impl Record {
    /// Returns the record that applies to a volume. That is a new one unless the stored one is about this volume.
    pub fn of(stored: Option<Self>, found: &Found) -> Self {
        let new = || Self {
            outer: found.outer.clone(),
            identities: [(found.inner.clone(), found.outer.clone())].into(),
        };
        stored
            .filter(|it| it.outer == found.outer)
            .unwrap_or_else(new)
    }

    /// Returns the identity of the volume, which its copies and snapshots have too.
    pub fn identity(&self, found: &Found) -> String {
        let known = self.identities.get(&found.inner).cloned();
        known.unwrap_or_else(|| format!("{} {}", found.outer, found.inner))
    }

    /// Returns true if the inner directory is an unknown one.
    pub fn is_replaced(&self, found: &Found) -> bool {
        !self.identities.contains_key(&found.inner)
    }

    /// Takes the current directory for the right one. It keeps an identity of its own.
    pub fn accept(&mut self, found: &Found) {
        self.identities = [(found.inner.clone(), self.identity(found))].into();
    }

    /// Lets the directory `next` continue the current one. Both are known, because the exchange may be interrupted.
    pub fn expect(&mut self, found: &Found, next: String) {
        let identity = self.identity(found);
        self.identities.entry(next).or_insert(identity);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(outer: &str, inner: &str) -> Found {
        let outer = outer.to_owned();
        let inner = inner.to_owned();
        Found { outer, inner }
    }

    #[test]
    fn only_a_restore_keeps_the_identity_of_a_volume() {
        let [disk, unmounted, restored] =
            ["disk", "empty", "restored"].map(|it| found("first", it));
        let mut record = Record::of(None, &disk);
        record.expect(&disk, restored.inner.clone());
        let identify = |record: &Record, it| (record.identity(it), record.is_replaced(it));
        // Version 0.3.0 has stored the outer directory as the identity.
        assert_eq!(identify(&record, &disk), ("first".to_owned(), false));
        assert_eq!(identify(&record, &restored), ("first".to_owned(), false));
        assert_eq!(
            identify(&record, &unmounted),
            ("first empty".to_owned(), true)
        );
        assert_eq!(Record::of(Some(record.clone()), &unmounted), record);
        record.accept(&unmounted);
        assert_eq!(
            identify(&record, &unmounted),
            ("first empty".to_owned(), false)
        );
        assert!(record.is_replaced(&disk));

        let recreated = found("second", "other");
        let record = Record::of(Some(record), &recreated);
        assert_eq!(identify(&record, &recreated), ("second".to_owned(), false));
    }
}
