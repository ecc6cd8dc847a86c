//! The IDs of recently removed objects, so that a delayed or repeated create does not bring one back.

use imbl::OrdMap;
use jiff::Timestamp;

/// The number of removals that the cluster remembers for each kind of object.
const MAX_RECORDS: usize = 256;

/// Records a removal, and drops the oldest record if there are too many.
pub(super) fn record<Id: Ord + Copy>(removals: &mut OrdMap<Id, Timestamp>, id: Id, now: Timestamp) {
    if removals.len() >= MAX_RECORDS
        && let Some((&oldest, _)) = removals.iter().min_by_key(|(_, at)| **at)
    {
        removals.remove(&oldest);
    }
    removals.insert(id, now);
}
