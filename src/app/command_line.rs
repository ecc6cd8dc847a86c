//! The subcommands of `flotilla`.

use clap::{Parser, Subcommand};
use flotilla_cli::{
    Backup, ClientCert, Dashboard, Explain, Files, ImportSwarm, Manager, Network, Node, Plan,
    Rebalance, Recover, Restore, Settings, Volume,
};

use crate::completions::Completions;
use crate::serve::Serve;

/// A cluster of Docker hosts that answers as one Docker Engine
///
/// Point it at some engines and your Docker client at it: `docker run`, `docker compose` and every
/// SDK then work on all of them as if they were one. After `docker swarm init`, so do services and
/// stacks.
#[derive(Debug, Parser)]
#[command(name = "flotilla", version, after_help = EXAMPLES, arg_required_else_help = true)]
pub(crate) struct Cli {
    /// The command to run.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The commands of `flotilla`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Pool engines and serve Docker clients until told to stop
    ///
    /// Without settings it pools the engine of this machine, if there is one. Each flag is also an environment
    /// variable (--node-timeout: FLOTILLA_NODE_TIMEOUT; lists are separated by commas) and a key of the file given
    /// with --config (node-timeout = "3s"). A flag overrides a variable, and a variable overrides the file.
    Serve(Box<Serve>),
    /// Open the dashboard in a browser, or make a link to it for somebody else
    Dashboard(Dashboard),
    /// List, add, remove and change the nodes of a running manager
    Node(Node),
    /// Move volumes between nodes
    Volume(Volume),
    /// Check the networks that cross hosts
    Network(Network),
    /// Give a secret new data under the same name
    Secret(Files),
    /// Give a config new data under the same name
    Config(Files),
    /// Copy the services of a swarm with their networks, configs and secrets, and start none of them
    ImportSwarm(ImportSwarm),
    /// List, add and remove the managers of the cluster
    Manager(Manager),
    /// Show or change the settings by which the cluster places containers
    Settings(Settings),
    /// Make a certificate for a client on another machine, list them, or revoke them
    ClientCert(ClientCert),
    /// Show why a container runs on its node, or why no node can run it
    Explain(Explain),
    /// Dry run: show whether containers would fit, and which ones could not run without a certain node
    ///
    /// Nothing is created or reserved. For a lost node, the plan counts all containers that run on it or were created
    /// and have not run yet, even those that would not be restarted elsewhere automatically.
    Plan(Plan),
    /// Move containers so that nodes are as full as the strategy wants them, with few moves
    Rebalance(Rebalance),
    /// Write the cluster into a file, from which it can begin anew. The file is as secret as root on every node
    Backup(Backup),
    /// Make the data directory of a new manager from a backup
    Restore(Restore),
    /// Have the one manager that is left go on alone, after most others are lost for good
    Recover(Recover),
    /// Print the completion script for a shell
    Completions(Completions),
    /// Print the version
    Version,
}

const EXAMPLES: &str = "\
Examples:
  Pool two hosts, and list the containers of both:
    flotilla serve --engine tcp://10.0.0.1:2375 --engine tcp://10.0.0.2:2375
    DOCKER_HOST=unix:///run/flotilla.sock docker ps

  See its nodes, and take in one more:
    flotilla node ls
    flotilla node add tcp://10.0.0.3:2375

  See what can be set:
    flotilla serve --help";

/// The output of `flotilla version`.
pub(crate) fn version() -> String {
    format!("flotilla {}", env!("CARGO_PKG_VERSION"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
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
    fn help_shows_how_to_begin() {
        let serve = Cli::command()
            .find_subcommand("serve")
            .expect("there")
            .clone();
        for help in [Cli::command().render_help(), { serve }.render_long_help()] {
            assert!(help.to_string().contains("DOCKER_HOST="), "{help}");
        }
        let mut serve = Cli::command()
            .find_subcommand("serve")
            .expect("there")
            .clone();
        assert!(
            serve
                .render_long_help()
                .to_string()
                .contains("FLOTILLA_NODE_TIMEOUT")
        );
    }
}
