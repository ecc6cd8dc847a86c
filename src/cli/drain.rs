//! `flotilla node drain` and `undrain`: has the containers of a node go elsewhere, and shows how far that is.
//!
//! The manager moves them whether anybody watches or not. Ctrl-C stops it.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use clap::Args;
use flotilla_model::Availability;
use flotilla_model::admin_api::{self, AskPlan, Loss, PLAN, Plan};
use tokio::signal::unix::{SignalKind, signal};

use crate::client::Client;
use crate::command::Error;
use crate::node::{drain, path, set_availability};
use crate::plan_text::text;
use crate::progress::Progress;

/// The pause between two looks at the node.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// The number of looks that must find nothing, since a move that was just decided has to show first.
const SEEN_TWICE: usize = 2;

#[derive(Debug, Args)]
pub(super) struct Drain {
    /// The node, by name or id
    node: String,

    /// Wait until nothing is left to leave, and show what leaves. Ctrl-C stops it: the node then takes containers again
    #[arg(short, long)]
    wait: bool,

    /// Stop what has no restart policy instead of waiting for its end
    #[arg(short, long)]
    force: bool,

    /// Move volumes too. Containers that mount them stop while their data is copied, one after the other
    #[arg(long)]
    with_volumes: bool,

    /// Only show what would leave, and what cannot
    #[arg(long, conflicts_with_all = ["wait", "force"])]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(super) struct Undrain {
    /// The node, by name or id
    node: String,
}

impl Drain {
    pub(super) async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        if self.dry_run {
            let plan = ask(client, &self.node, self.with_volumes).await?;
            write!(out, "{}", text(&plan, 0))?;
            return Ok(());
        }
        drain(client, &self.node, self.with_volumes).await?;
        if !self.wait && !self.force {
            writeln!(out, "{}", self.node)?;
            return Ok(());
        }
        let mut interrupts = signal(SignalKind::interrupt())?;
        let jobs = match self.force {
            true => Jobs::Stop,
            false => Jobs::Await,
        };
        tokio::select! {
            left = empty(client, &self.node, self.with_volumes, jobs, out) => left,
            _ = interrupts.recv() => {
                set_availability(client, &self.node, Availability::Active).await?;
                writeln!(out, "stopped: {} takes containers again", self.node)?;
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

/// What to do about containers that run and have no restart policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Jobs {
    Await,
    Stop,
    Leave,
}

/// Has everything leave a node that can, before the node is removed. Changes nothing if nothing can. Returns the availability that
/// the node has again if it is not removed.
pub(super) async fn before_removal(
    client: &Client,
    node: &str,
    out: &mut dyn Write,
) -> Result<Option<Availability>, Error> {
    let loss = ask(client, node, false).await?.loss.unwrap_or_default();
    if loss.movable.is_empty() {
        return Ok(None);
    }
    let known: admin_api::Node = client.get(&path(node)).await?;
    let before = known.spec.availability;
    let mut interrupts = signal(SignalKind::interrupt())?;
    drain(client, node, false).await?;
    tokio::select! {
        // The manager says what is left when it refuses the removal.
        _ = empty(client, node, false, Jobs::Leave, out) => Ok(Some(before)),
        _ = interrupts.recv() => {
            set_availability(client, node, before).await?;
            Err(Error::NotRemoved(node.to_owned()))
        }
    }
}

async fn ask(client: &Client, node: &str, with_volumes: bool) -> Result<Plan, Error> {
    let asked = AskPlan {
        lose: Some(node.to_owned()),
        drain: true,
        with_volumes,
        ..AskPlan::default()
    };
    Ok(client.post(PLAN, &asked).await?)
}

/// Waits until a drained node has nothing left that can leave or end. Fails if something stays.
async fn empty(
    client: &Client,
    node: &str,
    with_volumes: bool,
    jobs: Jobs,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let out = &mut Progress::new(format!("Draining {node}"), out);
    let mut leaving = BTreeMap::new();
    let mut told = String::new();
    let mut seen_empty = 0;
    loop {
        let loss = ask(client, node, with_volumes).await?;
        let loss = loss.loss.unwrap_or_default();
        let now = loss.movable.iter();
        let now: BTreeMap<_, _> = now
            .map(|one| (one.container.clone(), one.node.clone()))
            .collect();
        for (container, to) in leaving.iter().filter(|(name, _)| !now.contains_key(*name)) {
            writeln!(out, "{container} has left for {to}")?;
        }
        leaving = now;
        let running = loss.stranded.iter().filter(|one| one.is_job);
        let running: Vec<_> = running.filter(|_| jobs != Jobs::Leave).collect();
        out.set_status(format!("{} remaining", leaving.len() + running.len()));
        for job in running.iter().filter(|_| jobs == Jobs::Stop) {
            let stop = format!("/containers/{}/stop", job.container);
            client.tell(&stop).await?;
            writeln!(out, "{} was stopped", job.container)?;
        }
        let names: Vec<_> = running.iter().map(|job| job.container.as_str()).collect();
        let waits = match names.len() {
            0 => String::new(),
            _ => format!(
                "waiting for the end of {}: --force stops them",
                names.join(", ")
            ),
        };
        if jobs == Jobs::Await && waits != told {
            told = waits;
            writeln!(out, "{told}")?;
        }
        seen_empty = match leaving.is_empty() && running.is_empty() {
            true => seen_empty + 1,
            false => 0,
        };
        if seen_empty == SEEN_TWICE {
            return finished(node, &loss, out);
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

fn finished(node: &str, loss: &Loss, out: &mut dyn Write) -> Result<(), Error> {
    if loss.stranded.is_empty() {
        writeln!(out, "{node} has no containers to run any more")?;
        return Ok(());
    }
    let stay = loss.stranded.iter();
    let stay = stay.map(|one| format!("\n  {}: {}", one.container, one.why));
    Err(Error::NotDrained {
        node: node.to_owned(),
        why: stay.collect(),
    })
}
