//! The [leases](flotilla_protocol::lease) of a node's volumes. The writers of a volume are frozen while its lease
//! has expired, and are killed once its standby was promoted.
//!
//! **Invariant**: a lease whose record cannot be read still applies. No lease is adopted before the node knows whom it
//! would have to freeze.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flotilla_protocol::keeper::Configuration;
use flotilla_protocol::lease::{Holder, LEASE, SILENCE};

/// The epoch in which the node obeys the lease of each volume. It must survive a power cut.
pub type Epochs = BTreeMap<String, u64>;
/// The leases by volume. They are valid only until the host reboots.
pub type Holders = BTreeMap<String, Holder>;
/// A request for a lease: the volume, its pairing, and the epoch in which the node obeys it.
pub type Request = (String, u64, Option<u64>);

/// The leases of a node.
#[derive(Debug, Clone, Default)]
pub struct Leases {
    holders: Holders,
    /// For each volume, the result of the last request to its standby.
    contacts: BTreeMap<String, Result<(), String>>,
    /// The volumes whose writers are known, each with the reason if one of them cannot be frozen.
    obstacles: BTreeMap<String, Option<String>>,
}

/// What a node must do about a volume that has a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// Give up the lease, which nobody relies on any more.
    Release,
    /// Keep track of its writers.
    Watch,
    /// Kill its writers, and give up the lease once none is left.
    Kill,
}

impl Leases {
    /// Continues the leases of an earlier process. `epochs` is `None` if their record cannot be read. The node then obeys
    /// every lease that it may have had.
    pub fn restore(epochs: Option<Epochs>, saved: &Holders, configuration: &Configuration) -> Self {
        let assumed = || {
            let primaries = configuration.primaries.iter();
            let current = primaries.filter_map(|(volume, it)| Some((volume.clone(), it.epoch?)));
            let superseded = configuration.superseded.iter().map(|it| (it.clone(), 0));
            superseded.chain(current).collect()
        };
        let holder = |(volume, epoch): (String, u64)| {
            let same = saved.get(&volume).filter(|it| it.epoch == epoch);
            let renewed = same.and_then(|it| it.renewed);
            (volume, Holder { epoch, renewed })
        };
        Self {
            holders: epochs
                .unwrap_or_else(assumed)
                .into_iter()
                .map(holder)
                .collect(),
            ..Self::default()
        }
    }

    /// Returns the leases.
    pub const fn holders(&self) -> &Holders {
        &self.holders
    }

    /// Returns what must be on disk.
    pub fn epochs(&self) -> Epochs {
        let holders = self.holders.iter();
        holders
            .map(|(volume, it)| (volume.clone(), it.epoch))
            .collect()
    }

    /// Returns the result of the last request to a volume's standby, if there was one.
    pub fn contact(&self, volume: &str) -> Option<&Result<(), String>> {
        self.contacts.get(volume)
    }

    /// Returns the volumes whose writers must not run.
    pub fn expired(&self, configuration: &Configuration, now: Duration) -> BTreeSet<String> {
        let must_stop = |(volume, lease): &(&String, &Holder)| {
            configuration.superseded.contains(*volume)
                || (self.obeyed(configuration, volume).is_some() && lease.must_stop(now))
        };
        let expired = self.holders.iter().filter(must_stop);
        expired.map(|(volume, _)| volume.clone()).collect()
    }

    /// Returns when the other leases expire.
    pub fn expiries(
        &self,
        configuration: &Configuration,
        now: Duration,
    ) -> BTreeMap<String, Duration> {
        let current = self
            .holders
            .iter()
            .filter(|(volume, _)| self.obeyed(configuration, volume).is_some());
        let running = current.filter(|(_, lease)| !lease.must_stop(now));
        running
            .filter_map(|(volume, it)| Some((volume.clone(), it.renewed? + LEASE)))
            .collect()
    }

    /// Returns the requests to send to a standby node.
    pub fn requests(&self, configuration: &Configuration, node: &str) -> Vec<Request> {
        let primaries = configuration.primaries.iter();
        let own = primaries.filter(|(_, it)| it.standby == node);
        own.map(|(name, it)| (name.clone(), it.pairing, self.obeyed(configuration, name)))
            .collect()
    }

    /// Records the response to requests that were sent at the time `sent`. Returns the leases that the node must now
    /// write to disk and then [adopt](Self::adopt).
    pub fn record(
        &mut self,
        configuration: &Configuration,
        (requests, sent): (&[Request], Duration),
        response: &Result<Vec<bool>, String>,
    ) -> Epochs {
        let mut new = Epochs::new();
        for (number, (volume, _, obeyed)) in requests.iter().enumerate() {
            let contact = match response {
                Ok(grants) if grants.get(number) == Some(&true) => Ok(()),
                Ok(_) => Err("its standby does not accept it".to_owned()),
                Err(why) => Err(why.clone()),
            };
            let known = self.obstacles.get(volume);
            let obstacle = known.and_then(Option::as_ref);
            let primary = configuration.primaries.get(volume);
            let wanted = primary
                .and_then(|it| it.epoch)
                .filter(|_| known == Some(&None));
            match (&contact, *obeyed, self.holders.get_mut(volume)) {
                (Ok(()), Some(epoch), Some(holder)) => holder.renew(epoch, sent),
                (Ok(()), None, _) => new.extend(wanted.map(|epoch| (volume.clone(), epoch))),
                _ => {}
            }
            let contact =
                obstacle.map_or(contact, |why| Err(format!("it cannot be fenced: {why}")));
            self.contacts.insert(volume.clone(), contact);
        }
        new
    }

    /// Begins to obey leases, unless `saved` says that they could not be written to disk.
    pub fn adopt(&mut self, new: Epochs, saved: &Result<(), String>, now: Duration) {
        for (volume, epoch) in new {
            match saved {
                Ok(()) => drop(self.holders.insert(volume, Holder::new(epoch, now))),
                Err(_) => drop(self.contacts.insert(volume, saved.clone())),
            }
        }
    }

    /// Returns the volumes whose writers the node must know, and forgets what it knows about the others.
    pub fn watched(&mut self, configuration: &Configuration) -> BTreeSet<String> {
        let primaries = configuration.primaries.iter();
        let wanted = primaries.filter_map(|(volume, it)| it.epoch.map(|_| volume));
        let watched = BTreeSet::from_iter(wanted.chain(self.holders.keys()).cloned());
        self.obstacles.retain(|volume, _| watched.contains(volume));
        watched
    }

    /// Records that a volume's writers are known, or why they cannot be frozen. In that case its lease
    /// [looks lost](Self::reported), so the leader ends the epoch, and the next one is not adopted. Until then, renewals
    /// keep the copy from being promoted.
    pub fn set_obstacle(&mut self, volume: &str, why: Option<String>) {
        self.obstacles.insert(volume.to_owned(), why);
    }

    /// Returns the epoch of a volume's lease and the time without a grant, as the leader is told.
    pub fn reported(&self, volume: &str, now: Duration) -> Option<(u64, Duration)> {
        let least = self
            .obstacles
            .get(volume)
            .and_then(Option::as_ref)
            .map_or(Duration::ZERO, |_| SILENCE);
        (self.holders.get(volume)).map(|it| (it.epoch, it.silence(now).max(least)))
    }

    /// Gives up a lease.
    pub fn release(&mut self, volume: &str) {
        self.obstacles.remove(volume);
        self.holders.remove(volume);
    }

    /// Forgets the contacts of volumes that no longer have a standby.
    pub fn forget_contacts(&mut self, configuration: &Configuration) {
        let primaries = &configuration.primaries;
        self.contacts
            .retain(|volume, _| primaries.contains_key(volume));
    }

    /// Returns the epoch of a volume's lease, if that is the current one.
    fn obeyed(&self, configuration: &Configuration, volume: &str) -> Option<u64> {
        let holder = self.holders.get(volume)?;
        let primary = configuration.primaries.get(volume)?;
        primary.epoch.filter(|it| *it == holder.epoch)
    }
}

/// Returns the duty for a volume that has a lease. A lease of an earlier epoch stays until the next one replaces it.
pub fn duty(configuration: &Configuration, volume: &str) -> Duty {
    match configuration.primaries.get(volume).and_then(|it| it.epoch) {
        _ if configuration.superseded.contains(volume) => Duty::Kill,
        Some(_) => Duty::Watch,
        None => Duty::Release,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{EPOCH, at, primary, superseded};

    /// Sends the requests at this second, and writes new leases to disk with the result `saved`.
    fn exchange(leases: &mut Leases, second: u64, is_granted: bool, saved: &Result<(), String>) {
        let requests = leases.requests(&primary(), "b");
        let new = leases.record(&primary(), (&requests, at(second)), &Ok(vec![is_granted]));
        leases.adopt(new, saved, at(second));
    }

    fn with_known_writers() -> Leases {
        let mut leases = Leases::default();
        leases.set_obstacle("data", None);
        leases
    }

    fn is_frozen(leases: &Leases, second: u64) -> bool {
        leases.expired(&primary(), at(second)).contains("data")
    }

    #[test]
    fn no_lease_is_adopted_before_the_writers_are_known() {
        let mut leases = with_known_writers();
        assert!(leases.watched(&Configuration::default()).is_empty());
        assert!(leases.watched(&primary()).contains("data"));
        exchange(&mut leases, 0, true, &Ok(()));
        assert!(leases.holders().is_empty());
        leases.set_obstacle("data", None);
        exchange(&mut leases, 1, true, &Ok(()));
        assert_eq!(leases.reported("data", at(1)), Some((EPOCH, at(0))));
    }

    #[test]
    fn no_epoch_is_adopted_while_a_writer_cannot_be_frozen() {
        let mut leases = with_known_writers();
        exchange(&mut leases, 0, true, &Ok(()));
        leases.set_obstacle("data", Some("no cgroup".to_owned()));
        exchange(&mut leases, 7, true, &Ok(()));
        assert!(!is_frozen(&leases, 9) && matches!(leases.contact("data"), Some(Err(_))));
        assert_eq!(leases.reported("data", at(7)), Some((EPOCH, SILENCE)));
        let mut next = primary();
        next.primaries
            .values_mut()
            .for_each(|it| it.epoch = Some(EPOCH + 1));
        let requests = leases.requests(&next, "b");
        let adopts = |leases: &mut Leases| {
            !leases
                .record(&next, (&requests, at(8)), &Ok(vec![true]))
                .is_empty()
        };
        assert!(!adopts(&mut leases));
        leases.set_obstacle("data", None);
        assert!(adopts(&mut leases));
    }

    #[test]
    fn a_lease_applies_once_the_standby_has_responded() {
        let mut leases = with_known_writers();
        exchange(&mut leases, 0, false, &Ok(()));
        assert!(!is_frozen(&leases, 100));
        exchange(&mut leases, 100, true, &Ok(()));
        exchange(&mut leases, 104, true, &Ok(()));
        exchange(&mut leases, 108, false, &Ok(()));
        assert_eq!([111, 112].map(|it| is_frozen(&leases, it)), [false, true]);
        exchange(&mut leases, 120, true, &Ok(()));
        assert!(!is_frozen(&leases, 120));
    }

    #[test]
    fn the_standby_learns_of_a_lease_only_once_it_is_on_disk() {
        let mut leases = with_known_writers();
        let full = Err("the disk is full".to_owned());
        exchange(&mut leases, 0, true, &full);
        assert_eq!(leases.requests(&primary(), "b")[0].2, None);
        assert_eq!(leases.contact("data"), Some(&full));
        exchange(&mut leases, 1, true, &Ok(()));
        assert_eq!(leases.requests(&primary(), "b")[0].2, Some(EPOCH));
    }

    #[test]
    fn a_restart_neither_ends_nor_extends_a_lease() {
        let mut before = with_known_writers();
        exchange(&mut before, 0, true, &Ok(()));
        for epochs in [Some(before.epochs()), None] {
            let restarted = Leases::restore(epochs.clone(), before.holders(), &primary());
            assert_eq!([7, 8].map(|it| is_frozen(&restarted, it)), [false, true]);
            let rebooted = Leases::restore(epochs, &Holders::new(), &primary());
            assert!(is_frozen(&rebooted, 0));
        }
    }

    #[test]
    fn superseded_writers_stay_frozen_without_a_record() {
        let leases = Leases::restore(None, &Holders::new(), &superseded());
        assert!(leases.expired(&superseded(), at(0)).contains("data"));
        assert_eq!(duty(&superseded(), "data"), Duty::Kill);
    }

    #[test]
    fn a_new_epoch_ends_the_freeze() {
        let epochs = [("data".to_owned(), EPOCH - 1)].into();
        let leases = Leases::restore(Some(epochs), &Holders::new(), &primary());
        assert!(!is_frozen(&leases, 100));
        assert_eq!(duty(&primary(), "data"), Duty::Watch);
        assert_eq!(duty(&Configuration::default(), "data"), Duty::Release);
    }
}
