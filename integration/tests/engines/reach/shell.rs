//! A user's shell, and the commands that a page of the manual tells the user to type.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, anyhow};
use integration::client::Docker;
use integration::flotilla;
use integration::lab::{self, ClientNetwork, HostSpec, Lab, Spec};

const README: &str = include_str!("../../../../README.md");

/// The manual's commands have fixed ports, so they run in a network of their own, with a lab of their own.
pub(super) fn with_own_lab(
    hosts: usize,
    work: impl FnOnce(&Lab) -> Result<()> + Send + 'static,
) -> Result<()> {
    let in_own_network = move || {
        ClientNetwork::new()?.enter()?;
        let hosts = vec![HostSpec::default().ssh(); hosts];
        work(&Lab::start(&Spec { hosts, keep: false })?)
    };
    let outcome = std::thread::spawn(in_own_network).join();
    outcome.unwrap_or_else(|_| Err(anyhow!("the case panicked")))
}

/// Returns the commands of the README's "Try it without installing".
pub(super) fn quick_start() -> Vec<String> {
    readme_commands("Try it without installing")
}

/// Returns the commands of the README's section whose heading begins with this text.
pub(super) fn readme_commands(heading: &str) -> Vec<String> {
    let mut sections = README.split("\n## ");
    commands(
        sections
            .find(|it| it.starts_with(heading))
            .unwrap_or_default(),
    )
}

/// Returns the commands in the console blocks of a page, with continued lines joined.
pub(super) fn commands(page: &str) -> Vec<String> {
    let page = page.replace("\\\n", "");
    let blocks = page.split("```console\n").skip(1);
    let lines = blocks.flat_map(|it| it.lines().take_while(|line| *line != "```"));
    let commands = lines.filter_map(|line| line.strip_prefix("$ ").or(line.strip_prefix("# ")));
    commands.map(str::to_owned).collect()
}

/// A user's shell that has `flotilla`, `docker` and `ssh`, and no Docker settings.
pub(super) struct Shell<'a> {
    docker: Docker,
    path: String,
    /// Replaces `/tmp` and `$HOME`.
    scratch: &'a Path,
}

impl<'a> Shell<'a> {
    pub(super) fn new(lab: &Lab, scratch: &'a Path) -> Result<Self> {
        let programs = scratch.join("bin");
        std::fs::create_dir(&programs)?;
        std::os::unix::fs::symlink(flotilla::binary()?, programs.join("flotilla"))?;
        let path = format!("{}:{}", programs.display(), lab.ssh()?.path().display());
        let docker = Docker::new("")?.timeout(Duration::from_secs(120));
        Ok(Self {
            docker,
            path,
            scratch,
        })
    }

    pub(super) fn add_program(&self, name: &str, program: &Path) -> Result<()> {
        Ok(std::os::unix::fs::symlink(
            program,
            self.scratch.join("bin").join(name),
        )?)
    }

    pub(super) fn command(&self, line: &str) -> Result<Command> {
        let line = line
            .replace("$HOME/", "/tmp/")
            .replace("/tmp/", &format!("{}/", self.scratch.display()));
        let mut command = Command::new("env");
        self.docker.point(&mut command)?;
        command
            .env("XDG_STATE_HOME", self.scratch.join(".local/state"))
            .arg("--unset=DOCKER_HOST")
            .args(lab::with_name_server());
        let path = &self.path;
        let directory = self.scratch.display();
        command.args([
            "sh",
            "-c",
            &format!("PATH={path}:$PATH; cd {directory}; {line}"),
        ]);
        Ok(command)
    }

    pub(super) fn run(&self, line: &str) -> Result<String> {
        self.docker.finish(&mut self.command(line)?, b"")?.ok()
    }
}
