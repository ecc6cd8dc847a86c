//! The number of a lab and its owner. Two labs never share a network, and the lab of a dead owner is removed.
//!
//! **Invariant**: a lab's directory names its owner for as long as it exists, to anyone who holds the lock.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use crate::install;
use crate::process::{self, Process};

/// The possible second bytes of a lab's network. Engines do not assign these by themselves, and test cases use other
/// subnets.
const NUMBERS: std::ops::Range<u8> = 64..128;
/// Held while a lab's directory appears or disappears, and while the directories are examined.
const LOCK: &str = "labs.lock";
const OWNER: &str = "owner";
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

/// The exclusive right to one number, and the directory that records it.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) number: u8,
    pub(super) dir: PathBuf,
}

impl Claim {
    /// Removes the labs of dead owners, then takes a free number.
    pub(super) fn take() -> Result<Self> {
        let _lock = install::lock(LOCK)?;
        sweep_locked()?;
        let owner = Process::current()?;
        let taken = networks()?;
        let span = NUMBERS.end - NUMBERS.start;
        let first = u8::try_from(owner.pid % i32::from(span)).unwrap_or_default();
        for step in 0..span {
            let number = NUMBERS.start + (first + step) % span;
            let claim = Self {
                number,
                dir: labs().join(number.to_string()),
            };
            if taken.contains(&format!(" 10.{number}.")) || claim.dir.exists() {
                continue;
            }
            // A link or group with this name belongs to a lab in another lab directory. Its link may be in another
            // network.
            let link = Path::new("/sys/class/net").join(claim.link());
            if link.exists() || !trees(&claim.group()).is_empty() {
                continue;
            }
            let partial = labs().join(format!("{number}.partial"));
            fs::create_dir_all(&partial)
                .with_context(|| format!("cannot create {}", partial.display()))?;
            fs::write(partial.join(OWNER), owner.line())
                .context("cannot write the owner of the lab")?;
            fs::rename(&partial, &claim.dir)
                .context("cannot put the lab's directory in its place")?;
            return Ok(claim);
        }
        bail!("all {span} labs of this machine are in use; end some, or run `lab clean`")
    }

    /// Returns the name of the machine's link to the lab.
    pub(super) fn link(&self) -> String {
        link(self.number)
    }

    /// Returns the cgroup of all the lab's containers.
    pub(super) fn group(&self) -> String {
        group(self.number)
    }

    /// Resumes frozen containers on a host: see [`thaw`].
    pub(super) fn thaw(&self, host: &str) {
        thaw(&format!("{}/{host}", self.group()));
    }

    /// Records a process, so that it can be killed if the owner dies.
    pub(super) fn remember(&self, process: Process) -> Result<()> {
        let path = self.dir.join("processes");
        let mut file = fs::File::options().create(true).append(true).open(&path)?;
        file.write_all(process.line().as_bytes())
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Removes what the kernel does not remove by itself after the lab's processes have ended.
    pub(super) fn release(&self, keep: bool) -> Result<()> {
        remove_kernel_objects(self.number)?;
        if !keep {
            // This takes long, so it happens without the lock.
            retry(|| remove_all_but_the_owner(&self.dir))
                .with_context(|| format!("cannot empty {}", self.dir.display()))?;
        }
        let _lock = install::lock(LOCK)?;
        if !keep {
            return remove_directory(&self.dir);
        }
        let all = install::lab_dir().join("kept");
        let kept = all.join(format!("{}-{}", self.number, std::process::id()));
        fs::create_dir_all(all).context("cannot create the directory for kept labs")?;
        fs::rename(&self.dir, &kept).with_context(|| format!("cannot keep {}", kept.display()))
    }
}

fn labs() -> PathBuf {
    install::lab_dir().join("labs")
}

fn link(number: u8) -> String {
    format!("flotilla{number}")
}

fn group(number: u8) -> String {
    format!("flotilla-lab-{number}")
}

/// Returns the machine's addresses and routes, which show the networks in use.
fn networks() -> Result<String> {
    let call = |what| {
        process::succeed(
            Command::new("ip").args(["-4", "-o", what, "show"]),
            COMMAND_TIMEOUT,
        )
    };
    let routes = call("route")?;
    let routes: String = routes.lines().map(|line| format!(" {line}\n")).collect();
    Ok(call("address")? + &routes)
}

/// Removes the labs of dead owners. Returns their number.
pub fn sweep() -> Result<usize> {
    let _lock = install::lock(LOCK)?;
    sweep_locked()
}

fn sweep_locked() -> Result<usize> {
    let dir = labs();
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let mut swept = 0;
    for entry in fs::read_dir(&dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let path = entry?.path();
        let number = path
            .file_name()
            .and_then(|name| name.to_str())
            .and_then(|name| name.parse().ok());
        let Some(number) = number else {
            // The owner died while it created the directory; nothing runs yet.
            fs::remove_dir_all(&path)
                .with_context(|| format!("cannot remove {}", path.display()))?;
            continue;
        };
        let owner = fs::read_to_string(path.join(OWNER))
            .ok()
            .and_then(|line| Process::parse(&line));
        if owner.is_some_and(Process::is_alive) {
            continue;
        }
        let processes = fs::read_to_string(path.join("processes")).unwrap_or_default();
        for process in processes
            .lines()
            .filter_map(Process::parse)
            .filter(|process| process.is_alive())
        {
            // It may end by itself in between.
            drop(process.signal(Signal::KILL));
        }
        remove_kernel_objects(number)?;
        remove_directory(&path)?;
        swept += 1;
    }
    Ok(swept)
}

fn remove_kernel_objects(number: u8) -> Result<()> {
    if Path::new("/sys/class/net").join(link(number)).exists() {
        // The kernel also removes it, together with the lab's network.
        drop(process::succeed(
            Command::new("ip").args(["link", "delete", &link(number)]),
            COMMAND_TIMEOUT,
        ));
    }
    thaw(&group(number));
    remove_groups(&group(number))
}

fn remove_all_but_the_owner(dir: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else if entry.file_name() != OWNER {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn remove_directory(dir: &Path) -> Result<()> {
    // The last mounts disappear a moment after the last process.
    retry(|| fs::remove_dir_all(dir)).with_context(|| format!("cannot remove {}", dir.display()))
}

/// Resumes paused containers so that they can be killed. With cgroup v1, a frozen process cannot be killed, and it
/// keeps its namespaces and its group alive.
fn thaw(name: &str) {
    for tree in trees(name) {
        thaw_group(&tree);
    }
}

fn thaw_group(group: &Path) {
    for (file, word) in [("freezer.state", "THAWED"), ("cgroup.freeze", "0")] {
        let file = group.join(file);
        if file.exists() {
            // The group may be gone already.
            drop(fs::write(file, word));
        }
    }
    let entries = fs::read_dir(group).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.path().is_dir()) {
        thaw_group(&entry.path());
    }
}

/// Returns the cgroups with this name: version 1 has one tree per controller, version 2 a single one.
fn trees(name: &str) -> Vec<PathBuf> {
    let base = Path::new("/sys/fs/cgroup");
    let controllers = fs::read_dir(base).into_iter().flatten().flatten();
    let controllers = controllers.map(|entry| entry.path());
    let mut trees: Vec<_> = std::iter::once(base.to_owned())
        .chain(controllers)
        .map(|tree| tree.join(name))
        .collect();
    trees.retain(|tree| tree.is_dir());
    trees
}

/// Removes cgroups, which outlive their processes.
fn remove_groups(name: &str) -> Result<()> {
    for tree in trees(name) {
        retry(|| remove_group(&tree))
            .with_context(|| format!("cannot remove the group {}", tree.display()))?;
    }
    Ok(())
}

fn remove_group(group: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(group)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_group(&entry.path())?;
        }
    }
    fs::remove_dir(group)
}

fn retry(mut work: impl FnMut() -> std::io::Result<()>) -> std::io::Result<()> {
    for _ in 0..100 {
        if work().is_ok() {
            return Ok(());
        }
        thread::sleep(Duration::from_millis(20));
    }
    work()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_ignores_a_lab_that_is_ending() -> Result<()> {
        if let Some(reason) = crate::lab::unavailable() {
            eprintln!("skipped: {reason}");
            return Ok(());
        }
        for _ in 0..5 {
            let claim = Claim::take()?;
            for number in 0..1000 {
                fs::create_dir(claim.dir.join(number.to_string()))?;
            }
            thread::scope(|scope| {
                let release = scope.spawn(|| claim.release(false));
                while !release.is_finished() {
                    sweep()?;
                }
                release.join().ok().context("a thread panicked")?
            })?;
        }
        Ok(())
    }
}
