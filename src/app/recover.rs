//! `flotilla recover`: forces a single-manager cluster after a loss of quorum.

use std::io::{self, BufRead as _, IsTerminal as _, Write};
use std::path::PathBuf;

use clap::Args;
use flotilla_peers::storage::recovery::{self, RecoveryPlan};

use crate::restore::{SUSPENSION, summarize};

/// The arguments of `flotilla recover`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Recover {
    /// Data directory of the surviving manager, which must be stopped
    #[arg(long, value_name = "DIR")]
    data: PathBuf,

    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,
}

const EXAMPLES: &str = "\
Use this only if the cluster has permanently lost quorum. If the other managers can be restarted, do that instead: it loses no data. If several managers survive, pick the one with the longest log; the command shows the last entry before it prompts.

Examples:
  Recover with this machine's manager:
    systemctl stop flotilla
    flotilla recover --data /var/lib/flotilla
    systemctl start flotilla
    flotilla manager confirm-restore";

impl Recover {
    /// Prints the consequences, prompts for confirmation and recovers.
    pub(crate) fn run(self, out: &mut dyn Write) -> anyhow::Result<()> {
        let data = std::path::absolute(&self.data)?;
        let survivor = recovery::inspect(&data)?;
        writeln!(out, "{}", plan(&survivor))?;
        if !self.yes && !is_confirmed(out)? {
            anyhow::bail!("nothing was changed");
        }
        let copy = survivor.force_new_cluster()?;
        let data = data.display();
        // The recovery has succeeded even if printing fails.
        let _ = write!(
            out,
            "This manager is the only one now. The previous log is in {}.\n\n\
             Start it:\n  \
             flotilla serve --data {data}\n\n\
             {SUSPENSION}\n\
             Then join other managers to it:\n  \
             flotilla manager token\n",
            copy.display()
        );
        Ok(())
    }
}

fn is_confirmed(out: &mut dyn Write) -> anyhow::Result<bool> {
    if !io::stdin().is_terminal() {
        anyhow::bail!("nothing was changed: use --yes to skip the confirmation");
    }
    write!(out, "Type `yes` to continue: ")?;
    out.flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(answer.trim() == "yes")
}

/// Describes the recovery and the data that may be lost.
fn plan(survivor: &RecoveryPlan) -> String {
    let others = survivor.others.iter().map(|(id, address)| {
        let address = address.as_deref().unwrap_or("no address");
        format!("  {id}  {address}\n")
    });
    let contents = &survivor.contents;
    format!(
        "\
Manager {} will be the only one of its cluster. These managers will be removed permanently:

{}
Do this only if most of them are permanently lost. One that still runs, or is started again, may act on the same
containers until this manager tells it that it was removed. To be a manager again, it needs an empty data directory.

The log of this manager goes up to entry {}, of {}:
{}.
Later changes that are not stored on the engines are lost: labels of nodes, settings, certificates and their
revocations, removals that wait for a lost host. Containers are not touched.
",
        survivor.manager,
        others.collect::<String>(),
        survivor.last,
        contents.until.strftime("%Y-%m-%d %H:%M:%S UTC"),
        summarize(contents),
    )
}
