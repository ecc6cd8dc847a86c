//! The `flotilla` program: parses the command line and the settings, and wires a manager together.

pub mod config;

mod command_line;
mod completions;
mod doctor;
mod manager;
mod recover;
#[cfg(test)]
mod reference;
mod restore;
mod serve;
mod switch_image;
mod systemd;

use std::io::{self, IsTerminal as _, Write as _};
use std::process::ExitCode;

use flotilla_cli::OwnProgram;
use flotilla_model::admin_api::Build;
use flotilla_model::files::READER_COMMAND;
use tracing_subscriber::EnvFilter;

use crate::config::{Config, Log, LogFormat};
use command_line::{Cli, Command};

pub use switch_image::built_in_switch_image;

/// Runs the command given on the command line. `commit` is the one that was built, or empty.
///
/// It is neither generic nor `async`, so that none of the program is compiled again in the binary crate.
pub fn main(commit: &str) -> ExitCode {
    // Partly filled huge pages waste memory, and those that exist before this call stay. It fails harmlessly on kernels
    // without them.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let build = Build::at(commit);
    // Only a manager runs this command, so it is in neither the help nor the completions.
    let result = match std::env::args_os()
        .nth(1)
        .is_some_and(|it| it == READER_COMMAND)
    {
        true => flotilla_cli::read_for_local_client(),
        false => run(Cli::parse_for(&build).command, build),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // If standard error is closed, nobody can read the message anyway.
            let _ = writeln!(io::stderr(), "flotilla: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command, build: Build) -> anyhow::Result<()> {
    match command {
        Command::Serve(flags) => serve(flags.resolve()?, build),
        Command::Client(command) => command.run(&OwnProgram {
            version: build.version,
            unit: Some(include_str!("packaging/flotilla.service")),
        }),
        Command::Restore(args) => args.run(&mut io::stdout().lock()),
        Command::Recover(args) => args.run(&mut io::stdout().lock()),
        Command::Doctor(args) => args.run(&mut io::stdout().lock()),
        Command::Completions(args) => args.run(&mut io::stdout().lock()).map_err(Into::into),
        Command::Version => writeln!(io::stdout(), "flotilla {build}").map_err(Into::into),
    }
}

fn serve(config: Config, build: Build) -> anyhow::Result<()> {
    log_to_stderr(&config.log)?;
    config.apply_ssh_config();
    for warning in &config.warnings {
        tracing::warn!(%warning, "a setting is ignored");
    }
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| anyhow::anyhow!("cannot start the runtime: {error}"))?
        .block_on(manager::run(config, build))
        .map_err(Into::into)
}

fn log_to_stderr(log: &Log) -> anyhow::Result<()> {
    let filter = EnvFilter::builder().parse(&log.filter)?;
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(io::stderr().is_terminal())
        .with_writer(io::stderr);
    match log.format {
        LogFormat::Text => lines.try_init(),
        LogFormat::Json => lines.json().try_init(),
    }
    .map_err(|error| anyhow::anyhow!("cannot start the log: {error}"))
}
