//! `flotilla audit`: shows the audit log of all managers.

use std::io::{self, Write};

use api_compat::go::timestamp;
use api_compat::protocol::query::Query;
use clap::Args;
use flotilla_model::admin_api::{AUDIT, AuditEntry, AuditLog};
use flotilla_runtime::clock;
use jiff::Timestamp;

use crate::address::Target;
use crate::command::{Error, with_client};
use crate::node_table::aligned;

/// The arguments of `flotilla audit`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Audit {
    /// Show entries from this time on: a duration such as 2h or 7d, a date, or a timestamp
    #[arg(long, value_name = "TIME", value_parser = time)]
    since: Option<Timestamp>,

    /// Show entries before this time
    #[arg(long, value_name = "TIME", value_parser = time)]
    until: Option<Timestamp>,

    /// Show the entries of this client
    #[arg(long, value_name = "NAME")]
    user: Option<String>,

    /// Number of newest entries, up to 10000 [default: 1000]
    #[arg(long, value_name = "NUMBER")]
    limit: Option<u32>,

    /// Print one JSON object per entry
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    target: Target,
}

const EXAMPLES: &str = "\
The command fails, after it has printed the entries, if a manager's log was altered or is unavailable.

Examples:
  Show what a client did today:
    flotilla audit --since 24h --user shop-ci";

impl Audit {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let unix =
            |time: Timestamp| format!("{}.{:09}", time.as_second(), time.subsec_nanosecond());
        let mut query = Query::default();
        for (name, value) in [
            ("since", self.since.map(unix)),
            ("until", self.until.map(unix)),
            ("user", self.user),
            ("limit", self.limit.map(|it| it.to_string())),
        ] {
            if let Some(value) = value {
                query.set(name, &value);
            }
        }
        with_client(&self.target, async |client| {
            let log: AuditLog = client.get(&format!("{AUDIT}?{}", query.encode())).await?;
            match self.json {
                true => log
                    .entries
                    .iter()
                    .try_for_each(|entry| writeln!(out, "{}", serde_json::json!(entry)))?,
                false => write!(out, "{}", table(&log.entries))?,
            }
            if log.omitted > 0 {
                writeln!(
                    io::stderr(),
                    "{} older entries are not shown: use --until or --limit",
                    log.omitted
                )?;
            }
            match log.problems.is_empty() {
                true => Ok(()),
                false => Err(io::Error::other(log.problems.join("\n")).into()),
            }
        })
    }
}

/// An invalid value of `--since` or `--until`.
#[derive(Debug, thiserror::Error)]
#[error("expected a duration such as 2h, a date such as 2026-01-31, or a timestamp")]
struct BadTime;

fn time(text: &str) -> Result<Timestamp, BadTime> {
    let text = text.trim();
    let now = clock::now();
    let ago = || {
        now.checked_sub(flotilla_model::parse::read_duration(text).ok()?)
            .ok()
    };
    let time = timestamp::parse(text, now).ok().flatten().or_else(ago);
    time.ok_or(BadTime)
}

fn table(entries: &[AuditEntry]) -> String {
    let mut rows = vec![["TIME", "USER", "ROLE", "ACTION", "OBJECT", "VERDICT"].map(str::to_owned)];
    rows.extend(entries.iter().map(|entry| {
        let role = entry.team.as_ref().map_or_else(
            || entry.role.to_string(),
            |team| format!("{} ({team})", entry.role),
        );
        let verdict = match (&*entry.reason, entry.status.filter(|status| *status >= 400)) {
            ("", None) => entry.verdict.name().to_owned(),
            ("", Some(status)) => format!("{} ({status})", entry.verdict.name()),
            (reason, _) => format!("{}: {reason}", entry.verdict.name()),
        };
        let row = [
            format!("{:.0}", entry.time),
            entry.user.clone(),
            role,
            entry.action.clone(),
            object(entry),
            verdict,
        ];
        // Clients choose these texts, and must not forge a line or control the terminal.
        row.map(|cell| cell.replace(char::is_control, "\u{fffd}"))
    }));
    aligned(&rows, &[0, 1, 2, 3, 4, 5])
}

/// Formats the object as the client named it, followed by its name or ID and by the details.
fn object(entry: &AuditEntry) -> String {
    let mut words: Vec<_> = entry.object.split(' ').map(short_id).collect();
    for word in [&entry.object_name, &entry.object_id] {
        let word = short_id(word.trim_start_matches("sha256:"));
        if !words.contains(&word) {
            words.push(word);
        }
    }
    words.push(&entry.details);
    words.retain(|word| !word.is_empty());
    words.join(" ")
}

fn short_id(word: &str) -> &str {
    match word.len() == 64 && word.bytes().all(|it| it.is_ascii_hexdigit()) {
        true => &word[..12],
        false => word,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_stays_on_one_line() {
        let entry = serde_json::json!({
            "Time": "2026-01-31T10:00:00.5Z", "Manager": "m", "User": "ci", "Role": "deployer", "Team": "shop",
            "Action": "container.start", "Object": format!("a\n\u{1b}b {}", "f".repeat(64)), "Verdict": "failed", "Status": 404,
        });
        let table = table(&[serde_json::from_value(entry).unwrap()]);
        let row = "2026-01-31T10:00:00Z   ci     deployer (shop)   container.start   a\u{fffd}\u{fffd}b ffffffffffff   failed (404)";
        assert_eq!(table.lines().skip(1).collect::<Vec<_>>(), [row]);
    }

    #[test]
    fn times_may_be_durations_or_dates() {
        let days = clock::now()
            .duration_since(time("7d").unwrap())
            .as_secs_f64()
            / 86_400.0;
        assert_eq!(days.round(), 7.0);
        assert_eq!(
            time("2026-01-31T10:00:00Z").unwrap().as_second(),
            1_769_853_600
        );
        assert!(time("soon").is_err());
    }
}
