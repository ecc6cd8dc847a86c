//! `flotilla network check`: diagnoses connectivity in overlay networks.

use std::io::Write;

use clap::{Args, Subcommand};
use flotilla_model::admin_api::{NETWORKS, NetworkCheck};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::address::Target;
use crate::client::Client;
use crate::command::{Error, with_client};
use crate::keywords::one_of;
use crate::network_text::text;

/// The arguments of `flotilla network`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Network {
    #[command(flatten)]
    target: Target,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show packet loss, round-trip times and problems between a network's nodes
    ///
    /// Each row shows one node's links to the others. The last column shows the node's switch container, which is
    /// hidden from other lists. Exits with an error if problems are found.
    Check(Check),
}

#[derive(Debug, Args)]
struct Check {
    /// Network name or ID [default: all overlay networks]
    network: Option<String>,

    /// Output format
    #[arg(long, value_name = "FORMAT", ignore_case = true, value_parser = one_of(["json"]))]
    format: Option<String>,
}

const EXAMPLES: &str = "\
Examples:
  Check connectivity in the network shop:
    flotilla network check shop";

impl Network {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let Command::Check(args) = self.command;
        with_client(&self.target, async |client| args.run(client, out).await)
    }
}

impl Check {
    async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let client = client.with_long_timeout();
        let checks: Vec<NetworkCheck> = match &self.network {
            Some(network) => {
                let network = utf8_percent_encode(network, NON_ALPHANUMERIC);
                vec![
                    client
                        .get(&format!("{NETWORKS}/{network}?containers=1"))
                        .await?,
                ]
            }
            None => client.get(&format!("{NETWORKS}?containers=1")).await?,
        };
        match self.format {
            Some(_) => {
                let json = serde_json::to_string_pretty(&checks);
                writeln!(out, "{}", json.map_err(std::io::Error::from)?)?;
            }
            None => write!(out, "{}", text(&checks))?,
        }
        let unhealthy = checks.iter().filter(|check| !check.problems.is_empty());
        let unhealthy: Vec<_> = unhealthy.map(|check| &*check.name).collect();
        match unhealthy.is_empty() {
            true => Ok(()),
            false => Err(Error::Networks(unhealthy.join(", "))),
        }
    }
}
