//! `flotilla rollback`: restores a revision of a Compose project or a stack.

use std::io::Write;

use clap::Args;
use flotilla_model::admin_api::{RollbackRequest, RolloutPlan};

use crate::client::Client;
use crate::command::with_client;
use crate::rollout::{Options, path};
use crate::{Error, Target};

/// The arguments of `flotilla rollback`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Rollback {
    /// Name of the project or stack. If both exist, use project/NAME or stack/NAME
    name: String,
    /// Number from `flotilla history` [default: the revision before the current state]
    revision: Option<u64>,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    target: Target,
}

const EXAMPLES: &str = "\
Examples:
  See what going back to revision 3 would change. Volumes and migrations are never rolled back:
    flotilla rollback shop 3 --dry-run";

impl Rollback {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        with_client(&self.target, async |client| {
            Box::pin(self.restore(client, out))
                .await
                .map_err(Error::Failed)
        })
    }

    async fn restore(&self, client: &Client, out: &mut dyn Write) -> anyhow::Result<()> {
        let target = path(&self.name, "rollback");
        let options = &self.options;
        let request = |revision, dry_run| RollbackRequest {
            revision,
            dry_run,
            timeout_seconds: options.timeout,
        };
        let plan: RolloutPlan = client.post(&target, &request(self.revision, true)).await?;
        writeln!(
            out,
            "To restore revision {}:",
            plan.restores.unwrap_or_default()
        )?;
        options.review(&plan, out)?;
        if options.dry_run || plan.changes.is_empty() {
            return Ok(());
        }
        let managers = client.managers().await?;
        let begun = client.post(&target, &request(plan.restores, false)).await?;
        options.follow(&managers, &self.name, &begun, out).await
    }
}
