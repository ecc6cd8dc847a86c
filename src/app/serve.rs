//! `flotilla serve`.

use std::path::PathBuf;

use clap::Args;
use flotilla_cli::Environment;

use crate::config::{Config, Error, Settings};

/// The arguments of `flotilla serve`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Serve {
    /// Read settings from this TOML file [env: FLOTILLA_CONFIG]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// The settings themselves.
    #[command(flatten)]
    pub(crate) settings: Settings,
}

impl Serve {
    /// Reads and checks all settings.
    pub(crate) fn resolve(self) -> Result<Config, Error> {
        Config::load(self.settings, self.config, &Environment::of_this_process())
    }
}

const EXAMPLES: &str = "\
Examples:
  Run a single-node cluster:
    flotilla serve
    DOCKER_HOST=unix:///run/flotilla.sock docker run --rm hello-world

  Use a local and a remote engine, with custom node names:
    flotilla serve --engine here=unix:///var/run/docker.sock \\
                   --engine there=tcp://10.0.0.2:2375 --address here=10.0.0.1

  Connect to engines over TLS and SSH:
    flotilla serve --engine-tls /etc/flotilla/tls --engine tcp://10.0.0.2:2376 \\
                   --engine build=ssh://ci@10.0.0.3

  Listen on TCP too:
    flotilla serve --listen unix:///run/flotilla.sock --listen tcp://127.0.0.1:2375

  The same from a file, `flotilla serve --config /etc/flotilla.toml`:
    listen = [\"unix:///run/flotilla.sock\", \"tcp://127.0.0.1:2375\"]
    engine = [\"here=unix:///var/run/docker.sock\", \"there=tcp://10.0.0.2:2375\"]
    address = \"here=10.0.0.1\"";
