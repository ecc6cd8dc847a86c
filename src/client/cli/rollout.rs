//! What `flotilla rollback` and `flotilla stack deploy` share: their options, the plan, and the wait for the outcome.
//!
//! **Invariant**: the exit code is 0 only if the manager has reported a success, even if nobody reads the output.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use clap::Args;
use flotilla_model::admin_api::{PROJECTS, ProjectRevision, RolloutPlan, RolloutStatus};
use flotilla_model::parse::read_duration;
use flotilla_runtime::clock;
use flotilla_transport::empty;
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;

use crate::connect::Managers;
use crate::files::upload::call;
use crate::node_table::aligned;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Long enough for an election, or for the restart of a manager.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The options of a rollout.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Only show what would change
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Continue even if some tasks seem not to fit
    #[arg(long)]
    force: bool,
    /// Fail after this time without progress [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) timeout: Option<u32>,
    /// Exit once the changes have begun. The cluster completes them
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    detach: Option<bool>,
    /// Do not show progress
    #[arg(short, long)]
    quiet: bool,
}

/// Returns the path of a request about a project or stack.
pub(crate) fn path(name: &str, rest: &str) -> String {
    format!(
        "{PROJECTS}/{}/{rest}",
        utf8_percent_encode(name, NON_ALPHANUMERIC)
    )
}

/// Prints warnings to standard error.
pub(crate) fn warn<'a>(warnings: impl IntoIterator<Item = &'a String>) {
    for warning in warnings {
        let _ = writeln!(io::stderr(), "WARNING: {warning}");
    }
}

impl Options {
    /// Prints a plan. Fails if some tasks would not fit.
    pub(crate) fn review(&self, plan: &RolloutPlan, out: &mut dyn Write) -> Result<()> {
        let rows = plan.changes.iter().map(|change| {
            [&change.action, &change.object, &change.detail]
                .map(|cell| cell.replace(char::is_control, " "))
        });
        write!(out, "{}", aligned(&Vec::from_iter(rows), &[0, 1, 2]))?;
        if plan.changes.is_empty() {
            writeln!(out, "Nothing changes")?;
        }
        warn(&plan.warnings);
        let obstacles = plan
            .changes
            .iter()
            .filter_map(|change| Some(format!("{}: {}", change.object, change.obstacle.as_ref()?)));
        let obstacles = Vec::from_iter(obstacles);
        ensure!(
            obstacles.is_empty() || self.force,
            "{}\nNothing was changed. To continue anyway, use --force",
            obstacles.join("\n")
        );
        warn(&obstacles);
        Ok(())
    }

    /// Waits for the outcome of a rollout that has begun, and prints its progress.
    pub(crate) async fn follow(
        &self,
        managers: &Managers,
        name: &str,
        plan: &RolloutPlan,
        out: &mut dyn Write,
    ) -> Result<()> {
        let Some(id) = plan.id.as_ref().filter(|_| self.detach != Some(true)) else {
            return Ok(());
        };
        let target = path(name, &format!("rollouts/{id}"));
        let mut shown = RolloutStatus::default();
        while !shown.done {
            let status = poll(managers, &target).await?;
            if !self.quiet {
                let _ = print_changes(&shown, &status, out);
            }
            shown = status;
        }
        if let Some(error) = shown.error {
            bail!(error);
        }
        // The cluster may keep no revisions.
        let revisions: Vec<ProjectRevision> = get(managers, &path(name, "revisions"))
            .await
            .unwrap_or_default();
        let name = name.rsplit('/').next().unwrap_or(name);
        let latest = revisions.last();
        let _ = writeln!(
            out,
            "{name} is deployed{}",
            latest.map_or_else(String::new, |latest| format!(
                " as revision {}",
                latest.number
            ))
        );
        Ok(())
    }
}

async fn poll(managers: &Managers, target: &str) -> Result<RolloutStatus> {
    let deadline = clock::deadline(OUTAGE_TIMEOUT);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match get(managers, target).await {
            Err(_) if clock::instant() < deadline => {}
            status => {
                return status.map_err(|error| {
                    error.context(
                        "the outcome is unknown, and the cluster continues without this command",
                    )
                });
            }
        }
    }
}

async fn get<T: DeserializeOwned>(managers: &Managers, target: &str) -> Result<T> {
    let body =
        tokio::time::timeout(OUTAGE_TIMEOUT, call(managers, Method::GET, target, empty())).await;
    Ok(serde_json::from_slice(
        &body.map_err(|_| anyhow!("the manager does not respond"))??,
    )?)
}

fn print_changes(
    before: &RolloutStatus,
    now: &RolloutStatus,
    out: &mut dyn Write,
) -> io::Result<()> {
    let none = BTreeMap::new();
    let mut shown = &before.services;
    if let Some(error) = now
        .error
        .as_ref()
        .filter(|_| before.error.is_none() && !now.done)
    {
        writeln!(
            out,
            "Rolling back: {}",
            error.lines().next().unwrap_or_default()
        )?;
        shown = &none;
    }
    let mut changed = now
        .services
        .iter()
        .filter(|(service, state)| shown.get(*service) != Some(state));
    changed.try_for_each(|(service, state)| {
        writeln!(
            out,
            "{service}: {}",
            state.lines().next().unwrap_or_default()
        )
    })
}

fn seconds(text: &str) -> Result<u32> {
    Ok(read_duration(text)?
        .as_secs()
        .try_into()
        .unwrap_or(u32::MAX))
}
