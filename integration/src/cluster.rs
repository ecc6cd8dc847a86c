//! A cluster of engines behind one manager, with helpers to run the stock CLI against it.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use flotilla_model::admin_api::DISKS;
use serde_json::Value;

use crate::client::{Docker, Output, Terminal};
use crate::flotilla::{self, Flotilla};
use crate::lab::Lab;
use crate::wire::{self, RawResponse};
use crate::{http, wait};

/// Maximum time until all engines have joined.
const START: Duration = Duration::from_secs(20);

/// A manager with its engines, and the stock CLI for it.
#[derive(Debug)]
pub struct Cluster {
    /// The manager.
    pub manager: Flotilla,
    docker: Docker,
    size: usize,
}

impl Cluster {
    /// Starts a manager for all hosts of a lab.
    pub fn over(lab: &Lab) -> Result<Self> {
        Self::of(&lab.endpoints(), &[])
    }

    /// Starts a manager for these engines, with additional arguments.
    pub fn of(engines: &[String], arguments: &[&str]) -> Result<Self> {
        Self::behind(Flotilla::start(engines, arguments)?, engines.len())
    }

    /// Waits until this manager has `size` ready engines.
    pub fn behind(manager: Flotilla, size: usize) -> Result<Self> {
        let cluster = Self::over_manager(manager, size)?;
        cluster.wait_until_ready(cluster.size)?;
        Ok(cluster)
    }

    /// Starts a manager without waiting for its engines. Some may never join.
    pub fn begun(engines: &[String], arguments: &[&str]) -> Result<Self> {
        Self::over_manager(Flotilla::start(engines, arguments)?, engines.len())
    }

    fn over_manager(manager: Flotilla, size: usize) -> Result<Self> {
        Ok(Self {
            docker: manager.docker()?,
            manager,
            size,
        })
    }

    /// Waits until this many nodes are ready and none is joining.
    pub fn wait_until_ready(&self, nodes: usize) -> Result<()> {
        let expected = nodes.to_string();
        let probe = || {
            let version = http::get(&self.manager.unix(), "/version", START)?.json()?;
            let components = version["Components"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            let actual = components.iter().find(|part| part["Name"] == "Flotilla");
            let details = &actual.context("no component of ours")?["Details"];
            Ok(details["ReadyNodes"] == expected && details["Joining"] == "0")
        };
        wait::until_true(&format!("{nodes} ready nodes"), START, probe)
            .with_context(|| self.ok("info").unwrap_or_else(|error| error.to_string()))
    }

    /// Waits until the disks of all nodes are measured. The image for that is then on their engines.
    pub fn wait_until_measured(&self) -> Result<()> {
        wait::until_true("the first disk checks", START, || {
            let disks = self.call("GET", DISKS, b"")?.text();
            // A node has a disk for images, and one for volumes.
            ensure!(
                disks.matches("FreeInodes").count() == 2 * self.size,
                "{disks}"
            );
            Ok(true)
        })
    }

    /// Returns the number of engines that the manager was given.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns the stock CLI, for whatever a simple line cannot express.
    #[must_use]
    pub fn docker(&self) -> &Docker {
        &self.docker
    }

    /// Runs `docker <line>`.
    pub fn run(&self, line: &str) -> Result<Output> {
        self.run_with(line, b"")
    }

    /// Runs `docker <line>` with this input.
    pub fn run_with(&self, line: &str, stdin: &[u8]) -> Result<Output> {
        let words = words(line);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        self.docker.run_with(&words, stdin)
    }

    /// Runs `flotilla <line>` as a client of the manager.
    pub fn flotilla(&self, line: &str) -> Result<Output> {
        self.docker.finish(&mut self.flotilla_command(line)?, b"")
    }

    /// Runs `flotilla <line>` on a pseudo-terminal.
    pub fn flotilla_on_terminal(&self, line: &str) -> Result<Terminal> {
        self.docker.start_on_terminal(&self.flotilla_command(line)?)
    }

    fn flotilla_command(&self, line: &str) -> Result<Command> {
        let mut command = flotilla::command()?;
        command
            .args(words(line))
            .env("FLOTILLA_HOST", self.manager.unix())
            .env("DOCKER_HOST", "unix:///nobody/looks/here");
        Ok(command)
    }

    /// Returns the standard output of `docker <line>`. Fails if the command fails.
    pub fn ok(&self, line: &str) -> Result<String> {
        self.run(line)?.ok()
    }

    /// Returns the error message of `docker <line>`. Fails if the command succeeds.
    pub fn error_text(&self, line: &str) -> Result<String> {
        self.run(line)?.error_text()
    }

    /// Fails unless `docker <line>` prints exactly this.
    pub fn assert_output(&self, line: &str, expected: &str) -> Result<()> {
        let output = self.ok(line)?;
        ensure!(
            output == expected,
            "`docker {line}` printed {output:?}, not {expected:?}"
        );
        Ok(())
    }

    /// Fails unless `docker <line>` fails with a message that contains this text.
    pub fn assert_error(&self, line: &str, expected: &str) -> Result<()> {
        let output = self.error_text(line)?;
        ensure!(
            output.contains(expected),
            "`docker {line}` printed {output:?}, without {expected:?}"
        );
        Ok(())
    }

    /// Fails unless `docker <line>` ends with this exit code.
    pub fn ends_with(&self, line: &str, code: i32) -> Result<()> {
        let output = self.run(line)?;
        ensure!(
            output.code == code,
            "`docker {line}` ended with {}, not {code}: {}{}",
            output.code,
            output.stdout,
            output.stderr
        );
        Ok(())
    }

    /// Waits until `docker <line>` prints exactly this.
    pub fn wait_for_output(&self, line: &str, expected: &str, limit: Duration) -> Result<()> {
        let mut last = String::new();
        wait::until_true(
            &format!("`docker {line}` to print {expected:?}"),
            limit,
            || {
                last = self.ok(line)?;
                Ok(last == expected)
            },
        )
        .with_context(|| format!("last output: {last:?}"))
    }

    /// Starts `docker <line>` on a terminal.
    pub fn on_terminal(&self, line: &str) -> Result<Terminal> {
        let words = words(line);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        self.docker.on_terminal(&words)
    }

    /// Runs `docker inspect` for a single container, image, network or volume.
    pub fn inspect(&self, reference: &str) -> Result<Value> {
        let output = self.ok(&format!("inspect {reference}"))?;
        let mut all: Vec<Value> = serde_json::from_str(&output)?;
        ensure!(all.len() == 1, "{reference} is {} objects", all.len());
        Ok(all.remove(0))
    }

    /// Returns the name of the node that a container is on.
    pub fn node_of(&self, container: &str) -> Result<String> {
        self.ok(&format!("inspect -f {{{{.Node.Name}}}} {container}"))
    }

    /// Sends one request. A non-empty body must be JSON.
    pub fn call(&self, method: &str, path: &str, body: &[u8]) -> Result<RawResponse> {
        wire::call(&self.manager.tcp(), method, path, body)
    }
}

/// Splits a line into words as a shell does. Only single quotes are supported.
#[must_use]
pub fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quoted = false;
    for letter in line.chars() {
        match letter {
            '\'' => {
                quoted = !quoted;
                word.get_or_insert_default();
            }
            ' ' if !quoted => words.extend(word.take()),
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    words
}

#[cfg(test)]
mod tests {
    use super::words;

    #[test]
    fn a_line_is_split_into_words() {
        assert_eq!(
            words("run  -f 'a b' '' c'd'"),
            ["run", "-f", "a b", "", "cd"]
        );
        assert!(words(" ").is_empty());
    }
}
