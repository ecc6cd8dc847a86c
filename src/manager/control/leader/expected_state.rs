//! The state after all pending proposals, on which decisions are made.
//!
//! If a proposal fails, the later ones are reapplied without it, and the decisions that depended on it are repeated.
//!
//! **Invariant**: a refusal is final only once all proposals that it depends on are committed.

use std::collections::VecDeque;
use std::sync::Arc;

use flotilla_state::{Cluster, Envelope, Refusal};

/// The expected state, and the proposals that it depends on.
#[derive(Debug, Default)]
pub(crate) struct Expected {
    cluster: Arc<Cluster>,
    /// The proposals without a response, oldest first.
    pending: VecDeque<(u64, Envelope)>,
    /// The number of the last proposal.
    last: u64,
    /// The number of failed proposals.
    failures: u64,
}

/// The proposals that a refusal depends on: all up to one, as long as none has failed since.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Basis {
    last: u64,
    failures: u64,
}

impl Expected {
    /// Returns the state to decide on. It is the committed one if no proposal is in progress.
    pub(crate) fn cluster(&mut self, committed: impl FnOnce() -> Arc<Cluster>) -> &Arc<Cluster> {
        if self.pending.is_empty() {
            self.cluster = committed();
        }
        &self.cluster
    }

    /// Returns the expected state after one more command.
    pub(crate) fn after(&self, envelope: &Envelope) -> Result<Cluster, Refusal> {
        let mut next = Cluster::clone(&self.cluster);
        next.apply(envelope.clone()).map(|_| next)
    }

    /// Records a proposal that leads to the state `next`. Returns its number.
    pub(crate) fn proposed(&mut self, envelope: Envelope, next: Cluster) -> u64 {
        self.last += 1;
        self.cluster = Arc::new(next);
        self.pending.push_back((self.last, envelope));
        self.last
    }

    /// Removes a proposal that has completed. If it failed, rebuilds the expected state without it.
    pub(crate) fn answered(&mut self, number: u64, is_applied: bool, committed: &Cluster) {
        self.pending.retain(|(pending, _)| *pending != number);
        if is_applied {
            return;
        }
        self.failures += 1;
        let mut cluster = committed.clone();
        for (_, envelope) in &self.pending {
            // The store will refuse the same commands, and their proposers will learn of it.
            let _ = cluster.apply(envelope.clone());
        }
        self.cluster = Arc::new(cluster);
    }

    /// Returns the proposals that a refusal depends on now.
    pub(crate) const fn basis(&self) -> Basis {
        Basis {
            last: self.last,
            failures: self.failures,
        }
    }

    /// Returns true if all these proposals are committed, false if one has failed, and `None` while any is pending.
    pub(crate) fn verdict(&self, basis: Basis) -> Option<bool> {
        if self.failures != basis.failures {
            return Some(false);
        }
        let mut pending = self.pending.iter();
        let all_answered = pending.all(|(number, _)| *number > basis.last);
        all_answered.then_some(true)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use jiff::Timestamp;

    use super::*;
    use flotilla_model::Policy;
    use flotilla_model::{Caller, ClusterId, NodeId, RequestId};
    use flotilla_state::{Command, Settings};

    fn envelope(command: Command) -> Envelope {
        let request = RequestId::from_bytes([2; 16]);
        Envelope::new(request, Caller::local(), Timestamp::UNIX_EPOCH, command)
    }

    fn add(number: u8) -> Envelope {
        envelope(Command::AddNode {
            node: NodeId::from_bytes([number; 16]),
            name: format!("n{number}").parse().expect("a name"),
            endpoint: format!("tcp://10.0.0.{number}:2375"),
            address: None,
            labels: BTreeMap::new(),
        })
    }

    fn pause(number: u8) -> Envelope {
        envelope(Command::UpdateNode {
            with_volumes: false,
            node: NodeId::from_bytes([number; 16]),
            name: None,
            address: Some("192.0.2.1".to_owned()),
            availability: None,
            labels: None,
        })
    }

    #[test]
    fn failed_proposal_invalidates_dependent_decisions() {
        let mut committed = Cluster::new();
        let settings = Settings {
            name: "c".to_owned(),
            policy: Policy::default(),
        };
        let cluster = ClusterId::from_bytes([9; 16]);
        let found = envelope(Command::InitCluster { cluster, settings });
        committed.apply(found).expect("accepted");
        let mut expected = Expected::default();
        let nodes = |expected: &mut Expected| {
            let cluster = expected.cluster(|| Arc::new(committed.clone()));
            cluster.nodes().count()
        };
        let propose = |expected: &mut Expected, envelope: Envelope| {
            let next = expected.after(&envelope).expect("accepted");
            expected.proposed(envelope, next)
        };
        assert_eq!(nodes(&mut expected), 0);
        let first = propose(&mut expected, add(1));
        let second = propose(&mut expected, add(2));
        // It can be changed before it is committed.
        let third = propose(&mut expected, pause(1));
        assert_eq!(nodes(&mut expected), 2);
        let refused = expected.basis();
        let fourth = propose(&mut expected, add(4));
        assert_eq!(expected.verdict(refused), None);
        expected.answered(second, true, &committed);
        assert_eq!(expected.verdict(refused), None);
        expected.answered(first, false, &committed);
        assert_eq!(expected.verdict(refused), Some(false));
        assert_eq!(nodes(&mut expected), 1);
        expected.after(&pause(1)).expect_err("there is no node 1");
        let refused = expected.basis();
        expected.answered(third, true, &committed);
        assert_eq!(expected.verdict(refused), None);
        expected.answered(fourth, true, &committed);
        assert_eq!(expected.verdict(refused), Some(true));
        assert_eq!(nodes(&mut expected), 0);
    }
}
