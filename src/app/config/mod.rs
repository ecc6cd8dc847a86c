//! All settings, read and checked before anything is opened.
//!
//! A flag, an environment variable and a key of the file share one name: `--node-timeout`, `FLOTILLA_NODE_TIMEOUT`,
//! `node-timeout = "3s"`. A flag overrides a variable, a variable overrides the file, and the file overrides the
//! default.
//!
//! **Invariant**: a [`Config`] that exists is consistent; nothing here opens a socket.

mod dashboard;
mod engines;
#[cfg(test)]
mod lenient_input_tests;
mod listen;
mod load;
mod policy;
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

use api_compat::version::ApiVersion;
use flotilla_cli::directory;
use flotilla_ingress::Scope;
use flotilla_model::{Endpoint, NodeName};
use flotilla_peers::{Invitation, Token};
use flotilla_planner::scheduler::PullTo;
use flotilla_transport::certificates::BadFile;

pub use dashboard::Dashboard;
pub use engines::Engine;
use flotilla_cli::Surroundings;
use flotilla_model::parse::{read_duration, read_size};

pub use listen::Listen;
pub use settings::{Origin, Settings};

use settings::Sources;
#[cfg(test)]
pub(crate) use settings::variable;
use values::{
    api_version, cluster_name, entry_point, ip_address, log_filter, log_format, manager_address,
    names, pull_to, services, token, yes_or_no,
};

/// The checked settings of a manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The addresses on which it listens for clients.
    pub listen: Vec<Listen>,
    /// Names and addresses by which clients reach it, besides those of the machine.
    pub tls_names: Vec<String>,
    /// The folder with its TLS files; `None` uses certificates of the cluster's own authority.
    pub tls: Option<PathBuf>,
    /// The listener for the browsers of a team.
    pub dashboard: Option<Dashboard>,
    /// The address of a manager whose cluster this one joins.
    pub join: Option<String>,
    /// Join even if engines cannot be reached.
    pub force: bool,
    /// The token for that.
    pub token: Option<Token>,
    /// The address that other managers are told; `None` for that of the machine.
    pub advertise: Option<String>,
    /// The engines that join the cluster.
    pub engines: Vec<Engine>,
    /// The directory for persistent data.
    pub data: PathBuf,
    /// The form of container names in replies.
    pub names: Names,
    /// The number of nodes that get an image from a pull or a load.
    pub pull_to: PullTo,
    /// The published ports on which it listens.
    pub entry_point: Scope,
    /// The address on which it listens for published ports; `None` for all addresses.
    pub entry_point_address: Option<IpAddr>,
    /// True if the cluster takes services without being asked, and does not stop that.
    pub services: bool,
    /// The settings that the cluster takes over, by name.
    pub policy: BTreeMap<String, String>,
    /// Files with switches for nodes of other architectures.
    pub switch_images: Vec<PathBuf>,
    /// The cluster's name; `None` for the one that it was founded with.
    pub cluster_name: Option<String>,
    /// The settings for logs.
    pub log: Log,
    /// Time limit for open requests when it stops.
    pub drain: Duration,
    /// Size limit in bytes of a request body that is held in memory.
    pub max_body: usize,
    /// The API version that clients are told; `None` derives it from the nodes.
    pub api_advertise: Option<ApiVersion>,
    /// One sentence for each setting or variable that has no effect.
    pub warnings: Vec<String>,
}

/// The form of container names in replies.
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
    /// The form of log lines.
    pub format: LogFormat,
    /// A level, or filters by module in the syntax of `tracing`.
    pub filter: String,
}

/// The form of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// The error for settings that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A setting is wrong.
    #[error("{origin}: {problem}")]
    Setting {
        /// The place where it was set.
        origin: Origin,
        /// The problem, and a correct form.
        problem: String,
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
    /// The TLS files given for an engine do not work.
    #[error(
        "engine {engine} is to be reached by TLS, which needs ca.pem, cert.pem and key.pem: {problem}"
    )]
    Tls {
        /// The engine's address.
        engine: String,
        /// The file, and the problem with it.
        problem: BadFile,
    },
    /// The manager's own TLS files do not work.
    #[error("clients are to come in by TLS, which needs ca.pem, cert.pem and key.pem: {0}")]
    OwnTls(BadFile),
    /// A file has no switch.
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
        surroundings: &Surroundings,
    ) -> Result<Self, Error> {
        let file = match file {
            Some((path, content)) => Some((Settings::from_file(&path, &content)?, path)),
            None => None,
        };
        let sources = Sources {
            flags,
            variables: Settings::from_env(&surroundings.variables),
            file,
            home: directory(surroundings, "HOME"),
        };
        let listen = listen::listeners(&sources, surroundings)?;
        let engines = engines::engines(&sources, &listen)?;
        let mut config = Self {
            listen,
            tls_names: listen::tls_names(&sources)?,
            tls: sources.path("tls", |from| &from.tls)?,
            dashboard: dashboard::given(&sources)?,
            join: sources.one("join", |from| &from.join, manager_address)?,
            force: sources
                .one("force", |from| &from.force, yes_or_no)?
                .unwrap_or_default(),
            token: sources.one("token", |from| &from.token, token)?,
            advertise: sources.one("advertise", |from| &from.advertise, manager_address)?,
            engines,
            data: data(&sources, surroundings)?,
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
            policy: policy::given(&sources)?,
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
            warnings: crate::config::warnings::variables(surroundings),
        };
        let unused = crate::config::warnings::settings(&config, &sources);
        config.warnings.extend(unused);
        Ok(config)
    }
}

impl Config {
    /// The cluster that this manager joins, if it is to.
    pub fn invitation(&self) -> Option<Invitation> {
        Some(Invitation {
            address: self.join.clone()?,
            token: self.token?,
            force: self.force,
        })
    }

    /// The names that the settings give to engines. Host names must not take them, even before those engines have
    /// joined.
    pub fn given_names(&self) -> BTreeMap<Endpoint, NodeName> {
        self.engines
            .iter()
            .filter_map(|engine| Some((engine.endpoint.clone(), engine.name.clone()?)))
            .collect()
    }
}

fn data(sources: &Sources, surroundings: &Surroundings) -> Result<PathBuf, Error> {
    let given = sources.path("data", |from| &from.data)?;
    if let Some(given) = given {
        return Ok(given);
    }
    if surroundings.root {
        return Ok("/var/lib/flotilla".into());
    }
    let home = || directory(surroundings, "HOME").map(|home| home.join(".local/share"));
    directory(surroundings, "XDG_DATA_HOME")
        .or_else(home)
        .map(|dir| dir.join("flotilla"))
        .ok_or(Error::Missing(
            "HOME does not say where to keep state: give --data DIR",
        ))
}
