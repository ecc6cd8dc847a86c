//! Grants [leases](flotilla_protocol::lease) on the standby, and reports its copies.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_protocol::keeper::{Configuration, CopyStatus, Standby};
use flotilla_protocol::lease::{Grantor, SILENCE};

use crate::copies::Generation;
use crate::leases::Request;

/// The interval at which [`Grants::times`] must be saved.
pub const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// The latest epoch of each volume in which its node obeys the lease. If that is lost, a promotion needs an operator's
/// confirmation.
pub type Epochs = BTreeMap<String, Option<u64>>;
/// The time of each volume's last grant, since 1970. It only serves to estimate lost writes.
pub type Times = BTreeMap<String, Duration>;

/// The leases that a node grants, by volume.
#[derive(Debug, Clone, Default)]
pub struct Grants(BTreeMap<String, Grant>);

/// The decision about a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The lease is granted.
    pub is_granted: bool,
    /// The saved [`Times`] must be deleted. They would hide lost writes.
    pub outdates_times: bool,
    /// The [`Epochs`] must be saved.
    pub changes_epochs: bool,
}

#[derive(Debug, Clone)]
struct Grant {
    grantor: Grantor,
    /// See [`CopyStatus::earlier_silence`].
    earlier_silence: Duration,
}

impl Grants {
    /// Continues the grants of an earlier process.
    pub fn restore(epochs: Epochs, times: &Times, now: Duration, wall: Duration) -> Self {
        let grant = |(volume, epoch): (String, _)| {
            let mut grant = Grant::new(epoch, now);
            if let Some(last) = times.get(&volume) {
                // Grants may have continued until just before the next save.
                grant.earlier_silence = wall.saturating_sub(last.saturating_add(SAVE_INTERVAL));
            }
            (volume, grant)
        };
        Self(epochs.into_iter().map(grant).collect())
    }

    /// Returns the epochs to save.
    pub fn epochs(&self) -> Epochs {
        let all = self.0.iter();
        all.map(|(volume, it)| (volume.clone(), it.grantor.epoch))
            .collect()
    }

    /// Returns the times to save.
    pub fn times(&self, now: Duration, wall: Duration) -> Times {
        let all = self.0.iter();
        all.map(|(volume, it)| (volume.clone(), wall.saturating_sub(it.silence(now))))
            .collect()
    }

    /// Handles a request of another node.
    pub fn request(
        &mut self,
        configuration: &Configuration,
        node: &str,
        (volume, pairing, epoch): &Request,
        now: Duration,
    ) -> Verdict {
        let Some(standby) = standby_of(configuration, node, volume, *pairing) else {
            return Verdict::default();
        };
        let grant = self.of(volume, now);
        let before = grant.grantor.epoch;
        let silence = grant.silence(now);
        let is_granted = grant.grantor.request(*epoch, standby.seal.is_some(), now);
        let outdates_times = is_granted && (silence > SILENCE || !grant.earlier_silence.is_zero());
        if outdates_times {
            grant.earlier_silence = Duration::ZERO;
        }
        Verdict {
            is_granted,
            outdates_times,
            changes_epochs: grant.grantor.epoch != before,
        }
    }

    /// Returns the status of the copies on disk, of which incomplete ones are `None`, and of the expected ones.
    pub fn status(
        &mut self,
        configuration: &Configuration,
        mut copies: BTreeMap<String, Option<Generation>>,
        now: Duration,
        wall: Duration,
    ) -> BTreeMap<String, CopyStatus> {
        let standbys = &configuration.standbys;
        self.0.retain(|volume, _| standbys.contains_key(volume));
        for volume in standbys.keys() {
            copies.entry(volume.clone()).or_default();
        }
        let status = |(volume, generation): (String, Option<Generation>)| {
            let mut status = CopyStatus::default();
            let is_unapplied = generation.as_ref().is_some_and(|it| it.is_unapplied);
            if let Some(generation) = generation {
                status.pairing = generation.pairing;
                status.identity = Some(generation.identity);
                status.is_verified = generation.health.verified.is_some();
                status.damage = generation.health.damage;
                // After a clock was set back, a copy from the future is of unknown age, and must not look fresh.
                status.age = Some(wall.abs_diff(generation.taken));
            }
            if let Some(standby) = standbys.get(&volume) {
                let grant = self.of(&volume, now);
                // A promotion must wait until it is known whether the last update has left the copy intact.
                status.seal = standby.seal.filter(|_| !is_unapplied);
                let is_sealed = status.seal.is_some();
                status.earlier_silence = grant.earlier_silence;
                status.epoch = grant.grantor.epoch;
                status.silence = grant.grantor.silence(now);
                status.is_fenced = grant.grantor.is_fenced(standby.epoch, is_sealed, now);
            }
            (volume, status)
        };
        copies.into_iter().map(status).collect()
    }

    fn of(&mut self, volume: &str, now: Duration) -> &mut Grant {
        self.0
            .entry(volume.to_owned())
            .or_insert(Grant::new(None, now))
    }
}

/// Returns true if another node may update this node's copy of a volume.
pub fn may_update(configuration: &Configuration, node: &str, volume: &str, pairing: u64) -> bool {
    standby_of(configuration, node, volume, pairing).is_some_and(|it| it.seal.is_none())
}

/// Returns the configuration of a standby copy, if `node` is its primary under this pairing.
fn standby_of<'a>(
    configuration: &'a Configuration,
    node: &str,
    volume: &str,
    pairing: u64,
) -> Option<&'a Standby> {
    let standby = configuration.standbys.get(volume);
    standby.filter(|it| it.primary == node && it.pairing == pairing)
}

impl Grant {
    const fn new(epoch: Option<u64>, now: Duration) -> Self {
        Self {
            grantor: Grantor::new(epoch, now),
            earlier_silence: Duration::ZERO,
        }
    }

    fn silence(&self, now: Duration) -> Duration {
        self.grantor.silence(now) + self.earlier_silence
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{EPOCH, PAIRING, at, standby};

    fn request(pairing: u64) -> Request {
        ("data".to_owned(), pairing, Some(EPOCH))
    }

    fn status(grants: &mut Grants, second: u64) -> CopyStatus {
        let all = grants.status(&standby(Some(1)), BTreeMap::new(), at(second), at(0));
        all["data"].clone()
    }

    #[test]
    fn only_the_current_primary_gets_a_lease_or_updates_the_copy() {
        for (node, pairing, seal, expected) in [
            ("a", PAIRING, None, true),
            ("c", PAIRING, None, false),
            ("a", PAIRING - 1, None, false),
            ("a", PAIRING, Some(1), false),
        ] {
            let verdict = Grants::default().request(&standby(seal), node, &request(pairing), at(0));
            assert_eq!(verdict.is_granted, expected);
            assert_eq!(may_update(&standby(seal), node, "data", pairing), expected);
        }
    }

    #[test]
    fn a_restarted_standby_waits_for_a_whole_lease() {
        let mut grants = Grants::default();
        let verdict = grants.request(&standby(None), "a", &request(PAIRING), at(0));
        assert!(verdict.changes_epochs);
        let times = grants.times(at(0), at(1000));
        let mut restarted = Grants::restore(grants.epochs(), &times, at(50), at(1050));
        let fenced = [59, 60].map(|it| status(&mut restarted, it).is_fenced);
        assert_eq!(fenced, [false, true]);
        assert_eq!(status(&mut restarted, 60).earlier_silence, at(40));
        let verdict = restarted.request(&standby(None), "a", &request(PAIRING), at(61));
        assert!(verdict.outdates_times);
    }

    #[test]
    fn a_standby_without_its_records_confirms_no_fence() {
        assert!(!status(&mut Grants::default(), 1000).is_fenced);
    }

    #[test]
    fn a_copy_does_not_look_fresh_after_the_clock_was_set_back() {
        let generation = Generation {
            pairing: PAIRING,
            identity: String::new(),
            digest: 0,
            taken: at(7200),
            moment: None,
            health: Default::default(),
            is_unapplied: false,
        };
        let copies = [("data".to_owned(), Some(generation))].into();
        let status = Grants::default().status(&standby(None), copies, at(60), at(100));
        assert_eq!(status["data"].age, Some(at(7100)));
    }

    #[test]
    fn a_seal_is_confirmed_only_once_the_last_update_is_applied() {
        let mut grants = Grants::default();
        grants.request(&standby(None), "a", &request(PAIRING), at(0));
        for (is_unapplied, expected) in [(true, (None, false)), (false, (Some(1), true))] {
            let generation = Generation {
                pairing: PAIRING,
                identity: String::new(),
                digest: 0,
                taken: at(0),
                moment: None,
                health: Default::default(),
                is_unapplied,
            };
            let copies = [("data".to_owned(), Some(generation))].into();
            let status = &grants.status(&standby(Some(1)), copies, at(60), at(0))["data"];
            assert_eq!((status.seal, status.is_fenced), expected);
        }
    }
}
