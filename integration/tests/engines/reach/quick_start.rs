//! Runs the commands of the README's "Try it without installing" as they are written.

use anyhow::{Context, Result, ensure};
use integration::companion::Companion;
use integration::lab::Lab;
use integration::{images, install, wait};
use tempfile::TempDir;

use super::shell::{self, Shell};
use crate::reach::{WAIT_TIMEOUT, contains};

pub(crate) fn works_as_written(_: &Lab) -> Result<()> {
    shell::with_own_lab(3, |lab| {
        lab.each(images::nginx)?;
        follow_the_readme(lab)
    })
}

fn follow_the_readme(lab: &Lab) -> Result<()> {
    install::curl()?;
    let scratch = TempDir::new()?;
    let shell = Shell::new(lab, scratch.path())?;
    let commands = shell::quick_start();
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
