//! Recognises nodes that became unreachable together. That is more likely a fault of the manager's own network, or a power
//! cut of the whole site, than a failure of each of those hosts.
//!
//! A node joins an outage when it is down and
//!
//! - more than half of the nodes went down within [`CORRELATION_WINDOW`] of it (nodes that were down long before do not count),
//! - or the manager reaches no other machine,
//! - or it has not responded since all managers started,
//! - or it fails again right after it came back from an outage that still lasts.
//!
//! **Invariant**: a node leaves an outage only by responding, or by leaving the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use super::Liveness;
use crate::NodeId;

/// Nodes whose last responses are at most this far apart became unreachable together.
const CORRELATION_WINDOW: SignedDuration = SignedDuration::from_secs(10);
/// The shortest time that the remaining nodes get after one has returned.
const MIN_SETTLING_TIME: Duration = Duration::from_secs(60);
/// The interval between two nodes whose containers are rescheduled after an outage.
const RESCHEDULE_INTERVAL: Duration = Duration::from_secs(10);

/// The manager's contact with one node.
#[derive(Debug, Clone, Copy)]
pub struct Contact {
    /// The node.
    pub node: NodeId,
    /// The result of its recent probes.
    pub liveness: Liveness,
    /// The time of the last response.
    pub last_seen: Timestamp,
    /// True if reaching it proves nothing about the network: it is the machine of the only manager.
    pub is_local: bool,
    /// True if its host is known to be silent.
    pub is_silent: bool,
    /// True if it has responded since this manager started.
    pub was_reached: bool,
    /// True if it was up when the managers stopped, and none of them has reached it since.
    pub is_missing_since_boot: bool,
}

/// The nodes that became unreachable together and have not returned.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outage {
    members: BTreeMap<NodeId, UnreachableNode>,
    /// The nodes that have returned from it.
    returned: BTreeSet<NodeId>,
    last_return: Option<Timestamp>,
    extent: Extent,
    is_suspected: bool,
}

/// How much of the cluster is still unreachable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Extent {
    #[default]
    Minority,
    /// Most nodes, or all other machines.
    Majority,
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct UnreachableNode {
    joined: Timestamp,
    /// The start of its wait: when it joined, or when another node returned after that.
    since: Timestamp,
    /// It may still be booting: this manager has never reached it.
    is_booting: bool,
    /// The node's position in the rescheduling order.
    rank: u32,
}

impl Outage {
    /// Returns the outage after the contact with some node has changed. `contacts` has all nodes.
    #[must_use]
    pub fn updated(&self, contacts: &[Contact], now: Timestamp) -> Self {
        let mut next = self.clone();
        next.remove_returned(contacts, now);
        let is_unready = |one: &Contact| one.liveness != Liveness::Ready;
        let unready = contacts.iter().filter(|one| is_unready(one));
        let latest = unready.map(|one| one.last_seen).max().unwrap_or(now);
        let is_recent = |one: &Contact| latest.duration_since(one.last_seen) <= CORRELATION_WINDOW;
        next.is_suspected = is_widespread(contacts, is_unready, is_recent);
        let joins_all = is_widespread(contacts, is_down, is_recent);
        for one in contacts.iter().filter(|one| is_down(one)) {
            let is_relapse = next.returned.contains(&one.node) && next.is_settling(now);
            // The outage also cuts off the checks of a host whose engine stopped responding earlier.
            let is_affected = is_recent(one) || !one.is_silent;
            if (joins_all && is_affected) || one.is_missing_since_boot || is_relapse {
                next.members.entry(one.node).or_insert(UnreachableNode {
                    joined: now,
                    since: now,
                    is_booting: !one.was_reached,
                    rank: 0,
                });
            }
        }
        for (member, rank) in next.members.values_mut().zip(0..) {
            member.rank = rank;
        }
        let is_member = |one: &Contact| next.members.contains_key(&one.node);
        next.extent = if next.members.is_empty() {
            Extent::Minority
        } else if contacts.iter().all(is_down) {
            Extent::All
        } else if is_widespread(contacts, is_down, is_member) {
            Extent::Majority
        } else {
            Extent::Minority
        };
        // The grace period does not elapse while no node is available.
        if self.is_total() && !next.is_total() {
            next.restart_waits(now);
        }
        next
    }

    /// Removes the members that respond again. Only a node's first return extends the wait of the others, so one that
    /// flaps cannot delay them for ever.
    fn remove_returned(&mut self, contacts: &[Contact], now: Timestamp) {
        let mut before = std::mem::take(&mut self.members);
        let mut has_new_return = false;
        for one in contacts {
            match before.remove(&one.node) {
                Some(member) if is_down(one) => drop(self.members.insert(one.node, member)),
                Some(_) => has_new_return |= self.returned.insert(one.node),
                None => {}
            }
        }
        if self.members.is_empty() {
            *self = Self::default();
        } else if has_new_return {
            self.restart_waits(now);
        }
    }

    fn restart_waits(&mut self, now: Timestamp) {
        self.last_return = Some(now);
        for member in self.members.values_mut() {
            member.since = now;
        }
    }

    fn is_settling(&self, now: Timestamp) -> bool {
        let last = self.last_return;
        last.is_some_and(|last| elapsed(last, now) < MIN_SETTLING_TIME)
    }

    /// Returns its times, which must move when the clock is set.
    pub fn times_mut(&mut self) -> impl Iterator<Item = &mut Timestamp> {
        let members = self.members.values_mut();
        let times = members.flat_map(|it| [&mut it.joined, &mut it.since]);
        times.chain(&mut self.last_return)
    }

    /// Returns true if the node is part of the outage.
    pub fn contains(&self, node: NodeId) -> bool {
        self.members.contains_key(&node)
    }

    /// Returns the number of nodes in the outage.
    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// Returns true if so many nodes are missing probes that the silence of any one of them proves nothing.
    pub const fn is_suspected(&self) -> bool {
        self.is_suspected
    }

    /// Returns true if the manager reaches no node at all.
    pub fn is_total(&self) -> bool {
        self.extent == Extent::All
    }

    /// Returns how long the outage still delays rescheduling the node's containers. Zero if the node is not part of it.
    ///
    /// While most nodes are down, the delay is `grace`. Once most are back, the rest get twice as long as the outage
    /// had lasted by then: a short network fault ends everywhere at once, but hosts boot minutes apart.
    pub fn remaining(&self, node: NodeId, grace: Duration, now: Timestamp) -> Duration {
        let Some(member) = self.members.get(&node) else {
            return Duration::ZERO;
        };
        let wait = match self.extent {
            // No node is available to reschedule to.
            Extent::All => return grace.max(MIN_SETTLING_TIME),
            Extent::Majority => grace,
            Extent::Minority if member.is_booting => grace,
            Extent::Minority => {
                let lasted = elapsed(member.joined, member.since);
                lasted.saturating_mul(2).max(MIN_SETTLING_TIME).min(grace)
            }
        };
        let wait = wait.saturating_add(RESCHEDULE_INTERVAL.min(grace).saturating_mul(member.rank));
        wait.saturating_sub(elapsed(member.since, now))
    }
}

fn is_down(contact: &Contact) -> bool {
    contact.liveness == Liveness::Down
}

/// Returns true if the unreachable nodes are the majority, or all remote hosts. Unreachable nodes that fail `counts`
/// are ignored.
fn is_widespread(
    contacts: &[Contact],
    is_unreachable: impl Fn(&Contact) -> bool,
    counts: impl Fn(&Contact) -> bool,
) -> bool {
    let unreachable = || {
        contacts
            .iter()
            .filter(|one| is_unreachable(one) && counts(one))
    };
    let present = || contacts.iter().filter(|one| !is_unreachable(one));
    let is_isolated = unreachable().any(|one| !one.is_local) && present().all(|one| one.is_local);
    is_isolated || unreachable().count() > present().count()
}

fn elapsed(from: Timestamp, to: Timestamp) -> Duration {
    Duration::try_from(to.duration_since(from)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(600);

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    fn id(index: usize) -> NodeId {
        NodeId::from_bytes([u8::try_from(index + 1).expect("few nodes"); 16])
    }

    /// Plays steps like `+-?@7`: at second 7 the first node responds, the second is down and the third suspect. `L` is
    /// the manager's own machine, `b` a node that is down since the manager started, `B` one that no manager has
    /// reached since, `h` one whose engine hangs.
    fn play(script: &str) -> (Outage, usize) {
        let mut outage = Outage::default();
        let mut last_seen = BTreeMap::new();
        for step in script.split(' ') {
            let (nodes, second) = step.split_once('@').expect("nodes@second");
            let now = at(second.parse().expect("a second"));
            let contact = |(index, state): (usize, char)| {
                let liveness = match state {
                    '+' | 'L' => Liveness::Ready,
                    '?' => Liveness::Suspect,
                    _ => Liveness::Down,
                };
                let silent_since = last_seen.entry(index).or_insert(None);
                *silent_since = (liveness != Liveness::Ready).then(|| silent_since.unwrap_or(now));
                Contact {
                    node: id(index),
                    liveness,
                    last_seen: silent_since.unwrap_or(now),
                    is_local: state == 'L',
                    is_silent: state != 'h',
                    was_reached: !matches!(state, 'b' | 'B'),
                    is_missing_since_boot: state == 'B',
                }
            };
            let contacts: Vec<_> = nodes.chars().enumerate().map(contact).collect();
            outage = outage.updated(&contacts, now);
        }
        (outage, last_seen.len())
    }

    /// Compares the seconds that each node still waits at `second`.
    #[track_caller]
    fn check(script: &str, second: i64, expected: &[u64]) {
        let (outage, nodes) = play(script);
        let waits =
            (0..nodes).map(|index| outage.remaining(id(index), GRACE, at(second)).as_secs());
        assert_eq!(waits.collect::<Vec<_>>(), expected, "{script}");
    }

    #[test]
    fn minority_failure_is_not_an_outage() {
        check("++-@0", 0, &[0, 0, 0]);
        check("+-@0", 0, &[0, 0]);
        check("++--@0", 0, &[0, 0, 0, 0]);
        check("L+-@0", 0, &[0, 0, 0]);
    }

    #[test]
    fn uncorrelated_failures_are_not_an_outage() {
        check("++-@0 +--@11", 11, &[0, 0, 0]);
        check("++-@0 +--@10", 10, &[0, 600, 610]);
        // The node that failed long ago neither counts nor waits again.
        check("+++-@0 +---@100", 100, &[0, 600, 610, 0]);
    }

    #[test]
    fn majority_is_rescheduled_node_by_node_after_the_grace_period() {
        check("+--@0", 599, &[0, 1, 11]);
        check("+--@0", 605, &[0, 0, 5]);
    }

    #[test]
    fn a_manager_that_reaches_only_its_own_machine_waits() {
        check("L-@0", 1, &[0, 599]);
        check("L+-@0 L--@100", 100, &[0, 600, 0]);
    }

    #[test]
    fn total_outage_suspends_rescheduling() {
        check("---@0", 5000, &[600, 600, 600]);
        check("---@0 +--@5000", 5000, &[0, 600, 610]);
        check("---@0 +--@5 ---@10 +--@5000", 5000, &[0, 600, 610]);
    }

    #[test]
    fn a_running_host_whose_engine_failed_earlier_is_part_of_the_outage() {
        check("+++h@0 +--h@100", 100, &[0, 600, 610, 620]);
    }

    #[test]
    fn the_rest_get_a_settling_period_that_grows_with_the_outage() {
        check("---@0 +--@5 ++-@7", 7, &[0, 0, 60]);
        check("---@0 +--@60 ++-@120", 120, &[0, 0, 240]);
        check("---@0 +--@3000 ++-@3001", 3001, &[0, 0, 600]);
        check("---@0 +++@5 ++-@6", 6, &[0, 0, 0]);
    }

    #[test]
    fn hosts_get_the_whole_grace_to_boot() {
        check("+bb@0 ++b@5", 5, &[0, 0, 600]);
        check("++B@0", 5, &[0, 0, 595]);
        check("++b@0", 5, &[0, 0, 0]);
    }

    #[test]
    fn a_flapping_node_waits_too_and_does_not_delay_the_others() {
        check(
            "+++----@0 ++++++-@5 +++++--@30",
            30,
            &[0, 0, 0, 0, 0, 60, 45],
        );
        check(
            "+++----@0 ++++++-@5 +++++--@30 ++++++-@40",
            40,
            &[0, 0, 0, 0, 0, 0, 25],
        );
    }

    #[test]
    fn missed_probes_of_a_majority_raise_a_suspicion_only() {
        for (script, expected) in [
            ("+?-@0", true),
            ("++-@0", false),
            ("L?@0", true),
            ("++-@0 +?-@60", false),
        ] {
            let (outage, _) = play(script);
            assert_eq!(
                (outage.is_suspected(), outage.size()),
                (expected, 0),
                "{script}"
            );
        }
    }
}
