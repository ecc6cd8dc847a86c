//! A compose project in its own directory, run by the stock CLI against a cluster.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::client::{Output, Terminal};
use crate::cluster::{self, Cluster};

/// Timeout for a command, including a build and waiting for health.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A project: its name, its files, and its cluster.
#[derive(Debug)]
pub struct Project<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    dir: TempDir,
}

impl<'a> Project<'a> {
    /// Creates a project with this name and `compose.yaml`.
    pub fn new(cluster: &'a Cluster, name: &'a str, file: &str) -> Result<Self> {
        let dir = tempfile::tempdir().context("no directory for temporary files")?;
        let project = Self { cluster, name, dir };
        project.write("compose.yaml", file)?;
        Ok(project)
    }

    /// Returns the directory with its files.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Writes or replaces one of its files.
    pub fn write(&self, name: &str, text: &str) -> Result<()> {
        let path = self.dir().join(name);
        let dir = path.parent().context("a file in no directory")?;
        std::fs::create_dir_all(dir)
            .and_then(|()| std::fs::write(&path, text))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// `docker compose -p <name>` in its directory, without additional arguments.
    pub fn command(&self) -> Result<Command> {
        let mut command = self.cluster.docker().command()?;
        command.current_dir(self.dir());
        command.args(["compose", "-p", self.name]);
        Ok(command)
    }

    /// Runs a command made from [`Self::command`] to completion.
    pub fn finish(&self, command: &mut Command) -> Result<Output> {
        let docker = self.cluster.docker().clone().timeout(TIMEOUT);
        docker.finish(command, b"")
    }

    /// Runs `docker compose <line>` to completion.
    pub fn run(&self, line: &str) -> Result<Output> {
        let mut command = self.command()?;
        self.finish(command.args(cluster::words(line)))
    }

    /// Returns the output of `docker compose <line>`; an error if it fails.
    pub fn ok(&self, line: &str) -> Result<String> {
        self.run(line)?.ok()
    }

    /// Runs `flotilla <line>` in its directory.
    pub fn flotilla(&self, line: &str) -> Result<Output> {
        let docker = self.cluster.docker().clone().timeout(TIMEOUT);
        docker.flotilla_in(self.dir(), line)
    }

    /// Runs `docker compose <line>` on its own terminal.
    pub fn on_terminal(&self, line: &str) -> Result<Terminal> {
        let file = self.dir().join("compose.yaml");
        let file = file.display();
        self.cluster
            .on_terminal(&format!("compose -p {} -f {file} {line}", self.name))
    }

    /// Runs `up -d` again and fails if that recreates a container.
    pub fn is_up_to_date(&self) -> Result<()> {
        let before = self.containers()?;
        let again = self.run("up -d")?;
        ensure!(
            again.code == 0
                && !again.stderr.contains("Recreate")
                && !again.stderr.contains("Created"),
            "{again:?}"
        );
        let after = self.containers()?;
        ensure!(before == after, "{before:?} became {after:?}");
        Ok(())
    }

    /// Returns the IDs and nodes of its containers, sorted by ID.
    pub fn containers(&self) -> Result<Vec<(String, String)>> {
        let listed = self.cluster.ok(&format!(
            "ps -a --no-trunc --filter label=com.docker.compose.project={} --format '{{{{.ID}}}} {{{{.Label \"com.flotilla.node\"}}}}'",
            self.name
        ))?;
        let mut all: Vec<_> = listed
            .lines()
            .filter_map(|line| line.split_once(' '))
            .map(|(id, node)| (id.to_owned(), node.to_owned()))
            .collect();
        all.sort();
        Ok(all)
    }

    /// Returns the node of all its containers. Fails if they are on several nodes, or if there are none.
    pub fn node(&self) -> Result<String> {
        let all = self.containers()?;
        let (_, node) = all.first().context("no containers")?;
        ensure!(
            all.iter().all(|(_, other)| other == node),
            "it is torn: {all:?}"
        );
        Ok(node.clone())
    }
}
