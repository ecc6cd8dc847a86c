//! Selects the cases of the merge gate, and divides the full run into shards. The lists are in `integration/selection`.

mod choice;
mod completeness;
mod lists;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use crate::process;
use choice::Changes;
pub use choice::Selection;
use lists::Lists;
pub use lists::matches;

const GATE: &str = "integration/selection/gate.txt";
const FULL: &str = "integration/selection/full.txt";
/// Commits count as recent if they are at most this much older than the last one.
const RECENT: Duration = Duration::from_hours(4);
const GIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Each directory with code below these needs a list of cases.
const SOURCES: [&str; 3] = ["src", "api-compat/src", "raft-store/src"];

/// A run of the tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Run {
    /// The merge gate.
    Gate,
    /// A part of the full run.
    Shard {
        /// Its number, from 1.
        number: usize,
        /// The number of shards.
        of: usize,
    },
}

impl FromStr for Run {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let shard = || {
            let (number, of) = text.split_once('/')?;
            let number = number.trim().parse().ok()?;
            let of = of.trim().parse().ok()?;
            (1 <= number && number <= of && of <= 1000).then_some(Self::Shard { number, of })
        };
        match text {
            "gate" => Ok(Self::Gate),
            _ => shard().ok_or("expected `gate`, or K/N with 1 ≤ K ≤ N ≤ 1000"),
        }
    }
}

/// Returns what a run consists of in this checkout.
pub fn select(run: Run) -> Result<Selection> {
    let lists = read_lists()?;
    Ok(match run {
        Run::Shard { number, of } => choice::shards(&lists, of).swap_remove(number - 1),
        Run::Gate if root().join(".git").exists() => {
            choice::gate(&lists, &changes(&lists)?, &git(&["rev-parse", "HEAD"])?)
        }
        Run::Gate => choice::gate(&lists, &Changes::default(), ""),
    })
}

/// Fails unless the lists cover these cases, the steps of `.ci/full`, the source directories and the README.
pub fn check(cases: &[String]) -> Result<()> {
    let mut directories = BTreeSet::new();
    for source in SOURCES {
        collect_directories(Path::new(source), &mut directories)?;
    }
    // The root package only calls `src/app`, and its tests always run.
    directories.retain(|it| it != "src" && it != "src/tests");
    let lists = read_lists()?;
    let readme = read("README.md")?;
    let exists = |path: &str| root().join(path).exists();
    let mut gaps = completeness::gaps(&lists, cases, &directories, &readme, exists);
    gaps.extend(completeness::gaps_in_steps(&lists, &read(".ci/full")?));
    ensure!(gaps.is_empty(), "\n{}", gaps.join("\n"));
    Ok(())
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(root().join(path)).with_context(|| format!("cannot read {path}"))
}

fn read_lists() -> Result<Lists> {
    Lists::parse(&read(GATE)?, &read(FULL)?)
}

/// Adds the directories with Rust files.
fn collect_directories(directory: &Path, all: &mut BTreeSet<String>) -> Result<()> {
    for entry in fs::read_dir(root().join(directory))? {
        let path = directory.join(entry?.file_name());
        if root().join(&path).is_dir() {
            collect_directories(&path, all)?;
        } else if path.extension().is_some_and(|it| it == "rs") {
            all.insert(directory.display().to_string());
        }
    }
    Ok(())
}

/// Returns what differs from `$BASE`, or else from the last commit that is not recent.
fn changes(lists: &Lists) -> Result<Changes> {
    let base = match env::var("BASE") {
        Ok(base) => base,
        Err(_) => {
            let last: u64 = git(&["log", "-1", "--format=%ct"])?.parse()?;
            let before = format!("--min-age={}", last.saturating_sub(RECENT.as_secs()));
            git(&["rev-list", "-1", "--first-parent", &before, "HEAD"])?
        }
    };
    let changed = match base.as_str() {
        // A shallow clone does not show what has changed.
        "" => git(&["ls-files"])?,
        base => git(&["diff", "--name-only", base, "--"])?,
    };
    let new = git(&["ls-files", "--others", "--exclude-standard"])?;
    let files = changed.lines().chain(new.lines()).map(str::to_owned);
    let mut new_cases = Vec::new();
    if !base.is_empty() && !git(&["ls-tree", &base, "--", FULL])?.is_empty() {
        let before = Lists::parse("", &git(&["show", &format!("{base}:{FULL}")])?)?;
        let is_new = |name: &String| before.items.iter().all(|it| it.name != *name);
        new_cases.extend(lists.cases().map(|it| it.name.clone()).filter(is_new));
    }
    Ok(Changes {
        files: files.collect(),
        new_cases,
    })
}

fn git(arguments: &[&str]) -> Result<String> {
    let mut git = Command::new("git");
    let output = process::succeed(git.args(arguments).current_dir(root()), GIT_TIMEOUT)?;
    Ok(output.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_is_the_gate_or_an_existing_shard() {
        assert_eq!("gate".parse(), Ok(Run::Gate));
        assert_eq!("2/8".parse(), Ok(Run::Shard { number: 2, of: 8 }));
        for wrong in ["", "2", "0/8", "9/8", "1/0", "a/b", "-1/2", "1/99999999"] {
            assert!(wrong.parse::<Run>().is_err(), "{wrong}");
        }
    }
}
