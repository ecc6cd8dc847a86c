//! `flotilla user`: gives roles to the accounts on the managers' hosts.

use std::io::Write;

use clap::{Args, Subcommand};
use flotilla_model::admin_api::{self, ClientRole, USERS, UserRequest};

use crate::address::Target;
use crate::command::{Error, delete_each, with_client};
use crate::node_table::aligned;

/// The arguments of `flotilla user`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct User {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Give a Unix account a role, or change its role
    Add(Add),
    /// List users
    #[command(visible_alias = "list")]
    Ls {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Refuse these accounts from now on, and disconnect them
    #[command(visible_alias = "remove")]
    Rm {
        /// Account names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
struct Add {
    /// Name of the account on the managers' hosts
    name: String,
    /// Role: admin, operator, viewer, discovery or deployer
    #[arg(long)]
    role: ClientRole,
    /// Limit the user to this team's objects; a deployer needs one [default: the user's current team]
    #[arg(long)]
    team: Option<String>,
    /// Do not limit the user to the current team any longer
    #[arg(long, conflicts_with = "team")]
    no_team: bool,
}

const EXAMPLES: &str = "\
The account must be able to open the manager's socket: with the package, add it to the group flotilla.
Once there is a user, all other accounts but root are refused. The account that adds the first user becomes an admin.

Examples:
  Let alice deploy with `docker -H ssh://alice@manager/run/flotilla.sock`:
    flotilla user add alice --role deployer --team shop";

impl User {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        with_client(&self.target, async |client| match self.command {
            Command::Add(add) => {
                let request = UserRequest {
                    name: add.name,
                    role: add.role,
                    team: add.team.or(add.no_team.then(String::new)),
                };
                let user: admin_api::User = client.post(USERS, &request).await?;
                for warning in &user.warnings {
                    writeln!(std::io::stderr(), "WARNING: {warning}")?;
                }
                let team = user
                    .team
                    .map_or_else(String::new, |team| format!(", team {team}"));
                Ok(writeln!(
                    out,
                    "{} (role {}{team})",
                    user.name, request.role
                )?)
            }
            Command::Ls { json } => {
                let users: Vec<admin_api::User> = client.get(USERS).await?;
                if json {
                    return Ok(writeln!(out, "{:#}", serde_json::json!(users))?);
                }
                Ok(write!(out, "{}", table(&users))?)
            }
            Command::Rm { names } => delete_each(client, USERS, &names, out).await,
        })
    }
}

fn table(users: &[admin_api::User]) -> String {
    let mut rows = vec![["NAME", "ROLE", "TEAM"].map(str::to_owned)];
    rows.extend(users.iter().map(|user| {
        [
            user.name.clone(),
            user.role.map_or("removed", ClientRole::name).to_owned(),
            user.team.clone().unwrap_or_default(),
        ]
    }));
    aligned(&rows, &[0, 1, 2])
}
