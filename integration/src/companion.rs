//! A server that runs on this machine beside a lab.
//!
//! **Invariant**: it stops with its owner, as a lab does: the first process of its PID namespace waits on a pipe.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

/// A running server.
#[derive(Debug)]
pub struct Companion(Child);

impl Companion {
    /// Starts `command` with its arguments and environment, and redirects its output to `log`.
    pub fn start(command: &Command, log: &Path) -> Result<Self> {
        let log = File::create(log).context("cannot write a server's log")?;
        let variables = command
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?)));
        let child = Command::new("unshare")
            .args(["--pid", "--fork", "--kill-child", "bash", "-c"])
            .args(["\"$@\" </dev/null & read -r _", "companion"])
            .arg(command.get_program())
            .args(command.get_args())
            .envs(variables)
            .stdin(Stdio::piped())
            .stdout(log.try_clone().context("cannot share a server's log")?)
            .stderr(log)
            .process_group(0)
            .spawn();
        child.map(Self).context("cannot start `unshare`")
    }
}

impl Drop for Companion {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        drop(self.0.wait());
    }
}
