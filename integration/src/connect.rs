//! Runs `flotilla connect` on this machine.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use tempfile::NamedTempFile;

use crate::client::{Docker, Output, TIMEOUT};
use crate::cluster::words;
use crate::companion::Companion;
use crate::lab::Lab;
use crate::{flotilla, wait};

/// A running `flotilla connect`. Dropping it kills the process.
#[derive(Debug)]
pub struct Connect {
    _process: Companion,
    log: NamedTempFile,
    socket: String,
    docker: Docker,
}

impl Connect {
    /// Starts it with the configuration directory of `docker`, and waits until it listens. Without arguments, it
    /// connects to the manager of `docker`.
    pub fn start(docker: &Docker, arguments: &[&str]) -> Result<Self> {
        let mut command = flotilla::command()?;
        docker.point(&mut command)?;
        Self::launch(command, docker, arguments)
    }

    /// Like [`Self::start`], for a manager that is reached with the lab's ssh client.
    pub fn over_ssh(docker: &Docker, lab: &Lab) -> Result<Self> {
        let mut command = flotilla::command()?;
        docker.point(&mut command)?;
        let path = format!("{}:{}", lab.ssh()?.path().display(), std::env::var("PATH")?);
        command.env("PATH", path);
        Self::launch(command, docker, &[])
    }

    fn launch(mut command: Command, docker: &Docker, arguments: &[&str]) -> Result<Self> {
        // A companion inherits variables that are only removed.
        command
            .env("FLOTILLA_HOST", "")
            .env("DOCKER_TLS_VERIFY", "");
        let log = NamedTempFile::new()?;
        let process = Companion::start(command.arg("connect").args(arguments), log.path())?;
        let socket = wait::until("`flotilla connect` to listen", TIMEOUT, || {
            let output = fs::read_to_string(&log)?;
            ensure!(output.contains("Forwarding to"), "{output}");
            Ok(output
                .split(' ')
                .find(|word| word.starts_with("unix://"))
                .map(str::to_owned))
        })?;
        Ok(Self {
            _process: process,
            log,
            socket,
            docker: docker.clone(),
        })
    }

    /// Returns its socket, as `unix://…`.
    #[must_use]
    pub fn socket(&self) -> &str {
        &self.socket
    }

    /// Returns its output so far.
    pub fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(&self.log)?)
    }

    /// Runs `docker <line>` in the context `flotilla`, with this input.
    pub fn run_with(&self, line: &str, stdin: &[u8]) -> Result<Output> {
        let mut command = self.docker.command()?;
        command
            .env_remove("DOCKER_HOST")
            .env("DOCKER_CONTEXT", "flotilla");
        self.docker.finish(command.args(words(line)), stdin)
    }

    /// Returns the output of `docker <line>` in that context. Fails if the command fails.
    pub fn ok(&self, line: &str) -> Result<String> {
        self.run_with(line, b"")?.ok()
    }
}
