//! Runs the stock docker CLI against real engines behind one manager, covering normal use and failures.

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

use std::time::Duration;

use anyhow::{Result, ensure};
use integration::harness::Suite;
use integration::images::noise;
use integration::lab::Spec;

/// Timeout for operations that normally finish at once, on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn suite() -> Suite {
    let groups = [
        ("monitoring", monitoring::cases()),
        ("access", access::cases()),
        ("containers", containers::cases()),
        ("streams", streams::cases()),
        ("lookup", lookup::cases()),
        ("placement", placement::cases()),
        ("project_placement", project_placement::cases()),
        ("scheduling", scheduling::cases()),
        ("nodes", nodes::cases()),
        ("images", images::cases()),
        ("http2", http2::cases()),
        ("image_faults", image_faults::cases()),
        ("catalogue", catalogue::cases()),
        ("certificates", certificates::cases()),
        ("networks", networks::cases()),
        ("network_faults", network_faults::cases()),
        ("compose", compose::cases()),
        ("connect", connect::cases()),
        ("aggregation", aggregation::cases()),
        ("single_engine", single_engine::cases()),
        ("ingress", ingress::cases()),
        ("faults", faults::cases()),
        ("interrupted_operations", interrupted_operations::cases()),
        ("corrupt_responses", corrupt_responses::cases()),
        ("old_clients", old_clients::cases()),
        ("bad_input", bad_input::cases()),
        ("binds", binds::cases()),
        ("project_files", project_files::cases()),
        ("inherited_labels", inherited_labels::cases()),
        ("volumes", volumes::cases()),
    ];
    let cases = groups
        .into_iter()
        .flat_map(|(group, cases)| cases.into_iter().map(|case| case.within(group)));
    Suite::new("cli", Spec::hosts(3), cases.collect())
}

/// Fails unless the text contains `wanted`.
pub(crate) fn contains(text: &str, expected: &str) -> Result<()> {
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
