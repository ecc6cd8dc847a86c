//! `flotilla explain …`: the reasons for a container's placement or refusal.

use std::io::{self, Write};

use clap::Args;
use flotilla_model::admin_api::{DECISIONS, Decision, ScaleDecision, WithTeam};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use crate::address::Target;
use crate::command::{Error, with_client};
use crate::decision_text::text;
use crate::keywords::one_of;

/// The arguments of `flotilla explain`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Explain {
    /// Container, service or task, or the requested name of a rejected container
    container: String,

    #[command(flatten)]
    target: Target,

    /// Output format
    #[arg(long, value_name = "FORMAT", ignore_case = true, value_parser = one_of(["text", "json"]))]
    format: Option<String>,
}

const EXAMPLES: &str = "\
The cluster keeps its latest 1,000 decisions. For a service, this explains a task that does not run, or else the
newest; for an autoscaled one, its replica count.

Examples:
  Explain the placement of web:
    flotilla explain web";

/// A placement or autoscaling decision.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Explanation {
    Placed(Box<Decision>),
    Scaled(ScaleDecision),
}

impl Explanation {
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
        with_client(&self.target, async |client| {
            let decision: WithTeam<Explanation> = client.get(&path).await?;
            if self.format.as_deref() == Some("json") {
                let json = serde_json::to_string_pretty(&decision).map_err(io::Error::from)?;
                writeln!(out, "{json}")?;
            } else {
                write!(out, "{}", decision.value.text())?;
                if let Some(team) = &decision.team {
                    writeln!(out, "It belongs to team {team}.")?;
                }
            }
            Ok(())
        })
    }
}
