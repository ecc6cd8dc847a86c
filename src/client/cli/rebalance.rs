//! `flotilla rebalance`: moves containers according to the placement strategy.
//!
//! Each request starts a few moves, so interrupting the command prevents further ones.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use clap::Args;
use flotilla_model::admin_api::{REBALANCE, Rebalance as RebalanceResponse, RebalanceRequest};

use crate::address::Target;
use crate::client::Client;
use crate::command::{Error, with_client};
use crate::progress::Progress;
use crate::rebalance_text::{finished, moves, plan};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The arguments of `flotilla rebalance`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Rebalance {
    /// Only show the planned moves and the resulting reservations
    #[arg(long)]
    dry_run: bool,

    /// Maximum number of moves; containers that must stay together count as one
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    max_moves: Option<u32>,

    #[command(flatten)]
    target: Target,
}

const EXAMPLES: &str = "\
Only containers that are rescheduled on node loss and have no volumes are moved. Each runs on its new node before
it stops on the old one. None moves within 10 minutes after its start or last move. Ctrl-C prevents further moves.

Examples:
  Preview the moves after adding a node:
    flotilla rebalance --dry-run

  Enable automatic rebalancing:
    flotilla settings rebalance=auto";

impl Rebalance {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        with_client(&self.target, async |client| {
            if self.dry_run {
                let path = match self.max_moves {
                    Some(count) => format!("{REBALANCE}?max-moves={count}"),
                    None => REBALANCE.to_owned(),
                };
                let planned: RebalanceResponse = client.get(&path).await?;
                write!(out, "{}", plan(&planned))?;
                return Ok(());
            }
            let mut interrupts = crate::interrupts::catch()?;
            tokio::select! {
                done = move_all(client, self.max_moves, out) => done,
                _ = interrupts.recv() => {
                    writeln!(out, "stopped: moves in progress will finish")?;
                    Ok(())
                }
            }
        })
    }
}

/// Requests moves until the cluster is balanced or no move would help.
async fn move_all(
    client: &Client,
    max_moves: Option<u32>,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let out = &mut Progress::new("Rebalancing".to_owned(), out);
    let mut started = 0;
    let mut moving = BTreeMap::new();
    let mut last_printed = String::new();
    loop {
        let rest = max_moves.map(|limit| limit.saturating_sub(started));
        let request = RebalanceRequest { max_moves: rest };
        let step: RebalanceResponse = client.post(REBALANCE, &request).await?;
        let now = step.moving.iter();
        let now: BTreeMap<_, _> = now
            .map(|one| (one.container.clone(), one.node.clone()))
            .collect();
        for (container, to) in moving.iter().filter(|(name, _)| !now.contains_key(*name)) {
            writeln!(out, "{container} runs on {to}")?;
        }
        moving = now;
        write!(out, "{}", moves(&step))?;
        started += u32::try_from(step.moves.len()).unwrap_or(u32::MAX);
        for one in &step.moves {
            let containers = one.containers.iter();
            moving.extend(containers.map(|container| (container.clone(), one.to.clone())));
        }
        out.set_status(format!(
            "moves started: {started}, containers moving: {}",
            moving.len()
        ));
        if moving.is_empty() {
            match (&step.not_now, step.wait_seconds) {
                (Some(why), None) => return Err(Error::RebalanceBlocked(why.clone())),
                (Some(why), Some(_)) if *why != last_printed => {
                    writeln!(out, "waiting: {why}")?;
                    last_printed.clone_from(why);
                }
                (Some(_), Some(_)) => {}
                (None, _) if rest == Some(0) => {
                    writeln!(
                        out,
                        "{started} moves were started, as many as --max-moves allows"
                    )?;
                    return Ok(());
                }
                (None, _) => {
                    write!(out, "{}", finished(&step))?;
                    return Ok(());
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
