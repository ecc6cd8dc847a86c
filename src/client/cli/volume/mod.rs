//! `flotilla volume`: backs up, replicates and moves volumes.

mod backups;
mod move_text;
mod moves;
mod protection;

use std::io::{self, Write};

use clap::{Args, Subcommand};
use flotilla_model::admin_api::VOLUMES;
use flotilla_model::files::paths;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;

pub use self::backups::repository_password;
use crate::address::Target;
use crate::command::{Error, with_client};
use crate::keywords::one_of;
use crate::node_table::aligned;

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
    /// List volumes with their standby copies, backups and problems
    #[command(visible_alias = "list")]
    Ls(Format),

    /// Set the backups and the standby copy of an existing volume
    ///
    /// The options replace the volume's com.flotilla.* labels of the same names. An empty value restores the label.
    Protect(protection::Protect),

    /// Show or set the repository for backups
    ///
    /// It has restic's format. The password comes from RESTIC_PASSWORD or a file. S3 needs AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY, and may need AWS_DEFAULT_REGION and HTTPS_PROXY.
    Repository(backups::SetRepository),

    /// Back up a volume now
    Backup {
        #[command(flatten)]
        name: Name,

        /// Accept that the volume's directory was replaced on its node
        #[arg(long)]
        force: bool,
    },

    /// List the backups of a volume, or the volumes that have backups
    Snapshots {
        /// Volume name, or the path of a project's data directory, such as ./data or shop:./data
        volume: Option<String>,

        #[command(flatten)]
        format: Format,
    },

    /// Restore a backup, by default into a new volume
    Restore(backups::Restore),

    /// Continue on the standby copy of a volume whose node is lost
    ///
    /// Writes since that copy are lost. The former data stays on its node as a superseded volume.
    Promote(protection::Promote),

    /// Move a volume and the containers that mount it to another node
    ///
    /// The containers are stopped while the data is copied and verified. Their dependencies move too: other volumes,
    /// and containers in the same network. On failure, they restart on the original node. A move to the volume's
    /// standby sends only the last changes.
    Move(moves::Move),
}

#[derive(Debug, Args)]
struct Name {
    /// Volume name, or the path of a project's data directory, such as ./data or shop:./data
    volume: String,
}

#[derive(Debug, Args)]
struct Format {
    /// Output format
    #[arg(long, value_name = "FORMAT", ignore_case = true, value_parser = one_of(["table", "json"]))]
    format: Option<String>,
}

const EXAMPLES: &str = "\
Examples:
  Keep a copy on another node, and continue there if the volume's node is lost:
    flotilla volume protect data --replica 10s --failover auto

  Back up to a directory of host3 every hour:
    flotilla volume repository host3:/srv/backups --create --password-file password.txt
    flotilla volume protect data --backup 1h

  Preview a move, then run it:
    flotilla volume move data host2 --dry-run
    flotilla volume move data host2

  Drain a node, including its volumes:
    flotilla node drain host1 --with-volumes --wait";

impl Volume {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        with_client(&self.target, async |client| {
            let slow = &client.with_long_timeout();
            match self.command {
                Command::Ls(format) => protection::list(client, &format, out).await,
                Command::Protect(request) => request.run(client, out).await,
                Command::Repository(request) => request.run(slow, out).await,
                Command::Backup { name, force } => {
                    backups::back_up(client, &name, force, out).await
                }
                Command::Snapshots { volume, format } => match volume {
                    Some(volume) => backups::list(slow, &Name { volume }, &format, out).await,
                    None => backups::list_volumes(slow, &format, out).await,
                },
                Command::Restore(request) => request.run(slow, out).await,
                Command::Promote(request) => request.run(slow, out).await,
                Command::Move(request) => request.run(client, out).await,
            }
        })
    }
}

impl Name {
    /// Returns the path of a request about the volume.
    fn path(&self, verb: &str) -> io::Result<String> {
        let name = match self.volume.starts_with(['.', '/']) {
            true => paths::clean(&std::path::absolute(&self.volume)?.to_string_lossy()),
            false => self.volume.clone(),
        };
        Ok(format!(
            "{VOLUMES}/{}/{verb}",
            utf8_percent_encode(&name, NON_ALPHANUMERIC)
        ))
    }
}

impl Format {
    fn print<T: Serialize, const N: usize>(
        &self,
        out: &mut dyn Write,
        items: &[T],
        header: [&str; N],
        row: impl Fn(&T) -> [String; N],
    ) -> io::Result<()> {
        if self.format.as_deref() == Some("json") {
            return writeln!(out, "{}", serde_json::to_string_pretty(items)?);
        }
        let rows: Vec<_> = [header.map(str::to_owned)]
            .into_iter()
            .chain(items.iter().map(row))
            .collect();
        write!(out, "{}", aligned(&rows, &Vec::from_iter(0..N)))
    }
}
