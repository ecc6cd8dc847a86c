//! `flotilla alerts`: lists the active alerts.

use std::io::{self, Write};

use clap::Args;
use flotilla_model::admin_api::{self, ALERTS, Alert};
use flotilla_model::parse::age;
use flotilla_runtime::clock;
use jiff::Timestamp;

use crate::address::Target;
use crate::command::{Error, with_client};
use crate::node_table::aligned;

/// The arguments of `flotilla alerts`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Alerts {
    /// Print one JSON object per alert
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    target: Target,
}

const EXAMPLES: &str = "\
Examples:
  Send alerts to Alertmanager:
    flotilla settings alert-webhook=http://10.0.0.9:9093/api/v2/alerts";

impl Alerts {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        with_client(&self.target, async |client| {
            let all: admin_api::Alerts = client.get(ALERTS).await?;
            match self.json {
                true => all
                    .alerts
                    .iter()
                    .try_for_each(|it| writeln!(out, "{}", serde_json::json!(it)))?,
                false => write!(out, "{}", table(&all.alerts, clock::now()))?,
            }
            if let Some(why) = all.delivery_problem {
                writeln!(
                    io::stderr(),
                    "WARNING: alerts do not reach the webhook {why}"
                )?;
            }
            Ok(())
        })
    }
}

fn table(alerts: &[Alert], now: Timestamp) -> String {
    let mut rows = vec![["ALERT", "SEVERITY", "OBJECT", "AGE", "MESSAGE"].map(str::to_owned)];
    rows.extend(alerts.iter().map(|alert| {
        let row = [
            alert.name.clone(),
            alert.severity.clone(),
            format!("{}/{}", alert.object_type, alert.object),
            age(now.duration_since(alert.since).as_secs()),
            alert.message.clone(),
        ];
        // A message may quote an engine or a task, which must not control the terminal.
        row.map(|cell| cell.replace(char::is_control, " "))
    }));
    aligned(&rows, &[0, 1, 2, 3, 4])
}
