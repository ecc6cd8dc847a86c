//! `flotilla manager …`: the managers of the cluster.

use std::io::{self, Write};

use clap::{Args, Subcommand};
use flotilla_model::admin_api::{
    self, CREDENTIALS, Credentials, JoinToken, JoinTokenRequest, KeyRotation, MANAGERS, ManagerRole,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::Environment;
use crate::address::Target;
use crate::client::Client;
use crate::command::{Error, with_client};
use crate::hosts::{Consent, Record, revoke_ssh_keys};
use crate::node_table::aligned;
use crate::rotate_keys::{ensure_rotated, safe_rotation};

/// Length of the abbreviated IDs in the list.
const ID_DIGITS: usize = 12;

/// The arguments of `flotilla manager`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Manager {
    #[command(flatten)]
    target: Target,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the managers
    #[command(visible_alias = "list")]
    Ls,
    /// Print the command that joins another manager to the cluster
    Token {
        /// Invalidate all earlier tokens
        #[arg(long)]
        rotate: bool,
    },
    /// Remove managers permanently, and replace the cluster's keys. To rejoin, a manager needs an empty data directory
    #[command(visible_alias = "remove")]
    Rm {
        /// Manager addresses or ID prefixes
        #[arg(required = true, value_name = "MANAGER")]
        managers: Vec<String>,
        /// Remove managers even if they are reachable
        #[arg(short, long)]
        force: bool,
    },
    /// Transfer leadership to another manager
    StepDown,
    /// List the credentials that are suspended after a restore or recovery, and bring them back
    ///
    /// First withdraw those that must not return, with `flotilla client-cert revoke`, `flotilla user rm` or
    /// `flotilla team update --allow-rm`. The command also replaces the cluster's keys, to lock the former managers out.
    ConfirmRestore(Consent),
}

const EXAMPLES: &str = "\
Three managers tolerate one failure, and five tolerate two. Two are no safer than one.

Examples:
  Print the join command for a new manager:
    flotilla manager token

  List the managers and remove a failed one:
    flotilla manager ls
    flotilla manager rm 10.0.0.3:2376";

impl Manager {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        with_client(&self.target, async |client| match self.command {
            Command::Ls => {
                let all: Vec<admin_api::Manager> = client.get(MANAGERS).await?;
                write!(out, "{}", table(&all))?;
                Ok(())
            }
            Command::Token { rotate } => {
                let request = JoinTokenRequest { rotate };
                let JoinToken { address, token } =
                    client.post(&format!("{MANAGERS}/token"), &request).await?;
                writeln!(out, "flotilla serve --join {address} --token {token}")?;
                Ok(())
            }
            Command::Rm { managers, force } => remove(&managers, force, client, out).await,
            Command::ConfirmRestore(consent) => confirm_restore(&consent, client, out).await,
            Command::StepDown => {
                let path = format!("{MANAGERS}/step-down");
                Ok(client.post_empty(&path).await?)
            }
        })
    }
}

async fn remove(
    managers: &[String],
    force: bool,
    client: &Client,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let client = &client.with_long_timeout();
    let before: Vec<admin_api::Manager> = client.get(MANAGERS).await?;
    let rotation = safe_rotation(client).await;
    let mut failed = Vec::new();
    for name in managers {
        let path = utf8_percent_encode(name, NON_ALPHANUMERIC);
        let force = if force { "?force=1" } else { "" };
        match client.delete(&format!("{MANAGERS}/{path}{force}")).await {
            Ok(()) => writeln!(out, "{name}")?,
            Err(error) => failed.push(error),
        }
    }
    if failed.len() == managers.len() {
        return Err(Error::Some(failed));
    }
    let locked_out = lock_out(&before, rotation, client).await;
    if failed.is_empty() {
        return locked_out;
    }
    if let Err(error) = locked_out {
        writeln!(io::stderr(), "{error}")?;
    }
    Err(Error::Some(failed))
}

/// Ends the access of the managers that have left since `before`.
async fn lock_out(
    before: &[admin_api::Manager],
    rotation: Option<KeyRotation>,
    client: &Client,
) -> Result<(), Error> {
    let out = &mut io::stderr();
    let rotated = ensure_rotated(client, rotation, out).await;
    let record = Record::of(client.address(), &Environment::of_this_process());
    if let Some(record) = record.map_err(crate::client::Error::from)? {
        let after: Vec<admin_api::Manager> = client.get(MANAGERS).await?;
        let revoked = revoke_ssh_keys(&record, (before, &after), out).await;
        revoked.map_err(Error::Failed)?;
    }
    rotated
}

async fn confirm_restore(
    consent: &Consent,
    client: &Client,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let credentials: Credentials = client.get(CREDENTIALS).await?;
    let Some(suspended) = credentials.suspended else {
        return Ok(writeln!(out, "No credentials are suspended.")?);
    };
    let mut plan = Vec::from_iter(suspended.iter().map(|it| format!("Bring back {it}")));
    plan.push("Replace the cluster's keys and the join token".to_owned());
    if !consent.confirm(&plan, true, out).map_err(Error::Failed)? {
        return Ok(());
    }
    let path = format!("{CREDENTIALS}/confirm");
    client.with_long_timeout().post_empty(&path).await?;
    ensure_rotated(client, None, out).await
}

fn table(all: &[admin_api::Manager]) -> String {
    let headers = ["ID", "ADDRESS", "ROLE", "REACHABLE", "BEHIND", "VERSION"];
    let mut rows = vec![headers.map(str::to_owned)];
    rows.extend(all.iter().map(|one| {
        let build = one.build.as_ref();
        let role = match one.role {
            ManagerRole::Leader => "leader",
            ManagerRole::Voter => "voter",
            ManagerRole::Learner => "learner",
        };
        let version = if one.older { " (older version)" } else { "" };
        let behind = one
            .behind
            .map_or_else(|| "-".to_owned(), |count| count.to_string());
        [
            one.id.chars().take(ID_DIGITS).collect(),
            one.address.clone().unwrap_or_else(|| "-".to_owned()),
            format!("{role}{version}"),
            if one.reachable { "yes" } else { "no" }.to_owned(),
            behind,
            build.map_or_else(|| "-".to_owned(), ToString::to_string),
        ]
    }));
    aligned(&rows, &[0, 1, 2, 3, 4, 5])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn table_shows_roles_reachability_and_versions() {
        let id = |digit: &str| digit.repeat(32);
        let all = json!([
            {"ID": id("1"), "Address": "10.0.0.1:2376", "Role": "leader", "Reachable": true, "Behind": 0,
                "Build": {"Version": "0.4.0", "Commit": "0123abcd"}},
            {"ID": id("2"), "Address": "10.0.0.2:2376", "Role": "voter", "Reachable": false, "Behind": 17,
                "Build": {"Version": "0.4.1"}},
            {"ID": id("c"), "Role": "learner", "Reachable": true},
            {"ID": id("3"), "Address": "10.0.0.3:2376", "Role": "voter", "Reachable": true, "Behind": 0, "Older": true},
        ]);
        let all: Vec<admin_api::Manager> = serde_json::from_value(all).expect("a list");
        let words = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
        assert_eq!(
            Vec::from_iter(table(&all).lines().map(words)),
            [
                "ID ADDRESS ROLE REACHABLE BEHIND VERSION",
                "111111111111 10.0.0.1:2376 leader yes 0 0.4.0 (0123abcd)",
                "222222222222 10.0.0.2:2376 voter no 17 0.4.1",
                "cccccccccccc - learner yes - -",
                "333333333333 10.0.0.3:2376 voter (older version) yes 0 -",
            ]
        );
    }
}
