//! Sends the same request to an engine and to a cluster of that one engine: status, headers and body must agree, byte
//! for byte.
//!
//! `allowances` lists the accepted differences with their reasons. The test fails on any other difference, and on an
//! entry that is no longer needed.
//!
//! `swarm` compares services and stacks with a real swarm on the second host.

mod allowances;
mod changes;
mod compare;
mod reads;
mod swarm;
mod transcript;

use anyhow::Result;
use integration::cluster::Cluster;
use integration::harness::{Suite, case};
use integration::lab::{Lab, Spec};

pub(crate) fn suite() -> Suite {
    Suite::new(
        "differential",
        Spec::hosts(2),
        vec![
            case("reads_and_their_errors_agree", reads::agree),
            case("changes_and_their_errors_agree", changes::agree),
            case("streams_agree", changes::streams_agree),
            case("services_and_stacks_agree_with_a_real_swarm", swarm::agrees),
        ],
    )
}

/// Returns a cluster of the lab's first host.
fn first_host(lab: &Lab) -> Result<Cluster> {
    Cluster::of(&lab.endpoints()[..1], &[])
}
