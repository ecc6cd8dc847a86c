//! Runs the commands of the README's "Five minutes" as they are written.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use integration::client::Docker;
use integration::companion::Companion;
use integration::lab::{self, ClientNetwork, HostSpec, Lab, Spec};
use integration::{flotilla, images, install, wait};
use tempfile::TempDir;

use crate::reach::{WAIT_TIMEOUT, contains};

const README: &str = include_str!("../../../../README.md");

/// The commands have a fixed port, so they run in a network of their own, with a lab of their own.
pub(crate) fn works_as_written(_: &Lab) -> Result<()> {
    let in_own_network = || {
        ClientNetwork::new()?.enter()?;
        let hosts = vec![HostSpec::default().ssh(); 3];
        let lab = Lab::start(&Spec { hosts, keep: false })?;
        lab.each(images::nginx)?;
        follow_the_readme(&lab)
    };
    let outcome = std::thread::spawn(in_own_network).join();
    outcome.unwrap_or_else(|_| Err(anyhow!("the case panicked")))
}

fn follow_the_readme(lab: &Lab) -> Result<()> {
    install::curl()?;
    let scratch = TempDir::new()?;
    let shell = Shell::new(lab, scratch.path())?;
    let commands = commands();
    let (serve, rest) = commands
        .split_first()
        .context("the README has no commands")?;
    contains(serve, "ssh://root@host2")?;
    let _manager = Companion::start(&shell.command(serve)?, &scratch.path().join("log"))?;
    // A user changes to the other terminal in this time.
    wait::until_true("three ready nodes", WAIT_TIMEOUT, || {
        let nodes = shell.run("flotilla node ls -H unix:///tmp/flotilla.sock")?;
        Ok(nodes.matches("Ready").count() == 3)
    })?;
    for command in rest {
        if command.starts_with("curl") {
            wait::until_true("nginx", WAIT_TIMEOUT, || {
                Ok(shell.run(command)?.contains("here"))
            })?;
        } else {
            shell.run(command)?;
        }
    }
    // Clients parse the address of a published port, so it must not be the node's name.
    let node = shell.run("docker inspect -f '{{.Node.Name}}' web")?;
    let address = lab.host_named(&node)?.address();
    contains(&shell.run("docker ps")?, &format!("{address}:8080->80/tcp"))?;
    contains(&shell.run("docker port web")?, &format!("{address}:8080"))?;
    shell.run("docker logs web")?;
    shell.run("docker exec web /nginx -v")?;
    ensure!(
        lab.name_server()
            .queries()
            .contains(&lab.host(1).dns_name())
    );
    Ok(())
}

/// Returns the commands of the section, with continued lines joined.
fn commands() -> Vec<String> {
    let section = README
        .split("\n## ")
        .find(|text| text.starts_with("Five minutes"));
    let section = section.unwrap_or_default().replace("\\\n", "");
    let commands = section.lines().filter_map(|line| line.strip_prefix("$ "));
    commands.map(str::to_owned).collect()
}

/// A user's shell that has `flotilla`, `docker` and `ssh`, and no Docker settings.
struct Shell<'a> {
    docker: Docker,
    path: String,
    /// Replaces `/tmp`.
    scratch: &'a Path,
}

impl<'a> Shell<'a> {
    fn new(lab: &Lab, scratch: &'a Path) -> Result<Self> {
        let programs = scratch.join("bin");
        std::fs::create_dir(&programs)?;
        std::os::unix::fs::symlink(flotilla::binary()?, programs.join("flotilla"))?;
        let path = format!("{}:{}", programs.display(), lab.ssh()?.path().display());
        let docker = Docker::new("")?;
        Ok(Self {
            docker,
            path,
            scratch,
        })
    }

    fn command(&self, line: &str) -> Result<Command> {
        let line = line.replace("/tmp/", &format!("{}/", self.scratch.display()));
        let mut command = Command::new("env");
        self.docker.point(&mut command)?;
        command
            .arg("--unset=DOCKER_HOST")
            .args(lab::with_name_server());
        command.args(["sh", "-c", &format!("PATH={}:$PATH; {line}", self.path)]);
        Ok(command)
    }

    fn run(&self, line: &str) -> Result<String> {
        self.docker.finish(&mut self.command(line)?, b"")?.ok()
    }
}
