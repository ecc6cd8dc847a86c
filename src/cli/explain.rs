//! `flotilla explain …`: the reasons for a container's placement or refusal.

use std::io::{self, Write};

use clap::Args;
use flotilla_model::admin_api::{DECISIONS, Decision, ScaleDecision};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use crate::address::Target;
use crate::command::{Error, ask};
use crate::decision_text::text;
use crate::keywords::one_of;

/// The arguments of `flotilla explain`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Explain {
    /// The container, by name or id; for a refused one, the name that it should have had. Or the name of an autoscaled service
    container: String,

    #[command(flatten)]
    target: Target,

    /// Print JSON instead of text
    #[arg(long, value_name = "FORMAT", ignore_case = true, value_parser = one_of(["text", "json"]))]
    format: Option<String>,
}

const EXAMPLES: &str = "\
The manager remembers its newest 256 decisions, until it ends.

Examples:
  See why web is where it is:
    flotilla explain web";

/// A decision of either kind.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Answer {
    Placed(Box<Decision>),
    Scaled(ScaleDecision),
}

impl Answer {
    fn text(&self) -> String {
        match self {
            Self::Placed(decision) => text(decision),
            Self::Scaled(decision) => decision.lines().join("\n") + "\n",
        }
    }
}

impl Explain {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let container = utf8_percent_encode(&self.container, NON_ALPHANUMERIC);
        let path = format!("{DECISIONS}/{container}");
        ask(&self.target, async |client| {
            let decision: Answer = client.get(&path).await?;
            if self.format.as_deref() == Some("json") {
                let json = serde_json::to_string_pretty(&decision).map_err(io::Error::from)?;
                writeln!(out, "{json}")?;
            } else {
                write!(out, "{}", decision.text())?;
            }
            Ok(())
        })
    }
}
