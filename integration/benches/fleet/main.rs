//! Managers over thousands of simulated engines: performance bounds, heavy loads, and churn. See `docs/development/benchmarks.md`.
//!
//! Arguments name the parts to run. Without any, all but `churn` and `goals` run.
//!
//! | variable | means | default |
//! | --- | --- | --- |
//! | `SIZES` | engines x containers on each | `10x10,100x100,1000x10,1000x100`; for loads the last of them. For `goals`: `100x100,1000x100,5000x20` |
//! | `MANAGERS` | numbers of managers | `1,3` |
//! | `KILLS` | kills of the leader at each size | 3 |
//! | `CREATES` | containers of the part `creates` | 10000 |
//! | `TASKS` | sizes of the service in the part `update` | `100,1000` |
//! | `MINUTES` | duration of the churn | 60 |

#![expect(clippy::disallowed_methods, reason = "benches measure real time")]

mod churn;
mod cluster;
mod creates;
mod faults;
mod goals;
mod numbers;
mod readers;
mod services;

use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use integration::bench::{self, Table};

use cluster::{Cluster, Size};

type Part = fn(&mut Table, &mut Cluster) -> Result<()>;

/// The parts in the order in which they run. The second value is true for those that run at every size.
const PARTS: [(&str, bool, Part); 15] = [
    ("start", true, numbers::start),
    ("memory", true, numbers::memory),
    ("lookups", true, numbers::lookups),
    ("rate", true, creates::rate),
    ("losses", true, faults::losses),
    ("idle", true, numbers::idle),
    ("leader", true, faults::leader),
    ("restart", true, numbers::restart),
    ("storm", false, faults::storm),
    ("connections", false, readers::connections),
    ("stats", false, readers::stats),
    ("update", false, services::update),
    ("network", false, services::network),
    ("creates", false, creates::many),
    ("huge", false, services::huge),
];

fn main() -> ExitCode {
    bench::main(measure)
}

fn measure(table: &mut Table) -> Result<()> {
    let arguments = std::env::args().skip(1);
    let chosen: Vec<_> = arguments.filter(|one| !one.starts_with('-')).collect();
    let names = PARTS.map(|(name, ..)| name);
    if chosen == ["churn"] {
        return churn::churn(table);
    } else if chosen == ["goals"] {
        return goals::goals(table);
    } else if let Some(wrong) = chosen.iter().find(|one| !names.contains(&one.as_str())) {
        bail!("`{wrong}` is no part: choose among {names:?}, or `churn` or `goals` alone");
    }
    let sizes: Vec<Size> = list("SIZES", "10x10,100x100,1000x10,1000x100")?;
    for size in &sizes {
        let parts = PARTS.iter().filter(|(name, at_every_size, _)| {
            let is_chosen = chosen.is_empty() || chosen.iter().any(|one| one == name);
            is_chosen && (*at_every_size || Some(size) == sizes.last())
        });
        run(table, *size, &parts.collect::<Vec<_>>())?;
    }
    Ok(())
}

fn run(table: &mut Table, size: Size, parts: &[&(&str, bool, Part)]) -> Result<()> {
    if parts.is_empty() {
        return Ok(());
    }
    for managers in list("MANAGERS", "1,3")? {
        let mut cluster = Cluster::start(size, managers)?;
        cluster.show_title(table);
        for (name, _, part) in parts {
            part(table, &mut cluster).with_context(|| format!("{name}: {}", cluster.log()))?;
        }
        cluster.show_false_losses(table);
    }
    Ok(())
}

/// Returns the values of an environment variable, separated by commas.
fn list<T: std::str::FromStr>(variable: &str, default: &str) -> Result<Vec<T>> {
    let text = std::env::var(variable).unwrap_or_else(|_| default.to_owned());
    let values = text.split(',').map(|one| one.parse().ok());
    let values = values.collect::<Option<_>>();
    values.with_context(|| format!("{variable}={text} is not of the form {default}"))
}
