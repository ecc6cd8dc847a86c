//! Measures node ingress and encrypted overlays on real engines. Arguments select parts; the default is all.

#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]

mod ingress;
mod tunnel;

use std::process::ExitCode;
use std::time::Duration;

use integration::bench::{self, Part};
use integration::images;

const TIMEOUT: Duration = Duration::from_secs(60);

const PARTS: [(&str, Part); 6] = [
    ("requests", ingress::requests),
    ("power", ingress::power_loss),
    ("http", ingress::rate),
    ("throughput", tunnel::throughput),
    ("recovery", tunnel::recovery),
    ("memory", ingress::memory),
];

fn main() -> ExitCode {
    bench::in_parts(&PARTS, |lab, cluster| {
        lab.each(images::nginx)?;
        // The parts compare plain traffic with that of networks with `--opt encrypted`.
        cluster.flotilla("settings encryption=off")?.ok()?;
        cluster.ok("swarm init").map(drop)
    })
}
