//! `flotilla owner`: gives objects another owner.

use std::io::Write;

use clap::{Args, Subcommand};
use flotilla_model::admin_api::{Assignment, OWNERS, OwnerRequest};

use crate::address::Target;
use crate::command::{Error, with_client};

/// The arguments of `flotilla owner`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Owner {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Give objects to a team
    Set {
        /// Team name
        team: String,
        #[command(flatten)]
        objects: Objects,
    },
    /// Take objects from their team, so that they belong to the admins
    Unset(Objects),
}

#[derive(Debug, Args)]
struct Objects {
    /// Objects of the kind container, service, network, volume, secret or config, or all those of a project or stack
    #[arg(required = true, value_name = "KIND/NAME")]
    objects: Vec<String>,
}

const EXAMPLES: &str = "\
Either all objects change, or none. `docker inspect` shows an object's team.

Examples:
  Hand a Compose project and an external volume to a team:
    flotilla owner set shop project/web volume/uploads

  Take a stack back:
    flotilla owner unset stack/web";

impl Owner {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let (team, Objects { objects }) = match self.command {
            Command::Set { team, objects } => (Some(team), objects),
            Command::Unset(objects) => (None, objects),
        };
        with_client(&self.target, async |client| {
            let changed: Assignment = client.post(OWNERS, &OwnerRequest { team, objects }).await?;
            for warning in &changed.warnings {
                writeln!(std::io::stderr(), "WARNING: {warning}")?;
            }
            Ok(changed
                .objects
                .iter()
                .try_for_each(|object| writeln!(out, "{object}"))?)
        })
    }
}
