//! `flotilla volume move`: brings a volume to another node, with the containers that mount it, and shows how far that is.
//!
//! The manager goes on whether anybody watches or not. Ctrl-C gives the move up.

use std::io::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use flotilla_model::admin_api::{AskVolumeMove, VOLUMES, VolumeMove, VolumeMoveState};
use flotilla_runtime::clock;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::signal::unix::{SignalKind, signal};

use crate::address::Target;
use crate::client::Client;
use crate::command::{Error, ask};
use crate::progress::Progress;
use crate::volume_text::{beginning, progress};

/// The pause between two looks at the move.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// The pause between two lines about copied bytes.
const TELL_AGAIN: Duration = Duration::from_secs(5);
/// The longest time for which the command waits until the containers run on their new node.
const UNTIL_RUNNING: Duration = Duration::from_secs(120);

/// The arguments of `flotilla volume`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Volume {
    #[command(flatten)]
    target: Target,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Move a volume to another node, with the containers that mount it
    ///
    /// The containers stop, the data is copied and compared, and they run again on the other node. What they cannot be
    /// without goes along: other volumes, and containers in the same network. If anything fails, they run again where
    /// they were.
    Move(Move),
}

#[derive(Debug, Args)]
struct Move {
    /// The volume, by name or as NODE/NAME
    volume: String,

    /// The node that gets it
    #[arg(required_unless_present = "stop", conflicts_with = "stop")]
    node: Option<String>,

    /// Only show what would go along, or why the node cannot have it
    #[arg(long, conflicts_with_all = ["detach", "stop"])]
    dry_run: bool,

    /// Do not wait for the end
    #[arg(short, long)]
    detach: bool,

    /// Give up a move: its containers run again where they were
    #[arg(long)]
    stop: bool,
}

const EXAMPLES: &str = "\
Examples:
  See what would go along with a volume, then move it:
    flotilla volume move data host2 --dry-run
    flotilla volume move data host2

  Move everything away from a node, data too:
    flotilla node drain host1 --with-volumes --wait";

impl Volume {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let Command::Move(asked) = self.command;
        ask(&self.target, async |client| asked.run(client, out).await)
    }
}

impl Move {
    async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let name = utf8_percent_encode(&self.volume, NON_ALPHANUMERIC);
        let path = format!("{VOLUMES}/{name}/move");
        let Some(node) = self.node else {
            client.delete(&path).await?;
            return watch(client, &path, out).await;
        };
        let asked = AskVolumeMove {
            node,
            dry_run: self.dry_run,
        };
        let begun: VolumeMove = client.post(&path, &asked).await?;
        writeln!(out, "{}", beginning(&begun))?;
        if self.dry_run || self.detach {
            return Ok(());
        }
        let mut interrupts = signal(SignalKind::interrupt())?;
        let done = tokio::select! {
            done = watch(client, &path, out) => Some(done),
            _ = interrupts.recv() => None,
        };
        match done {
            Some(done) => done,
            None => {
                client.delete(&path).await?;
                watch(client, &path, out).await
            }
        }
    }
}

/// Shows a move until it is over. Fails if it was given up.
async fn watch(client: &Client, path: &str, out: &mut dyn Write) -> Result<(), Error> {
    let out = &mut Progress::new("Moving volume".to_owned(), out);
    let mut told = String::new();
    let mut tell_bytes = clock::instant();
    let mut since_moved = None;
    loop {
        let now: VolumeMove = client.get(path).await?;
        let line = match now.state {
            VolumeMoveState::Failed => {
                return Err(Error::NotMoved {
                    volumes: now.volumes.join(", "),
                    node: now.from,
                    why: now.message,
                });
            }
            VolumeMoveState::Moved if now.waiting.is_empty() => {
                let (volumes, node) = (now.volumes.join(", "), now.to);
                writeln!(out, "moved: {volumes} is on {node}")?;
                return Ok(());
            }
            VolumeMoveState::Moved => {
                let since = *since_moved.get_or_insert_with(clock::instant);
                if clock::instant().duration_since(since) > UNTIL_RUNNING {
                    return Err(Error::NotRunning {
                        node: now.to,
                        containers: now.waiting.join(", "),
                    });
                }
                format!("{} start on {}", now.waiting.join(", "), now.to)
            }
            VolumeMoveState::Returning => format!("given up: {}", now.message),
            VolumeMoveState::Planned | VolumeMoveState::Copying => progress(&now),
        };
        out.set_status(line.clone());
        let is_number = line.starts_with(char::is_numeric);
        if line != told && (!is_number || clock::instant() >= tell_bytes) {
            writeln!(out, "{line}")?;
            told = line;
            if is_number {
                tell_bytes = clock::deadline(TELL_AGAIN);
            }
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}
