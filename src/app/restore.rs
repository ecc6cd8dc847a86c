//! `flotilla restore`: creates a data directory from a backup.

use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use flotilla_cli::{Environment, repository_password};
use flotilla_model::parse::pluralize;
use flotilla_peers::storage::recovery::{self, Contents};

/// The arguments of `flotilla restore`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Restore {
    /// File written by `flotilla backup`, or the state from the backup repository, which needs RESTIC_PASSWORD
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Data directory to create. It must not contain a Raft log
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
}

const EXAMPLES: &str = "\
Use this only if all managers are lost; none of them may ever run again. It restores nodes, names, networks,
volumes, settings and certificates. Objects created after the backup are discovered on the engines.

Examples:
  Restore on a new machine:
    flotilla restore /root/flotilla-2027-01-31 --data /var/lib/flotilla
    systemctl start flotilla
    flotilla manager confirm-restore";

/// The last step of a restore or a recovery.
pub(super) const SUSPENSION: &str = "\
Certificates, accounts other than root, and grants are suspended, because they may have been withdrawn since.
Once the manager runs, review and confirm them on this host:
  flotilla manager confirm-restore
";

impl Restore {
    /// Restores the backup and prints a summary.
    pub(crate) fn run(self, out: &mut dyn Write) -> anyhow::Result<()> {
        let data = std::path::absolute(&self.data)?;
        let password = repository_password(None, &Environment::of_this_process())?;
        let contents = recovery::restore_with_password(&self.file, &data, password.as_deref())?;
        let data = data.display();
        // The restore has succeeded even if printing fails.
        let _ = write!(
            out,
            "{data} has the cluster as it was at {}: {}.\n\n\
             Make sure that no other manager of this cluster runs or will run again, and start this one:\n  \
             flotilla serve --data {data}\n\n{SUSPENSION}",
            contents.until.strftime("%Y-%m-%d %H:%M:%S UTC"),
            summarize(&contents),
        );
        Ok(())
    }
}

/// Formats the object counts.
pub(super) fn summarize(contents: &Contents) -> String {
    [
        pluralize(contents.nodes, "node"),
        pluralize(contents.containers, "container"),
        pluralize(contents.networks, "network"),
        pluralize(contents.volumes, "volume"),
    ]
    .join(", ")
}
