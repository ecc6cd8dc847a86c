//! Runs the operator's command for one node, and follows a reboot that it causes.

use std::process::{ExitStatus, Stdio};

use anyhow::{Context as _, Result, bail};
use flotilla_model::admin_api::Node;
use flotilla_model::{Endpoint, SshTarget};
use tokio::process::Command;

use super::Roll;
use crate::health::name_of;
use crate::hosts::{LOST_CONNECTION, Ssh};

/// Prints the host's boot ID, unless the host is about to shut down.
const BOOT_ID: &str = "\
if [ -e /run/systemd/shutdown/scheduled ] || [ \"$(systemctl is-system-running 2>/dev/null)\" = stopping ]; then
    echo 'the host is about to shut down' >&2
    exit 1
fi
cat /proc/sys/kernel/random/boot_id";

/// The command for one node.
pub(super) struct HostCommand<'a> {
    words: &'a [String],
    place: Place,
}

enum Place {
    Local { name: String, address: String },
    Remote { ssh: Ssh, boot: String },
}

/// How the command has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ended {
    Success,
    /// The connection broke, as it does in a reboot.
    Disconnected,
}

impl<'a> HostCommand<'a> {
    /// Checks that the command can run, before anything is drained.
    pub(super) async fn prepare(roll: &'a Roll, node: &Node) -> Result<Self> {
        let place = if roll.local {
            Place::Local {
                name: name_of(node).to_owned(),
                address: node.status.addr.clone().unwrap_or_default(),
            }
        } else {
            let ssh = Ssh::new(target(node, roll.user.as_deref())?)?;
            let boot = boot_id(&ssh).await;
            let boot = boot.context("cannot run a command on its host (see --user and --local)")?;
            Place::Remote { ssh, boot }
        };
        Ok(Self {
            words: &roll.command,
            place,
        })
    }

    /// Runs the command with this process's output.
    pub(super) async fn run(&self) -> Result<Ended> {
        let mut command = match &self.place {
            Place::Remote { ssh, .. } => ssh.command(&self.words.join(" ")),
            Place::Local { name, address } => {
                let (program, arguments) = self.words.split_first().context("no command")?;
                let mut command = Command::new(program);
                command.args(arguments).env("FLOTILLA_NODE", name);
                command.env("FLOTILLA_NODE_ADDRESS", address);
                command
            }
        };
        let program = command.as_std().get_program().to_owned();
        let status = command.stdin(Stdio::null()).kill_on_drop(true).status();
        self.classify(
            status
                .await
                .with_context(|| format!("cannot start the program `{}`", program.display()))?,
        )
    }

    fn classify(&self, status: ExitStatus) -> Result<Ended> {
        match (&self.place, status.code()) {
            (_, Some(0)) => Ok(Ended::Success),
            (Place::Remote { .. }, Some(LOST_CONNECTION)) => Ok(Ended::Disconnected),
            _ => bail!("the command has failed ({status})"),
        }
    }

    /// Returns whether the host has rebooted, which only a login shows. Fails while it is down or shutting down.
    pub(super) async fn has_rebooted(&self) -> Result<Option<bool>> {
        match &self.place {
            Place::Remote { ssh, boot } => Ok(Some(boot_id(ssh).await? != *boot)),
            Place::Local { .. } => Ok(None),
        }
    }
}

async fn boot_id(ssh: &Ssh) -> Result<String> {
    ssh.script(BOOT_ID, &[]).output().await
}

/// Returns the login for a node's host.
fn target(node: &Node, user: Option<&str>) -> Result<SshTarget> {
    let endpoint = node.endpoint.parse::<Endpoint>()?;
    let mut target = match endpoint {
        Endpoint::Ssh { target, .. } => target,
        _ => {
            let address = node.status.addr.as_deref().or(endpoint.published_address());
            let address =
                address.filter(|it| !matches!(*it, "0.0.0.0" | "127.0.0.1" | "localhost"));
            let host = address.context(
                "its host has no address: set one with `flotilla node update --address`",
            )?;
            SshTarget {
                user: None,
                host: host.to_owned(),
                port: None,
            }
        }
    };
    target.user = user.map(str::to_owned).or(target.user);
    Ok(target)
}
