//! The commands that change hosts over ssh: `flotilla init`, `upgrade` and `uninstall`.
//!
//! | module | purpose |
//! | --- | --- |
//! | `ssh` | logs in, and runs scripts |
//! | `host` | a host's facts, and the steps of `host.sh` |
//! | `package` | finds the program that a host gets |
//! | `record` | the Docker context, which remembers the hosts |
//! | `manager_keys` | takes the ssh keys of removed managers off the hosts |
//! | `layout` | decides what `init` does |
//!
//! **Invariant**: each command decides from what the hosts have now, so it can be repeated after any failure.

mod host;
mod init;
mod layout;
mod manager_keys;
mod package;
mod record;
mod ssh;
mod uninstall;
mod upgrade;

use std::io::{self, IsTerminal as _, Write};
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use flotilla_model::{Endpoint, SshTarget};
use flotilla_runtime::clock;

use crate::address::Target;
use crate::client::Client;
use crate::{Environment, docker_contexts, private_files};
pub(crate) use init::Init;
pub(crate) use manager_keys::revoke_ssh_keys;
pub use package::OwnProgram;
pub(crate) use record::Record;
pub(crate) use ssh::{LOST_CONNECTION, Ssh};
pub(crate) use uninstall::Uninstall;
pub(crate) use upgrade::Upgrade;

/// The options that decide whether a plan is carried out.
#[derive(Debug, Args)]
pub(crate) struct Consent {
    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,

    /// Only show the plan
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

impl Consent {
    /// Prints a plan, and returns true if it should be carried out. Without a terminal, only a destructive plan needs
    /// `--yes`.
    pub(crate) fn confirm(
        &self,
        plan: &[String],
        is_destructive: bool,
        out: &mut dyn Write,
    ) -> Result<bool> {
        writeln!(out, "Plan:")?;
        plan.iter().try_for_each(|line| writeln!(out, "  {line}"))?;
        if self.yes || self.dry_run {
            return Ok(self.yes);
        }
        if !io::stdin().is_terminal() {
            ensure!(
                !is_destructive,
                "nothing was changed: use --yes to skip the confirmation"
            );
            return Ok(true);
        }
        write!(out, "Continue? [y/N] ")?;
        out.flush()?;
        let mut reply = String::new();
        io::stdin().read_line(&mut reply)?;
        let is_yes = matches!(&*reply.trim().to_lowercase(), "y" | "yes");
        ensure!(is_yes, "nothing was changed");
        Ok(true)
    }
}

/// The options that select the hosts of an existing cluster, and the file for its backup.
#[derive(Debug, Args)]
struct Cluster {
    /// The hosts, as ssh://[USER@]HOST[:PORT]. They must include all managers [default: those that `flotilla init` has
    /// recorded in the Docker context]
    #[arg(value_name = "HOST", value_parser = parse_host)]
    hosts: Vec<SshTarget>,

    /// Docker context that `flotilla init` has created [default: the current context]
    #[arg(short, long, value_name = "NAME")]
    context: Option<String>,

    /// File for the backup of the cluster's state. If it exists, `.1` is appended [default:
    /// ~/.local/state/flotilla/backups/TIME]
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
}

impl Cluster {
    /// Returns the record in the selected context, if it has one.
    fn record(&self, environment: &Environment) -> Result<Option<Record>> {
        let address = docker_contexts::find(&Target::of_context(self.context.clone()), environment);
        match address {
            Err(_) if self.context.is_none() => Ok(None),
            address => Ok(Record::of(&address?, environment)?),
        }
    }

    /// Returns the given hosts, or else those that `select` takes from the record.
    fn targets(
        &self,
        environment: &Environment,
        select: fn(Record) -> Vec<SshTarget>,
    ) -> Result<Vec<SshTarget>> {
        if !self.hosts.is_empty() {
            return Ok(self.hosts.clone());
        }
        let record = self.record(environment)?;
        record.map(select).context(
            "name the hosts, or select the Docker context that `flotilla init` has created",
        )
    }

    fn backup_file(&self) -> io::Result<PathBuf> {
        let default = || {
            let below = format!("backups/{}", clock::now().strftime("%Y%m%dT%H%M%SZ"));
            private_files::default_path(&Environment::of_this_process(), &below, "--backup")
        };
        let mut file = self.backup.clone().map_or_else(default, Ok)?;
        // The backup of an earlier attempt is the better one.
        while file.exists() {
            file.as_mut_os_string().push(".1");
        }
        Ok(file)
    }
}

/// Saves a verified backup, and reports that.
async fn back_up(client: &Client, file: &std::path::Path, out: &mut dyn Write) -> Result<()> {
    if let Some(directory) = file.parent() {
        private_files::create_directory(directory)?;
    }
    let saved = crate::backup::save(client, file).await;
    saved.context("the backup has failed, so nothing was changed")?;
    let file = file.display();
    Ok(writeln!(
        out,
        "Saved a backup in {file}. It has the cluster's keys and secrets, so keep it private"
    )?)
}

/// Parses `ssh://[USER@]HOST[:PORT]`, whose scheme may be left out.
fn parse_host(text: &str) -> Result<SshTarget> {
    let text = text.trim();
    let scheme = if text.contains("://") { "" } else { "ssh://" };
    match format!("{scheme}{text}").parse::<Endpoint>() {
        Ok(Endpoint::Ssh {
            target,
            socket: None,
        }) => Ok(target),
        Ok(_) => bail!("expected ssh://[USER@]HOST[:PORT]"),
        Err(error) => bail!(error.why()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_an_ssh_address_without_a_path() {
        for text in ["ssh://me@a:2", " SSH://me@a:2/ ", "me@a:2"] {
            assert_eq!(parse_host(text).unwrap().to_string(), "me@a:2");
        }
        for text in [
            "tcp://a:2375",
            "ssh://a/run/docker.sock",
            "-oProxyCommand=x",
            "a b",
            "",
        ] {
            assert!(parse_host(text).is_err(), "{text}");
        }
    }
}
