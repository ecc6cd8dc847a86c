//! The client: `flotilla` without the manager, for Linux, macOS and Windows.

use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use flotilla_cli::{ClientCommand, OwnProgram, with_grouped_help};
use flotilla_model::admin_api::Build;

/// The main thread has only 1 MiB on Windows.
const STACK_BYTES: usize = 8 << 20;

/// The client for Flotilla, a cluster of Docker hosts that answers as one Docker Engine
#[derive(Debug, Parser)]
#[command(name = "flotilla", arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Client(Box<ClientCommand>),
    /// Print the version and the commit
    Version,
    #[command(hide = true, aliases = ["doctor", "recover", "restore"])]
    Serve {
        #[arg(allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

fn main() -> ExitCode {
    let thread = std::thread::Builder::new()
        .stack_size(STACK_BYTES)
        .spawn(run);
    match thread.map(std::thread::JoinHandle::join) {
        Ok(Ok(Ok(()))) => return ExitCode::SUCCESS,
        // If standard error is closed, nobody can read the message anyway.
        Ok(Ok(Err(error))) => drop(writeln!(io::stderr(), "flotilla: {error}")),
        Err(error) => drop(writeln!(io::stderr(), "flotilla: {error}")),
        Ok(Err(_panic)) => {}
    }
    ExitCode::FAILURE
}

fn run() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let build = Build::at(option_env!("FLOTILLA_COMMIT").unwrap_or_default());
    let version: &'static str = build.to_string().leak();
    let matches = with_grouped_help(Cli::command().version(version)).get_matches();
    match Cli::from_arg_matches(&matches)
        .unwrap_or_else(|error| error.exit())
        .command
    {
        Command::Client(command) => Ok(command.run(&OwnProgram {
            version: build.version,
            unit: None,
        })?),
        Command::Version => Ok(writeln!(io::stdout(), "flotilla {build}")?),
        Command::Serve { .. } => {
            Err("this is the client: run that command on a manager's host".into())
        }
    }
}
