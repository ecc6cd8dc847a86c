//! `flotilla network check`: how the hosts of a network reach each other, and what is wrong.

use std::io::Write;

use clap::{Args, Subcommand};
use flotilla_model::admin_api::{NETWORKS, NetworkCheck};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::address::Target;
use crate::client::Client;
use crate::command::{Error, ask};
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
    /// Show loss and round trip between the hosts of networks, and what is wrong
    ///
    /// For each host of a network there is a row: packets that were lost on the way to each other host, and the time
    /// there and back. The last column has the small container that joins the host to the others, which no other list
    /// shows. Fails if something is wrong.
    Check(Check),
}

#[derive(Debug, Args)]
struct Check {
    /// The network, by name or id; default: all that cross hosts
    network: Option<String>,

    /// Print as JSON
    #[arg(long, value_name = "FORMAT", ignore_case = true, value_parser = one_of(["json"]))]
    format: Option<String>,
}

const EXAMPLES: &str = "\
Examples:
  Two containers do not reach each other: is it the network?
    flotilla network check shop";

impl Network {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let Command::Check(asked) = self.command;
        ask(&self.target, async |client| asked.run(client, out).await)
    }
}

impl Check {
    async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let checks: Vec<NetworkCheck> = match &self.network {
            Some(network) => {
                let network = utf8_percent_encode(network, NON_ALPHANUMERIC);
                vec![client.get(&format!("{NETWORKS}/{network}")).await?]
            }
            None => client.get(NETWORKS).await?,
        };
        match self.format {
            Some(_) => {
                let json = serde_json::to_string_pretty(&checks);
                writeln!(out, "{}", json.map_err(std::io::Error::from)?)?;
            }
            None => write!(out, "{}", text(&checks))?,
        }
        let wrong = checks.iter().filter(|check| !check.problems.is_empty());
        let wrong: Vec<_> = wrong.map(|check| &*check.name).collect();
        match wrong.is_empty() {
            true => Ok(()),
            false => Err(Error::Networks(wrong.join(", "))),
        }
    }
}
