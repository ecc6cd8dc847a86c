//! `flotilla team`: manages teams.

use std::io::Write;

use clap::{Args, Subcommand};
use flotilla_model::admin_api::{self, TEAMS, TeamRequest};
use flotilla_model::parse::{read_cpus, read_size_or_zero};
use flotilla_model::resources::Kind;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::address::Target;
use crate::command::{Error, delete_each, with_client};
use crate::node_table::aligned;

/// The arguments of `flotilla team`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Team {
    #[command(flatten)]
    target: Target,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a team
    Create(Options),
    /// Change a team, and list the objects that still use a withdrawn grant
    Update(Update),
    /// List teams and what they use
    #[command(visible_alias = "list")]
    Ls {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove teams that own nothing, with their users and certificates
    #[command(visible_alias = "remove")]
    Rm {
        /// Team names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
struct Options {
    /// Team name
    name: String,

    /// CPU quota: the most that its containers' limits may add up to; 0 for none
    #[arg(long, value_name = "NUMBER", value_parser = read_cpus)]
    cpus: Option<u64>,

    /// Memory quota, such as 8g; 0 for none
    #[arg(long, value_name = "SIZE", value_parser = read_size_or_zero)]
    memory: Option<u64>,

    /// CPU limit of a container that sets none, if the team has a CPU quota [default: 0.5]
    #[arg(long, value_name = "NUMBER", value_parser = read_cpus)]
    default_cpus: Option<u64>,

    /// Memory limit of a container that sets none [default: 512m]
    #[arg(long, value_name = "SIZE", value_parser = read_size_or_zero)]
    default_memory: Option<u64>,

    /// Default and highest number of processes in a container [default: 4096]
    #[arg(long, value_name = "NUMBER")]
    pids_limit: Option<u64>,

    /// Placement constraint for all its containers, such as node.labels.team==shop
    #[arg(long, value_name = "RULE")]
    constraint: Vec<String>,

    /// Grant an exception: bind:PATH, bind:PATH/*, bind-ro:PATH, cap:NAME, ports:FIRST[-LAST], route:DOMAIN, registry:HOST,
    /// image:NAME, network:NAME, subnets, traefik, builder:ENGINE or builds
    #[arg(long, value_name = "GRANT")]
    allow: Vec<String>,
}

#[derive(Debug, Args)]
struct Update {
    #[command(flatten)]
    options: Options,

    /// Remove a constraint
    #[arg(long, value_name = "RULE")]
    constraint_rm: Vec<String>,

    /// Withdraw a grant
    #[arg(long, value_name = "GRANT")]
    allow_rm: Vec<String>,
}

const EXAMPLES: &str = "\
Examples:
  Create a team with a quota, and a certificate for its pipeline:
    flotilla team create shop --cpus 4 --memory 8g
    flotilla client-cert shop-ci --role deployer --team shop

  Let it pull from a private registry and serve a domain:
    flotilla team update shop --allow registry:registry.example.com --allow route:shop.example.com";

impl Team {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let path = |name: &str| format!("{TEAMS}/{}", utf8_percent_encode(name, NON_ALPHANUMERIC));
        with_client(&self.target, async |client| match self.command {
            Command::Create(options) => {
                print_changed(&client.post(TEAMS, &options.request()).await?, out)
            }
            Command::Update(Update {
                options,
                constraint_rm,
                allow_rm,
            }) => {
                let path = format!("{}/update", path(&options.name));
                let request = TeamRequest {
                    remove_constraints: constraint_rm,
                    remove_grants: allow_rm,
                    ..options.request()
                };
                print_changed(&client.post(&path, &request).await?, out)
            }
            Command::Ls { json } => {
                let teams: Vec<admin_api::Team> = client.get(TEAMS).await?;
                match json {
                    true => Ok(writeln!(out, "{:#}", serde_json::json!(teams))?),
                    false => Ok(write!(out, "{}", table(&teams))?),
                }
            }
            Command::Rm { names } => delete_each(client, TEAMS, &names, out).await,
        })
    }
}

impl Options {
    fn request(self) -> TeamRequest {
        TeamRequest {
            name: self.name,
            cpu_nanos: self.cpus,
            memory_bytes: self.memory,
            default_cpu_nanos: self.default_cpus,
            default_memory_bytes: self.default_memory,
            pids_limit: self.pids_limit,
            add_constraints: self.constraint,
            add_grants: self.allow,
            ..TeamRequest::default()
        }
    }
}

fn print_changed(team: &admin_api::Team, out: &mut dyn Write) -> Result<(), Error> {
    for warning in &team.warnings {
        writeln!(std::io::stderr(), "WARNING: {warning}")?;
    }
    Ok(writeln!(out, "{}", team.name)?)
}

fn table(teams: &[admin_api::Team]) -> String {
    let usage = |kind: Kind, used, quota| match quota {
        0 => kind.amount(used),
        _ => format!("{} / {}", kind.amount(used), kind.amount(quota)),
    };
    let mut rows = vec![["NAME", "CPUS", "MEMORY", "CONSTRAINTS", "GRANTS"].map(str::to_owned)];
    rows.extend(teams.iter().map(|team| {
        [
            team.name.clone(),
            usage(Kind::Cpu, team.used_cpu_nanos, team.cpu_nanos),
            usage(Kind::Memory, team.used_memory_bytes, team.memory_bytes),
            team.constraints.join(", "),
            team.grants.join(", "),
        ]
    }));
    aligned(&rows, &[0, 1, 2, 3, 4])
}
