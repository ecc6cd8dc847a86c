//! The latest out-of-memory kills, from the engines' events. An inspect no longer shows one once the container has
//! restarted.

use std::collections::BTreeMap;

use flotilla_model::inventory::OomKill;
use parking_lot::Mutex;

const MAX_KILLS: usize = 256;

/// The latest kill of each container or service.
#[derive(Debug, Default)]
pub struct OomKills(Mutex<BTreeMap<(bool, String), OomKill>>);

impl OomKills {
    /// Returns them.
    pub fn all(&self) -> Vec<OomKill> {
        self.0.lock().values().cloned().collect()
    }

    pub(crate) fn note(&self, kill: OomKill) {
        let mut all = self.0.lock();
        let key = (kill.is_service, kill.name.clone());
        if all.get(&key).is_none_or(|known| known.at < kill.at) {
            all.insert(key, kill);
        }
        let oldest = all.iter().min_by_key(|(_, it)| it.at);
        if let Some(oldest) = oldest
            .map(|(key, _)| key.clone())
            .filter(|_| all.len() > MAX_KILLS)
        {
            all.remove(&oldest);
        }
    }
}
