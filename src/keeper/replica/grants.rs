//! Grants leases on the standby, and reports its copies.

use std::collections::BTreeMap;

use flotilla_switch_protocol::keeper::{Configuration, CopyStatus};
use flotilla_switch_protocol::lease::Grantor;
use parking_lot::Mutex;

use super::store::Generation;
use crate::context::Context;
use crate::host::{clock, files, own_file};
use crate::server::standby_of;

/// The latest epoch of each volume in which its node obeys the lease.
const FILE: &str = "grants.json";

/// The leases that this node grants, by volume.
pub(crate) struct Grants(Mutex<BTreeMap<String, Grantor>>);

impl Grants {
    pub(crate) fn open() -> Self {
        let epochs: BTreeMap<String, Option<u64>> =
            files::load(&own_file(FILE)).unwrap_or_default();
        let grantor = |(volume, epoch)| (volume, Grantor::new(epoch, clock::monotonic()));
        Self(Mutex::new(epochs.into_iter().map(grantor).collect()))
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
        let grantor = grants
            .entry(volume.to_owned())
            .or_insert(Grantor::new(None, now));
        let before = grantor.epoch;
        let is_granted = grantor.request(epoch, standby.seal.is_some(), now);
        if grantor.epoch != before {
            let epochs: BTreeMap<_, _> = grants.iter().map(|(name, it)| (name, it.epoch)).collect();
            // If this is lost, a promotion only needs an operator's confirmation.
            let _ = files::save_volatile(&own_file(FILE), &epochs);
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
                age: generation.map(|it| clock::wall().saturating_sub(it.taken)),
                ..CopyStatus::default()
            };
            if let Some(standby) = configuration.standbys.get(&volume) {
                let grantor = grants
                    .entry(volume.clone())
                    .or_insert(Grantor::new(None, now));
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
