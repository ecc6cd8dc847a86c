//! The unmodified docker CLI against real engines behind one manager: everything a person does, and everything
//! that goes wrong.

#![expect(
    clippy::disallowed_methods,
    reason = "the lab runs real processes in real time"
)]

mod bad_input;
mod binds;
mod catalogue;
mod certificates;
mod compose;
mod containers;
mod entry;
mod faults;
mod finding;
mod http2;
mod image_faults;
mod images;
mod inherited_labels;
mod lies;
mod midway;
mod network_faults;
mod networks;
mod nodes;
mod old_clients;
mod placing;
mod pool_of_one;
mod pooled;
mod scheduling;
mod streams;
mod volumes;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::harness;
use integration::images::noise;
use integration::lab::Spec;

/// Time limit for operations that normally finish at once, on a busy machine.
const SOON: Duration = Duration::from_secs(20);

fn main() -> ExitCode {
    let cases = [
        containers::cases(),
        streams::cases(),
        finding::cases(),
        placing::cases(),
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
        pooled::cases(),
        pool_of_one::cases(),
        entry::cases(),
        faults::cases(),
        midway::cases(),
        lies::cases(),
        old_clients::cases(),
        bad_input::cases(),
        binds::cases(),
        inherited_labels::cases(),
        volumes::cases(),
    ];
    harness::side_by_side(3, Spec::hosts(3), cases.into_iter().flatten().collect())
}

/// Fails unless the text contains `wanted`.
fn contains(text: &str, wanted: &str) -> Result<()> {
    ensure!(text.contains(wanted), "{text:?} lacks {wanted:?}");
    Ok(())
}

/// The current Unix time in the form that the CLI accepts. The CLI would cut a duration such as `0s` to whole seconds
/// and so miss events of the current second.
fn now() -> String {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now = now.unwrap_or_default();
    format!("{}.{:09}", now.as_secs(), now.subsec_nanos())
}
