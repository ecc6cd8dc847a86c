//! `flotilla volume move`: moves a volume and its containers to another node.
//!
//! The manager runs the move in the background; the command only polls. Ctrl-C cancels the move.

use std::io::Write;
use std::time::Duration;

use clap::Args;
use flotilla_model::admin_api::{VOLUMES, VolumeMove, VolumeMoveRequest, VolumeMoveState};
use flotilla_runtime::clock;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::move_text::{progress, summary};
use crate::client::Client;
use crate::command::Error;
use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval between printed byte counts.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for the containers to start on their new node.
const START_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Args)]
pub(super) struct Move {
    /// Volume name, or NODE/NAME
    volume: String,

    /// Destination node
    #[arg(required_unless_present = "stop", conflicts_with = "stop")]
    node: Option<String>,

    /// Only show what would move, or why the node is unsuitable
    #[arg(long, conflicts_with_all = ["detach", "stop"])]
    dry_run: bool,

    /// Do not wait for the move to finish
    #[arg(short, long)]
    detach: bool,

    /// Cancel a move and restart its containers on the original node
    #[arg(long)]
    stop: bool,
}

impl Move {
    pub(super) async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let name = utf8_percent_encode(&self.volume, NON_ALPHANUMERIC);
        let path = format!("{VOLUMES}/{name}/move");
        let Some(node) = self.node else {
            client.delete(&path).await?;
            return watch(client, &path, out).await;
        };
        let request = VolumeMoveRequest {
            node,
            dry_run: self.dry_run,
        };
        let started: VolumeMove = client.post(&path, &request).await?;
        writeln!(out, "{}", summary(&started))?;
        if self.dry_run || self.detach {
            return Ok(());
        }
        let mut interrupts = crate::interrupts::catch()?;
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

/// Reports progress until the move ends. Fails if it was aborted.
async fn watch(client: &Client, path: &str, out: &mut dyn Write) -> Result<(), Error> {
    let out = &mut Progress::new("Moving volume".to_owned(), out);
    let mut last_printed = String::new();
    let mut next_report = clock::instant();
    let mut since_moved = None;
    loop {
        let status: VolumeMove = client.get(path).await?;
        let line = match status.state {
            VolumeMoveState::Failed => {
                return Err(Error::NotMoved {
                    volumes: status.volumes.join(", "),
                    node: status.from,
                    why: status.message,
                });
            }
            VolumeMoveState::Moved if status.waiting.is_empty() => {
                let volumes = status.volumes.join(", ");
                let node = status.to;
                writeln!(out, "moved: {volumes} is on {node}")?;
                if !status.message.is_empty() {
                    writeln!(out, "warning: {}", status.message)?;
                }
                return Ok(());
            }
            VolumeMoveState::Moved => {
                let since = *since_moved.get_or_insert_with(clock::instant);
                if clock::instant().duration_since(since) > START_TIMEOUT {
                    return Err(Error::NotRunning {
                        node: status.to,
                        containers: status.waiting.join(", "),
                    });
                }
                format!("{} starting on {}", status.waiting.join(", "), status.to)
            }
            VolumeMoveState::Returning => format!("aborted: {}", status.message),
            VolumeMoveState::Planned | VolumeMoveState::Copying => progress(&status),
        };
        out.set_status(line.clone());
        let is_number = line.starts_with(char::is_numeric);
        if line != last_printed && (!is_number || clock::instant() >= next_report) {
            writeln!(out, "{line}")?;
            last_printed = line;
            if is_number {
                next_report = clock::deadline(REPORT_INTERVAL);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
