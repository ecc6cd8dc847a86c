//! The subcommands of `flotilla`.

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use flotilla_cli::{ClientCommand, with_grouped_help};
use flotilla_model::admin_api::Build;

use crate::completions::Completions;
use crate::doctor::Doctor;
use crate::recover::Recover;
use crate::restore::Restore;
use crate::serve::Serve;

/// A cluster of Docker hosts that answers as one Docker Engine
///
/// Point Flotilla at your engines and your Docker client at Flotilla: `docker run`, `docker compose` and the SDKs then
/// work across all hosts. `docker swarm init` enables services and stacks.
#[derive(Debug, Parser)]
#[command(name = "flotilla", version, after_help = EXAMPLES, arg_required_else_help = true)]
pub(crate) struct Cli {
    /// The command to run.
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Parses the program's arguments, or exits. `--version` prints `build`.
    pub(crate) fn parse_for(build: &Build) -> Self {
        let version: &'static str = build.to_string().leak();
        let matches = with_grouped_help(Self::command().version(version)).get_matches();
        Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }
}

/// The commands of `flotilla`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a manager
    ///
    /// By default, the manager uses the local engine, if there is one. Each flag is also an environment variable
    /// (--node-timeout: FLOTILLA_NODE_TIMEOUT; lists are comma-separated) and a key in the --config file (node-timeout
    /// = "3s"). Flags override variables, which override the file.
    Serve(Box<Serve>),
    #[command(flatten)]
    Client(Box<ClientCommand>),
    /// Create a manager's data directory from a backup
    Restore(Restore),
    /// Make a surviving manager the only manager after a permanent loss of quorum
    Recover(Recover),
    /// Check connections, engine versions, clocks, ports and MTU of hosts, without a manager
    Doctor(Doctor),
    /// Print the completion script for a shell
    Completions(Completions),
    /// Print the version and the commit
    Version,
}

const EXAMPLES: &str = "\
Examples:
  Create a cluster from three Docker hosts:
    flotilla init ssh://root@host1 ssh://root@host2 ssh://root@host3

  Pool two hosts from this machine, and list the containers of both:
    flotilla serve --engine tcp://10.0.0.1:2375 --engine tcp://10.0.0.2:2375
    DOCKER_HOST=unix:///run/flotilla.sock docker ps

  List the nodes and add one:
    flotilla node ls
    flotilla node add tcp://10.0.0.3:2375

  List all settings:
    flotilla serve --help";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn help_lists_each_command_once() {
        let help = with_grouped_help(Cli::command()).render_help().to_string();
        let (list, _) = help.split_once("Options:").expect("the help has options");
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            assert_eq!(list.matches(&format!("\n  {name} ")).count(), 1, "{name}");
        }
    }

    #[test]
    fn serve_takes_settings_and_a_file() {
        let line = ["flotilla", "serve", "--config", "/f.toml", "--drain", "3"];
        let cli = Cli::try_parse_from(line).expect("valid");
        let Command::Serve(serve) = cli.command else {
            panic!("not serve")
        };
        assert_eq!(
            serve.config.as_deref(),
            Some(std::path::Path::new("/f.toml"))
        );
        assert_eq!(serve.settings.drain.as_deref(), Some("3"));
    }

    #[test]
    fn node_commands_take_the_managers_address_anywhere() {
        for line in [
            "-H unix:///x node ls",
            "node -H unix:///x ls",
            "node ls -H unix:///x",
        ] {
            let words = std::iter::once("flotilla").chain(line.split(' '));
            let read = Cli::try_parse_from(words);
            assert_eq!(read.is_ok(), !line.starts_with('-'), "{line}");
        }
        for wrong in [
            "node update a",
            "node update a --availability paused",
            "node rm",
            "node add",
            "node ls --format yaml",
            "node ls --filter state=down",
        ] {
            let words = std::iter::once("flotilla").chain(wrong.split(' '));
            assert!(Cli::try_parse_from(words).is_err(), "{wrong}");
        }
    }

    #[test]
    fn help_includes_examples() {
        let serve = Cli::command()
            .find_subcommand("serve")
            .expect("serve exists")
            .clone();
        for help in [Cli::command().render_help(), { serve }.render_long_help()] {
            assert!(help.to_string().contains("DOCKER_HOST="), "{help}");
        }
        let mut serve = Cli::command()
            .find_subcommand("serve")
            .expect("serve exists")
            .clone();
        assert!(
            serve
                .render_long_help()
                .to_string()
                .contains("FLOTILLA_NODE_TIMEOUT")
        );
    }
}
