//! Raft log commands. Every manager applies each one, so a panic would stop the whole cluster permanently.

#![cfg_attr(not(test), no_main)]

use flotilla_state::{Cluster, Envelope, FEATURE_LEVEL};
use raft_store::Machine;

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input));

/// The input has one command per line. A manager must be able to restart from the resulting state.
pub(crate) fn check(input: &[u8]) {
    let mut cluster = Cluster::new();
    let lines = input.split(|byte| *byte == b'\n');
    let envelopes = lines.filter_map(|line| Envelope::decode(line).ok());
    // A command of a newer version stops a manager on purpose.
    for envelope in envelopes.filter(|it| it.body.feature_level() <= FEATURE_LEVEL) {
        // Apply the leader's encoding of the command.
        Machine::apply(&mut cluster, 1, &envelope.encode());
    }
    let snapshot = Cluster::snapshot(&cluster);
    let mut restored = Cluster::new();
    restored.restore(&snapshot).expect("our own snapshot");
    assert_eq!(Cluster::snapshot(&restored), snapshot);
}
