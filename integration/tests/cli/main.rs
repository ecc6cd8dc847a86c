//! Runs the stock docker CLI against real engines behind one manager, covering normal use and failures.

#![expect(
    clippy::disallowed_methods,
    reason = "the lab runs real processes in real time"
)]

mod access;
mod aggregation;
mod bad_input;
mod binds;
mod catalogue;
mod certificates;
mod compose;
mod connect;
mod containers;
mod corrupt_responses;
mod faults;
mod http2;
mod image_faults;
mod images;
mod ingress;
mod inherited_labels;
mod interrupted_operations;
mod lookup;
mod monitoring;
mod network_faults;
mod networks;
mod nodes;
mod old_clients;
mod placement;
mod project_files;
mod project_placement;
mod scheduling;
mod single_engine;
mod streams;
mod volumes;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::harness;
use integration::images::noise;
use integration::lab::Spec;

/// Timeout for operations that normally finish at once, on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

fn main() -> ExitCode {
    let cases = [
        monitoring::cases(),
        access::cases(),
        containers::cases(),
        streams::cases(),
        lookup::cases(),
        placement::cases(),
        project_placement::cases(),
        scheduling::cases(),
        nodes::cases(),
        images::cases(),
        http2::cases(),
        image_faults::cases(),
        catalogue::cases(),
        certificates::cases(),
        networks::cases(),
        network_faults::cases(),
        compose::cases(),
        connect::cases(),
        aggregation::cases(),
        single_engine::cases(),
        ingress::cases(),
        faults::cases(),
        interrupted_operations::cases(),
        corrupt_responses::cases(),
        old_clients::cases(),
        bad_input::cases(),
        binds::cases(),
        project_files::cases(),
        inherited_labels::cases(),
        volumes::cases(),
    ];
    harness::side_by_side(3, Spec::hosts(3), cases.into_iter().flatten().collect())
}

/// Fails unless the text contains `wanted`.
fn contains(text: &str, expected: &str) -> Result<()> {
    ensure!(text.contains(expected), "{text:?} lacks {expected:?}");
    Ok(())
}

/// Returns the current Unix time in the form that the CLI accepts. The CLI would cut a duration such as `0s` to whole
/// seconds and so miss events of the current second.
fn now() -> String {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now = now.unwrap_or_default();
    format!("{}.{:09}", now.as_secs(), now.subsec_nanos())
}
