//! Remembers what was learnt about a node's volume, for the next step of the same deploy.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flotilla_model::NodeId;
use flotilla_runtime::clock;
use parking_lot::Mutex;

const LIFETIME: Duration = Duration::from_secs(60);
/// Expired values are dropped whenever the number of values is a multiple of this.
const PRUNE_STEP: usize = 64;

/// A value for each volume, with the time at which it was noted.
#[derive(Debug, Default)]
pub(super) struct Recent<T>(Mutex<BTreeMap<(NodeId, String), (Instant, T)>>);

impl<T: Copy> Recent<T> {
    pub(super) fn get(&self, node: NodeId, volume: &str) -> Option<(Instant, T)> {
        let found = self.0.lock().get(&(node, volume.to_owned())).copied();
        found.filter(|(at, _)| clock::instant() < *at + LIFETIME)
    }

    pub(super) fn note(&self, node: NodeId, volume: &str, value: T) {
        let mut all = self.0.lock();
        let now = clock::instant();
        if all.len().is_multiple_of(PRUNE_STEP) {
            all.retain(|_, (at, _)| now < *at + LIFETIME);
        }
        all.insert((node, volume.to_owned()), (now, value));
    }

    pub(super) fn forget(&self, node: NodeId, volume: &str) {
        self.0.lock().remove(&(node, volume.to_owned()));
    }
}
