//! Parses and validates the manager's settings.
//!
//! A flag, an environment variable and a file key share one name: `--node-timeout`, `FLOTILLA_NODE_TIMEOUT`,
//! `node-timeout = "3s"`. They take precedence in that order.
//!
//! **Invariant**: every [`Config`] is consistent; nothing here opens a socket.

mod dashboard;
mod engines;
#[cfg(test)]
mod lenient_input_tests;
mod listen;
mod load;
mod policy;
mod problem;
mod settings;
mod switch_images;
#[cfg(test)]
mod tests;
mod values;
mod warnings;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use api_compat::protocol::version::ApiVersion;
use flotilla_cli::directory;
use flotilla_ingress::Scope;
use flotilla_model::{Endpoint, NodeName};
use flotilla_peers::{JoinOptions, Token};
use flotilla_planner::scheduler::PullTo;
use flotilla_transport::certificates::BadFile;

pub use dashboard::Dashboard;
pub use engines::Engine;
use flotilla_cli::Environment;
use flotilla_model::parse::{read_duration, read_size};

pub use listen::Listen;
pub(crate) use listen::TLS_PORT;
pub use problem::Problem;
pub use settings::{Origin, Settings};

use settings::Sources;

#[cfg(test)]
pub(crate) use settings::variable;
use values::{
    api_version, cluster_name, entry_point, ip_address, log_filter, log_format, manager_address,
    names, pull_to, services, token, yes_or_no,
};

/// The validated settings of a manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Listen addresses for clients.
    pub listen: Vec<Listen>,
    /// Certificate names and addresses in addition to the machine's own.
    pub tls_names: Vec<String>,
    /// The certificate directory; `None` uses certificates from the cluster CA.
    pub tls: Option<PathBuf>,
    /// The shared dashboard's listener.
    pub dashboard: Option<Dashboard>,
    /// The address of a manager whose cluster this one joins.
    pub join: Option<String>,
    /// Join even if engines cannot be reached.
    pub force: bool,
    /// The join token.
    pub token: Option<Token>,
    /// The address advertised to other managers; `None` uses the machine's.
    pub advertise: Option<String>,
    /// The engines that join the cluster.
    pub engines: Vec<Engine>,
    /// The configuration file for `ssh`; `None` uses its defaults.
    pub ssh_config: Option<PathBuf>,
    /// The directory for persistent data.
    pub data: PathBuf,
    /// The format of container names in responses.
    pub names: Names,
    /// The number of nodes that get an image from a pull or a load.
    pub pull_to: PullTo,
    /// The published ports that the ingress serves.
    pub entry_point: Scope,
    /// The ingress listen address; `None` for all addresses.
    pub entry_point_address: Option<IpAddr>,
    /// True if services are enabled at startup and cannot be disabled.
    pub services: bool,
    /// The cluster settings to apply, by name.
    pub policy: BTreeMap<String, String>,
    /// Switch binaries for nodes of other architectures.
    pub switch_images: Vec<PathBuf>,
    /// The cluster's name; `None` keeps the name it was created with.
    pub cluster_name: Option<String>,
    /// The settings for logs.
    pub log: Log,
    /// The grace period for requests in progress at shutdown.
    pub drain: Duration,
    /// Size limit in bytes of a request body that is held in memory.
    pub max_body: usize,
    /// The API version advertised to clients; `None` derives it from the nodes.
    pub api_advertise: Option<ApiVersion>,
    /// One sentence for each setting or variable that has no effect.
    pub warnings: Vec<String>,
}

/// The format of container names in responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Names {
    /// `/web`, as on a single engine.
    #[default]
    Bare,
    /// `/host1/web`, as in classic Swarm.
    Node,
}

/// The settings for logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Log {
    /// The output format.
    pub format: LogFormat,
    /// A level, or filters by module in the syntax of `tracing`.
    pub filter: String,
}

/// The log output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// A configuration error.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A setting is invalid.
    #[error("{origin}: {problem}")]
    Setting {
        /// The setting's source.
        origin: Origin,
        /// The problem and the expected form.
        problem: Problem,
    },
    /// The file cannot be read.
    #[error("cannot read the settings in {}: {source}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// The file is not valid TOML, or has a wrong key or type.
    #[error("{}, line {line}: {problem}", path.display())]
    Toml {
        /// The path of the file.
        path: PathBuf,
        /// The line of the error.
        line: usize,
        /// The problem.
        problem: String,
    },
    /// An engine's TLS files are unusable.
    #[error("engine {engine} uses TLS, which needs ca.pem, cert.pem and key.pem: {problem}")]
    Tls {
        /// The engine's address.
        engine: String,
        /// The file, and the problem with it.
        problem: BadFile,
    },
    /// The manager's own TLS files are unusable.
    #[error("serving TLS needs ca.pem, cert.pem and key.pem: {0}")]
    OwnTls(BadFile),
    /// A file is not a switch binary.
    #[error("--switch-image needs the program `flotilla-switch`, built for another architecture: {}: {problem}", path.display())]
    SwitchImage {
        /// The path of the file.
        path: PathBuf,
        /// The problem with it.
        problem: String,
    },
    /// A required setting is missing, and there is no default.
    #[error("{0}")]
    Missing(&'static str),
}

impl Config {
    /// Checks everything except the content of other files. `file` is the path and content of the settings file.
    pub fn resolve(
        flags: Settings,
        file: Option<(PathBuf, String)>,
        environment: &Environment,
    ) -> Result<Self, Error> {
        let file = match file {
            Some((path, content)) => Some((Settings::from_file(&path, &content)?, path)),
            None => None,
        };
        let sources = Sources {
            flags,
            variables: Settings::from_env(&environment.variables),
            file,
            home: directory(environment, "HOME"),
        };
        let listen = listen::listeners(&sources, environment)?;
        let engines = engines::engines(&sources, &listen)?;
        let mut config = Self {
            listen,
            tls_names: listen::tls_names(&sources)?,
            tls: sources.path("tls", |from| &from.tls)?,
            dashboard: dashboard::resolve(&sources)?,
            join: sources.one("join", |from| &from.join, manager_address)?,
            force: sources
                .one("force", |from| &from.force, yes_or_no)?
                .unwrap_or_default(),
            token: sources.one("token", |from| &from.token, token)?,
            advertise: sources.one("advertise", |from| &from.advertise, manager_address)?,
            engines,
            ssh_config: sources.path("ssh-config", |from| &from.ssh_config)?,
            data: data(&sources, environment)?,
            names: sources
                .one("names", |from| &from.names, names)?
                .unwrap_or_default(),
            pull_to: sources
                .one("pull-to", |from| &from.pull_to, pull_to)?
                .unwrap_or_default(),
            entry_point: sources
                .one("entry-point", |from| &from.entry_point, entry_point)?
                .unwrap_or_default(),
            entry_point_address: sources.one(
                "entry-point-address",
                |from| &from.entry_point_address,
                ip_address,
            )?,
            services: sources
                .one("services", |from| &from.services, services)?
                .unwrap_or_default(),
            policy: policy::resolve(&sources)?,
            switch_images: switch_images::paths(&sources)?,
            cluster_name: sources.one("cluster-name", |from| &from.cluster_name, cluster_name)?,
            log: Log {
                format: sources
                    .one("log-format", |from| &from.log_format, log_format)?
                    .unwrap_or_default(),
                filter: sources
                    .one("log", |from| &from.log, log_filter)?
                    .unwrap_or_else(|| "info".to_owned()),
            },
            drain: sources
                .one("drain", |from| &from.drain, read_duration)?
                .unwrap_or(Duration::from_secs(10)),
            max_body: sources
                .one("max-body", |from| &from.max_body, read_size)?
                .unwrap_or(16 << 20),
            api_advertise: sources.one("api-advertise", |from| &from.api_advertise, api_version)?,
            warnings: crate::config::warnings::variables(environment),
        };
        let unused = crate::config::warnings::settings(&config, &sources);
        config.warnings.extend(unused);
        Ok(config)
    }
}

impl Config {
    /// Returns the parameters for joining a cluster, if configured.
    pub fn invitation(&self) -> Option<JoinOptions> {
        Some(JoinOptions {
            address: self.join.clone()?,
            token: self.token?,
            force: self.force,
        })
    }

    /// Returns the configured node names. They are reserved even before their engines join, so no hostname can take
    /// them.
    pub fn configured_names(&self) -> BTreeMap<Endpoint, NodeName> {
        self.engines
            .iter()
            .filter_map(|engine| Some((engine.endpoint.clone(), engine.name.clone()?)))
            .collect()
    }
}

fn data(sources: &Sources, environment: &Environment) -> Result<PathBuf, Error> {
    let given = sources.path("data", |from| &from.data)?;
    if let Some(given) = given {
        return Ok(given);
    }
    if environment.root {
        return Ok("/var/lib/flotilla".into());
    }
    let home = || directory(environment, "HOME").map(|home| home.join(".local/share"));
    directory(environment, "XDG_DATA_HOME")
        .or_else(home)
        .map(|dir| dir.join("flotilla"))
        .ok_or(Error::Missing(
            "HOME is not set to an absolute path: use --data DIR",
        ))
}
