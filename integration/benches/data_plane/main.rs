//! Measures node ingress and encrypted overlays on real engines. Arguments select parts; the default is all.

#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]

mod ingress;
mod tunnel;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use integration::bench::{self, Table};
use integration::cluster::Cluster;
use integration::lab::Lab;
use integration::{agents, images};

const TIMEOUT: Duration = Duration::from_secs(60);

type Part = fn(&mut Table, &Lab, &mut Cluster) -> Result<()>;

const PARTS: [(&str, Part); 6] = [
    ("requests", ingress::requests),
    ("power", ingress::power_loss),
    ("http", ingress::rate),
    ("throughput", tunnel::throughput),
    ("recovery", tunnel::recovery),
    ("memory", ingress::memory),
];

fn main() -> ExitCode {
    let selected: Vec<_> = std::env::args()
        .skip(1)
        .filter(|it| !it.starts_with('-'))
        .collect();
    bench::in_lab(3, |table, lab| {
        let known = PARTS.map(|(name, _)| name);
        ensure!(
            selected.iter().all(|it| known.contains(&it.as_str())),
            "the parts are {known:?}"
        );
        for (name, part) in PARTS {
            if selected.is_empty() || selected.iter().any(|it| it == name) {
                lab.recover()?;
                lab.each(images::nginx)?;
                let mut cluster = Cluster::over(lab)?;
                cluster.ok("swarm init")?;
                part(table, lab, &mut cluster).map_err(|error| {
                    anyhow!("{name}: {error:#}\n{}", agents::diagnostics(lab, &cluster))
                })?;
            }
        }
        Ok(())
    })
}
