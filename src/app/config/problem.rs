//! The reasons why a setting of the manager is invalid.

use std::net::IpAddr;

use api_compat::protocol::version::ApiVersion;
use flotilla_cli::PathError;
use flotilla_model::parse::ParseError;
use flotilla_model::policy_settings::SettingError;
use flotilla_model::{BadEndpoint, BadId, NodeName};
use flotilla_peers::BadToken;

use super::Listen;

/// The forms of the setting `log`, for error messages.
const NOT_A_FILTER: &str = "is neither a level (error, warn, info, debug, trace) nor a filter";

/// What is wrong with a setting. The message shows the expected form.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// A keyword, duration or size is malformed.
    #[error(transparent)]
    Parse(#[from] ParseError),
    /// A cluster setting is invalid.
    #[error(transparent)]
    Policy(#[from] SettingError),
    /// A path cannot be made absolute.
    #[error(transparent)]
    Path(#[from] PathError),
    /// The join token is malformed. It is not repeated, because it may contain most of a valid one.
    #[error(transparent)]
    Token(#[from] BadToken),
    /// The value is not a boolean.
    #[error("`{0}` must be `true` or `false`")]
    Boolean(String),
    /// The number of nodes that get an image is invalid.
    #[error("`{0}` must be `all` or the number of nodes, 1 or more")]
    PullTo(String),
    /// The value is not an IP address.
    #[error("`{0}` is not an IP address, as in 127.0.0.1")]
    IpAddress(String),
    /// The cluster's name is empty, too long or unprintable.
    #[error("the name must have 1 to 253 characters, all printable")]
    ClusterName,
    /// A single word is not a log level.
    #[error("`{0}` {NOT_A_FILTER}: a filter looks like info,flotilla_engine=debug")]
    LogLevel(String),
    /// A log filter is malformed.
    #[error("`{text}` {NOT_A_FILTER}: {source}")]
    LogFilter {
        /// The filter.
        text: String,
        /// The parser's error.
        source: tracing_subscriber::filter::ParseError,
    },
    /// The API version is malformed or unsupported.
    #[error("`{0}` is not an API version from {min} to {max}", min = ApiVersion::MIN, max = ApiVersion::MAX)]
    ApiVersion(String),
    /// A manager's address is malformed.
    #[error("`{0}` must be a host and a port, as in 10.0.0.1:2376")]
    ManagerAddress(String),
    /// The dashboard's address is malformed.
    #[error("{0} must be an IP address and a port, as in 0.0.0.0:8443")]
    DashboardAddress(String),
    /// A name for the manager's certificate is malformed.
    #[error("`{0}` must be a host name or an IP address, without a port, as in docker.example.com")]
    TlsName(String),
    /// A listen address has an unknown scheme.
    #[error("{0} must begin with unix:// or tcp://")]
    ListenScheme(String),
    /// A listen address has an invalid socket path.
    #[error(
        "{0} is not a valid socket path: it must be absolute, as in unix:///run/flotilla.sock, or begin with ./"
    )]
    ListenPath(String),
    /// A TCP listen address is malformed.
    #[error("{0} must be an IP address and a port, as in tcp://127.0.0.1:2375")]
    ListenAddress(String),
    /// A listen address is repeated.
    #[error("{0} is given twice")]
    DuplicateListener(Listen),
    /// An engine's name is malformed.
    #[error(transparent)]
    EngineName(#[from] BadId),
    /// An engine's endpoint is malformed.
    #[error(transparent)]
    Endpoint(#[from] BadEndpoint),
    /// A list refers to one engine twice, by this endpoint or name.
    #[error("{0} is given twice")]
    DuplicateEngine(String),
    /// Two engines have the same name.
    #[error("two engines are called {0}")]
    DuplicateEngineName(NodeName),
    /// An engine's endpoint is the manager itself.
    #[error("{0} is also a listen address of this manager: change one of them")]
    EngineIsManager(String),
    /// No configured engine has this name.
    #[error("no engine is named {0}: use --engine {0}=ADDRESS")]
    UnknownEngine(String),
    /// An engine's published address is malformed.
    #[error("`{0}` is not an IP address, as in host1=10.0.0.5")]
    EngineAddress(String),
    /// An engine's published address is the unspecified one.
    #[error("{0} is not reachable by clients")]
    UnspecifiedAddress(IpAddr),
    /// A published address does not identify its engine.
    #[error("{0} needs an engine name: use NAME={0}")]
    AddressWithoutEngine(String),
    /// The engine with this endpoint has two published addresses.
    #[error("{0} has two addresses")]
    TwoAddresses(String),
    /// Several TLS directories apply to all engines.
    #[error("more than one default directory is given")]
    DuplicateDefaultTls,
    /// TLS is configured for an engine that is not reached by TCP.
    #[error("{name} is {endpoint}: TLS is for tcp:// only")]
    TlsWithoutTcp {
        /// The engine's name.
        name: String,
        /// Its endpoint.
        endpoint: String,
    },
    /// TLS is switched off without naming an engine.
    #[error("`none` needs the name of an engine, as in host1=none")]
    NoneWithoutEngine,
}
