//! Grants leases on the standby, and reports its copies.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, thread};

use flotilla_switch_protocol::keeper::{Configuration, CopyStatus};
use flotilla_switch_protocol::lease::{Grantor, SILENCE};
use parking_lot::Mutex;

use super::store::Generation;
use crate::context::Context;
use crate::host::{clock, files, own_file};
use crate::server::standby_of;

/// The latest epoch of each volume in which its node obeys the lease.
const EPOCHS: &str = "grants.json";
/// The latest time of each volume's last grant, since 1970. Fencing never uses it.
const TIMES: &str = "grant-times.json";
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// The leases that this node grants, by volume.
pub(crate) struct Grants(Mutex<BTreeMap<String, Grant>>);

struct Grant {
    grantor: Grantor,
    /// See [`CopyStatus::earlier_silence`].
    earlier_silence: Duration,
}

impl Grant {
    fn silence(&self, now: Duration) -> Duration {
        self.grantor.silence(now) + self.earlier_silence
    }

    const fn new(epoch: Option<u64>, now: Duration) -> Self {
        Self {
            grantor: Grantor::new(epoch, now),
            earlier_silence: Duration::ZERO,
        }
    }
}

impl Grants {
    pub(crate) fn open() -> Self {
        let epochs: BTreeMap<String, Option<u64>> =
            files::load(&own_file(EPOCHS)).unwrap_or_default();
        let times: BTreeMap<String, Duration> = files::load(&own_file(TIMES)).unwrap_or_default();
        let grant = |(volume, epoch): (String, _)| {
            let mut grant = Grant::new(epoch, clock::monotonic());
            if let Some(last) = times.get(&volume) {
                // Grants may have continued until just before the next save.
                let until = last.saturating_add(SAVE_INTERVAL);
                grant.earlier_silence = clock::wall().saturating_sub(until);
            }
            (volume, grant)
        };
        Self(Mutex::new(epochs.into_iter().map(grant).collect()))
    }

    /// Records when each lease was last granted. Never returns.
    pub(crate) fn keep_saving(&self) {
        loop {
            thread::sleep(SAVE_INTERVAL);
            let time = |(volume, it): (&String, &Grant)| {
                let silence = it.silence(clock::monotonic());
                (volume.clone(), clock::wall().saturating_sub(silence))
            };
            let times: BTreeMap<_, _> = self.0.lock().iter().map(time).collect();
            if times.is_empty() || files::save(&own_file(TIMES), &times).is_err() {
                // An outdated time would hide lost writes.
                let _ = fs::remove_file(own_file(TIMES));
            }
        }
    }

    /// Handles a node's request for a lease. Returns true if it is granted.
    pub(crate) fn request(
        &self,
        context: &Context,
        node: &str,
        volume: &str,
        pairing: u64,
        epoch: Option<u64>,
    ) -> bool {
        // The configuration is read under the lock, so no grant follows a report that the node is fenced.
        let mut grants = self.0.lock();
        let (configuration, now) = (context.configuration(), clock::monotonic());
        let Some(standby) = standby_of(&configuration, node, volume, pairing) else {
            return false;
        };
        let grant = grants
            .entry(volume.to_owned())
            .or_insert(Grant::new(None, now));
        let (before, silence) = (grant.grantor.epoch, grant.silence(now));
        let is_granted = grant.grantor.request(epoch, standby.seal.is_some(), now);
        if is_granted && (silence > SILENCE || !grant.earlier_silence.is_zero()) {
            grant.earlier_silence = Duration::ZERO;
            // Its time is outdated until the next save.
            let _ = fs::remove_file(own_file(TIMES));
        }
        if grant.grantor.epoch != before {
            let epochs: BTreeMap<_, _> = grants
                .iter()
                .map(|(name, it)| (name, it.grantor.epoch))
                .collect();
            // If this is lost, a promotion only needs an operator's confirmation.
            let _ = files::save_volatile(&own_file(EPOCHS), &epochs);
        }
        is_granted
    }

    pub(crate) fn status(
        &self,
        configuration: &Configuration,
        mut generations: BTreeMap<String, Option<Generation>>,
    ) -> BTreeMap<String, CopyStatus> {
        let (mut grants, now) = (self.0.lock(), clock::monotonic());
        grants.retain(|volume, _| configuration.standbys.contains_key(volume));
        for volume in configuration.standbys.keys() {
            generations.entry(volume.clone()).or_default();
        }
        let status = |(volume, generation): (String, Option<Generation>)| {
            let mut status = CopyStatus {
                pairing: generation.as_ref().map_or(0, |it| it.pairing),
                identity: generation.as_ref().map(|it| it.identity.clone()),
                age: generation.map(|it| clock::wall().saturating_sub(it.taken)),
                ..CopyStatus::default()
            };
            if let Some(standby) = configuration.standbys.get(&volume) {
                let Grant {
                    grantor,
                    earlier_silence,
                } = grants
                    .entry(volume.clone())
                    .or_insert(Grant::new(None, now));
                status.earlier_silence = *earlier_silence;
                status.seal = standby.seal;
                status.epoch = grantor.epoch;
                status.silence = grantor.silence(now);
                status.is_fenced = grantor.is_fenced(standby.epoch, standby.seal.is_some(), now);
            }
            (volume, status)
        };
        generations.into_iter().map(status).collect()
    }
}
