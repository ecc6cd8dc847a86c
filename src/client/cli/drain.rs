//! `flotilla node drain` and `undrain`.
//!
//! The manager drains the node in the background; the command only polls. Ctrl-C cancels the drain.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use clap::Args;
use flotilla_model::Availability;
use flotilla_model::admin_api::{self, Loss, PLAN, Plan, PlanRequest, State};

use crate::client::Client;
use crate::command::Error;
use crate::node::{drain, path, set_availability};
use crate::plan_text::text;
use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Consecutive empty polls that end the wait. One is not enough: a move that was just decided may not be visible yet.
const EMPTY_POLLS: usize = 2;

#[derive(Debug, Args)]
pub(super) struct Drain {
    /// Node name or ID
    node: String,

    /// Wait for the drain and show progress. Ctrl-C cancels it and reactivates the node
    #[arg(short, long)]
    wait: bool,

    /// Stop containers without a restart policy instead of waiting for them to exit
    #[arg(short, long)]
    force: bool,

    /// Also move volumes, one at a time. Their containers are stopped during the copy
    #[arg(long)]
    with_volumes: bool,

    /// Only show which containers would move and which cannot
    #[arg(long, conflicts_with_all = ["wait", "force"])]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(super) struct Undrain {
    /// Node name or ID
    node: String,
}

impl Drain {
    pub(super) async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        if self.dry_run {
            let plan = plan_drain(client, &self.node, self.with_volumes).await?;
            write!(out, "{}", text(&plan, 0))?;
            return Ok(());
        }
        drain(client, &self.node, self.with_volumes).await?;
        if !self.wait && !self.force {
            writeln!(out, "{}", self.node)?;
            return Ok(());
        }
        let mut interrupts = crate::interrupts::catch()?;
        let jobs = match self.force {
            true => Jobs::Stop,
            false => Jobs::Await,
        };
        tokio::select! {
            result = wait_until_drained(client, &self.node, self.with_volumes, jobs, out) => result,
            _ = interrupts.recv() => {
                set_availability(client, &self.node, Availability::Active).await?;
                writeln!(out, "stopped: {} accepts containers again", self.node)?;
                Ok(())
            }
        }
    }
}

impl Undrain {
    pub(super) async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        set_availability(client, &self.node, Availability::Active).await?;
        writeln!(out, "{}", self.node)?;
        Ok(())
    }
}

/// How to handle running containers without a restart policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Jobs {
    Await,
    Stop,
    Leave,
}

/// Drains a node before removal, unless its containers would all stay. Returns the availability to restore if removal fails.
pub(super) async fn before_removal(
    client: &Client,
    node: &str,
    out: &mut dyn Write,
) -> Result<Option<Availability>, Error> {
    let loss = plan_drain(client, node, false)
        .await?
        .loss
        .unwrap_or_default();
    let known: admin_api::Node = client.get(&path(node)).await?;
    // The plan leaves out the tasks of global services, which a drain stops.
    let may_have_tasks = loss.stranded.is_empty() && known.status.state == State::Ready;
    if loss.movable.is_empty() && !(may_have_tasks && known.running > 0) {
        return Ok(None);
    }
    let before = known.spec.availability;
    let mut interrupts = crate::interrupts::catch()?;
    drain(client, node, false).await?;
    tokio::select! {
        // The manager lists the remaining containers when it rejects the removal.
        _ = wait_until_drained(client, node, false, Jobs::Leave, out) => Ok(Some(before)),
        _ = interrupts.recv() => {
            set_availability(client, node, before).await?;
            Err(Error::NotRemoved(node.to_owned()))
        }
    }
}

pub(super) async fn plan_drain(
    client: &Client,
    node: &str,
    with_volumes: bool,
) -> Result<Plan, Error> {
    let request = PlanRequest {
        lose: Some(node.to_owned()),
        drain: true,
        with_volumes,
        ..PlanRequest::default()
    };
    Ok(client.post(PLAN, &request).await?)
}

/// Waits until no container on the node can still move or exit. Fails if any remain.
pub(super) async fn wait_until_drained(
    client: &Client,
    node: &str,
    with_volumes: bool,
    jobs: Jobs,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let out = &mut Progress::new(format!("Draining {node}"), out);
    let mut leaving = BTreeMap::new();
    let mut last_printed = String::new();
    let mut empty_polls = 0;
    loop {
        let loss = plan_drain(client, node, with_volumes).await?;
        let loss = loss.loss.unwrap_or_default();
        let now = loss.movable.iter();
        let now: BTreeMap<_, _> = now
            .map(|one| (one.container.clone(), one.node.clone()))
            .collect();
        for (container, to) in leaving.iter().filter(|(name, _)| !now.contains_key(*name)) {
            writeln!(out, "{container} moved to {to}")?;
        }
        leaving = now;
        let running = loss.stranded.iter().filter(|one| one.is_job);
        let running: Vec<_> = running.filter(|_| jobs != Jobs::Leave).collect();
        out.set_status(format!("{} remaining", leaving.len() + running.len()));
        for job in running.iter().filter(|_| jobs == Jobs::Stop) {
            let stop = format!("/containers/{}/stop", job.container);
            client.post_empty(&stop).await?;
            writeln!(out, "{} was stopped", job.container)?;
        }
        let names: Vec<_> = running.iter().map(|job| job.container.as_str()).collect();
        let waits = match names.len() {
            0 => String::new(),
            _ => format!(
                "waiting for {} to exit: --force stops them",
                names.join(", ")
            ),
        };
        if jobs == Jobs::Await && waits != last_printed {
            last_printed = waits;
            writeln!(out, "{last_printed}")?;
        }
        empty_polls = match leaving.is_empty() && running.is_empty() {
            true => empty_polls + 1,
            false => 0,
        };
        if empty_polls == EMPTY_POLLS {
            return finished(node, &loss, out);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn finished(node: &str, loss: &Loss, out: &mut dyn Write) -> Result<(), Error> {
    if loss.stranded.is_empty() {
        writeln!(out, "{node} is drained")?;
        return Ok(());
    }
    let stay = loss.stranded.iter();
    let stay = stay.map(|one| format!("\n  {}: {}", one.container, one.why));
    Err(Error::NotDrained {
        node: node.to_owned(),
        why: stay.collect(),
    })
}
