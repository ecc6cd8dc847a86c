//! `flotilla doctor`: reads the settings as `serve` does, and checks the hosts in them.

use std::io::Write;
use std::path::PathBuf;

use anyhow::bail;
use clap::{Args, value_parser};
use flotilla_cli::Environment;
use flotilla_doctor::Survey;
use flotilla_model::Policy;
use flotilla_model::policy_settings::set_policy;
use flotilla_planner::view::DEFAULT_MTU;

use crate::config::{Config, Listen, Settings, TLS_PORT};
use crate::{manager, switch_image};

/// The arguments of `flotilla doctor`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Doctor {
    /// Engines as for `serve --engine` [default: those that `serve` would use]
    #[arg(value_name = "ENGINE")]
    engines: Vec<String>,

    /// Read settings from this TOML file [env: FLOTILLA_CONFIG]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// IP address at which other machines reach an engine's host (repeatable)
    #[arg(long, value_name = "[NAME=]IP")]
    address: Vec<String>,

    /// Connect to tcp:// engines with the ca.pem, cert.pem and key.pem in DIR (repeatable)
    #[arg(long, value_name = "[NAME=]DIR")]
    engine_tls: Vec<String>,

    /// The cluster's setting, which decides what the hosts need: `on` or `off` [default: as for `serve`]
    #[arg(long, value_name = "MODE")]
    encryption: Option<String>,

    /// MTU of your overlay networks if encryption is off. The hosts need 50 bytes more
    #[arg(long, value_name = "BYTES", default_value_t = DEFAULT_MTU, value_parser = value_parser!(u32).range(68..=65485))]
    mtu: u32,
}

impl Doctor {
    /// Prints the report. Fails if a check has failed.
    pub(crate) fn run(self, output: &mut impl Write) -> anyhow::Result<()> {
        let report = self.survey()?.run()?;
        write!(output, "{report}")?;
        match report.failures() {
            0 => Ok(()),
            1 => bail!("1 check failed"),
            count => bail!("{count} checks failed"),
        }
    }

    fn survey(self) -> anyhow::Result<Survey> {
        let flags = Settings {
            engine: self.engines,
            address: self.address,
            engine_tls: self.engine_tls,
            encryption: self.encryption,
            ..Settings::default()
        };
        // The socket and the data directory are not used here, and root's defaults for them need no variables.
        let environment = Environment {
            root: true,
            ..Environment::of_this_process()
        };
        let config = Config::load(flags, self.config, &environment)?;
        config.apply_ssh_config();
        let tls_port = config.listen.iter().find_map(|listen| match listen {
            Listen::Tls(address) if address.port() != 0 => Some(address.port()),
            _ => None,
        });
        let mut policy = Policy::default();
        for (key, text) in &config.policy {
            set_policy(&mut policy, key, text)?;
        }
        let mut images = config.read_switch_images()?;
        images.extend(switch_image::built_in_switch_images());
        Ok(Survey {
            members: manager::members(&config, config.join.is_none()),
            images,
            is_encrypted: policy.wants_encryption(),
            mtu: self.mtu.try_into()?,
            manager_port: tls_port.unwrap_or(TLS_PORT),
            health_port: policy.ingress_health_port,
            join: config.join,
        })
    }
}

const EXAMPLES: &str = "\
Examples:
  Check two hosts, on the machine and as the user that will run the manager:
    flotilla doctor ssh://root@10.0.0.1 ssh://root@10.0.0.2

  Check the engines of the systemd service:
    flotilla doctor --config /etc/flotilla.toml";
