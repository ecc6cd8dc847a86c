//! Focused worlds: clients keep to one kind of object, and two kinds of fault are frequent. A bug that needs several
//! operations on one object and several faults in a row is much more likely in them.
//!
//! **Invariant**: a focus changes only probabilities. Whatever happens under it could happen to an ordinary seed's
//! objects too.

use std::ops::Range;

use raft_store::sim::SeededRng;

use crate::host::Rates;

/// Seeds from here on are focused.
const FIRST_FOCUSED_SEED: u64 = 2_000_000_000_000;
/// The largest share of requests or events, per mille, that a frequent fault affects in addition.
const MOST_AFFECTED: u64 = 350;

/// The kind of object that clients use besides containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    /// Only containers.
    Containers,
    Networks,
    Volumes,
    Images,
    Services,
}

/// A kind of fault that a world can have more of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Frequent {
    LateRequests,
    LostResponses,
    SlowRequests,
    /// Reads fail, and events are late or lost.
    StaleInventory,
    /// New terms, lost notifications and a full disk.
    LeaderFaults,
    ManagerCrashes,
    HostFailures,
}

/// The subject and the frequent faults of one world.
#[derive(Debug, Clone, Copy)]
pub(super) struct Focus {
    pub(super) subject: Subject,
    frequent: [Frequent; 2],
    /// Chooses the few names that all clients use.
    offset: u64,
}

impl Focus {
    /// Draws the focus of a seed. `None` if the seed has none.
    pub(super) fn of(seed: u64, has_services: bool) -> Option<Self> {
        use Frequent::{
            HostFailures, LateRequests, LeaderFaults, LostResponses, ManagerCrashes, SlowRequests,
            StaleInventory,
        };
        use Subject::{Containers, Images, Networks, Services, Volumes};
        if seed < FIRST_FOCUSED_SEED {
            return None;
        }
        let mut rng = SeededRng::new(seed.rotate_left(32));
        let subject = one_of(&mut rng, &[Containers, Networks, Volumes, Images]);
        let faults = [
            LateRequests,
            LostResponses,
            SlowRequests,
            StaleInventory,
            LeaderFaults,
            ManagerCrashes,
            HostFailures,
        ];
        Some(Self {
            subject: if has_services { Services } else { subject },
            frequent: [(); 2].map(|()| one_of(&mut rng, &faults)),
            offset: rng.next_u64(),
        })
    }

    /// Returns true if the world has more of this fault.
    pub(super) fn has(self, fault: Frequent) -> bool {
        self.frequent.contains(&fault)
    }

    /// Adds the frequent faults to the rates of the engines.
    pub(super) fn raise(self, mut rates: Rates, rng: &mut SeededRng) -> Rates {
        for fault in self.frequent {
            let more = MOST_AFFECTED / 3 + rng.below(MOST_AFFECTED * 2 / 3);
            match fault {
                Frequent::LateRequests => rates.late += more,
                Frequent::LostResponses => rates.reply_lost += more,
                Frequent::SlowRequests => rates.slow += more,
                Frequent::StaleInventory => {
                    rates.reads += more / 2;
                    rates.events += more;
                }
                Frequent::LeaderFaults | Frequent::ManagerCrashes | Frequent::HostFailures => {}
            }
        }
        rates
    }

    /// Returns the indices of the names that clients use, out of `all` names: a third of them, rounded up.
    pub(super) fn names(self, all: usize) -> Range<usize> {
        let count = all.div_ceil(3);
        let first = self.offset % (all - count + 1) as u64;
        let first = usize::try_from(first).unwrap_or_default();
        first..first + count
    }
}

/// Draws one element.
pub(super) fn one_of<T: Copy>(rng: &mut SeededRng, all: &[T]) -> T {
    let number = rng.below(all.len() as u64);
    all[usize::try_from(number).unwrap_or_default()]
}
