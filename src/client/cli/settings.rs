//! `flotilla settings`: shows and changes cluster settings.

use std::collections::BTreeMap;
use std::io::Write;

use clap::Args;
use flotilla_model::admin_api::SETTINGS;

use crate::address::Target;
use crate::command::{Error, with_client};
use crate::node_table::aligned;

/// The arguments of `flotilla settings`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Settings {
    /// Settings to change; omit to list all
    #[arg(value_name = "KEY=VALUE")]
    changes: Vec<String>,

    #[command(flatten)]
    target: Target,
}

const EXAMPLES: &str = "\
Changes are persistent and apply to all managers immediately. Existing containers do not move.
A single manager reapplies its flags, variables and file when it restarts.
`flotilla serve --help` explains each.

Examples:
  Fill one host after the other, and keep 1 GiB of each for its system:
    flotilla settings strategy=binpack reserve-memory=1g";

impl Settings {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let changes = changes(&self.changes)?;
        with_client(&self.target, async |client| {
            let now: BTreeMap<String, String> = match changes.is_empty() {
                true => client.get(SETTINGS).await?,
                false => client.post(SETTINGS, &changes).await?,
            };
            let rows: Vec<_> = now.into_iter().map(|(key, value)| [key, value]).collect();
            write!(out, "{}", aligned(&rows, &[0, 1]))?;
            Ok(())
        })
    }
}

fn changes(texts: &[String]) -> Result<BTreeMap<&str, &str>, Error> {
    let texts = texts.iter();
    texts
        .map(|text| {
            text.split_once('=')
                .ok_or_else(|| Error::Setting(text.clone()))
        })
        .collect()
}
