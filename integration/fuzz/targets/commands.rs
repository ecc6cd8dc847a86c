//! The commands of the log. Every manager applies each of them, so one that panics would stop the whole cluster for good.

#![cfg_attr(not(test), no_main)]

use flotilla_state::{Cluster, Envelope, FEATURE_LEVEL};
use raft_store::Machine;

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input));

/// The input has a command in each line. A manager must be able to start again from the state that they leave.
pub(crate) fn check(input: &[u8]) {
    let mut cluster = Cluster::new();
    let lines = input.split(|byte| *byte == b'\n');
    let envelopes = lines.filter_map(|line| Envelope::decode(line).ok());
    // A command of a newer version stops a manager on purpose.
    for envelope in envelopes.filter(|it| it.body.feature_level() <= FEATURE_LEVEL) {
        // As the leader writes it.
        Machine::apply(&mut cluster, 1, &envelope.encode());
    }
    let (snapshot, mut restored) = (Cluster::snapshot(&cluster), Cluster::new());
    restored.restore(&snapshot).expect("our own snapshot");
    assert_eq!(Cluster::snapshot(&restored), snapshot);
}
