//! `flotilla manager …`: the managers of the cluster.

use std::io::{self, Write};

use clap::{Args, Subcommand};
use flotilla_model::admin_api::{self, JoinToken, JoinTokenRequest, MANAGERS, ManagerRole};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::address::Target;
use crate::client::Client;
use crate::command::{Error, with_client};
use crate::node_table::aligned;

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
    /// Remove managers permanently. To rejoin, a manager needs an empty data directory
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
    let mut failed = Vec::new();
    for name in managers {
        let path = utf8_percent_encode(name, NON_ALPHANUMERIC);
        let force = if force { "?force=1" } else { "" };
        match client.delete(&format!("{MANAGERS}/{path}{force}")).await {
            Ok(()) => writeln!(out, "{name}")?,
            Err(error) => failed.push(error),
        }
    }
    if failed.len() < managers.len() {
        writeln!(
            io::stderr(),
            "A removed manager still has the cluster's keys: `flotilla rotate-keys` replaces them."
        )?;
    }
    match failed.len() {
        0 => Ok(()),
        _ => Err(Error::Some(failed)),
    }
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
