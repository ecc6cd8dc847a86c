//! The settings in the form in which users write them, and the priority of their sources.
//!
//! **Invariant**: nothing here interprets a value.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use api_compat::lenient;
use flotilla_cli::Base;
use serde::Deserialize;

use super::Error;

/// The settings as text, from flags, the environment or the file. `flotilla serve --help` prints the comments of the
/// fields.
#[derive(Debug, Clone, PartialEq, Eq, Default, clap::Args, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct Settings {
    /// Listen here for Docker clients; may be given more than once
    ///
    /// unix:///PATH, tcp://127.0.0.1:PORT for clients on this machine, or tcp://0.0.0.0:2376 for clients that have a
    /// certificate (see `flotilla client-cert`). [default: unix:///run/flotilla.sock as root, else
    /// unix://$XDG_RUNTIME_DIR/flotilla.sock]
    #[arg(long, value_name = "ADDRESS")]
    #[serde(deserialize_with = "many")]
    pub listen: Vec<String>,

    /// Further host name or IP address by which clients reach this manager; may be given more than once
    ///
    /// The manager's certificate has it, besides the names and addresses of the machine. `flotilla client-cert` tells
    /// clients the first one.
    #[arg(long, value_name = "NAME")]
    #[serde(deserialize_with = "many")]
    pub tls_name: Vec<String>,

    /// Meet clients with the ca.pem, cert.pem and key.pem in DIR, instead of certificates from `flotilla client-cert`
    ///
    /// Whoever has a certificate that the authority in ca.pem has signed comes in. The files may be renewed while the
    /// manager runs.
    #[arg(long, value_name = "DIR")]
    pub tls: Option<String>,

    /// Listen without TLS on addresses that other machines can reach: whoever reaches them is root on every node
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(deserialize_with = "text_or_bool")]
    pub insecure: Option<String>,

    /// Serve the dashboard to a team by TLS on this address, such as 0.0.0.0:8443
    ///
    /// People sign in by a link from `flotilla dashboard --link`. For yourself, `flotilla dashboard` works without this.
    #[arg(long, value_name = "IP:PORT")]
    pub dashboard: Option<String>,

    /// Meet browsers with the cert.pem and key.pem in DIR [default: a certificate that the cluster signs]
    #[arg(long, value_name = "DIR")]
    pub dashboard_tls: Option<String>,

    /// Serve the dashboard only to the proxy that has the client certificate in FILE
    ///
    /// The proxy signs people in, and sets X-Forwarded-User and X-Flotilla-Role (look, operate or all).
    #[arg(long, value_name = "FILE")]
    pub dashboard_proxy: Option<String>,

    /// Become a manager of the cluster to which the manager at this address belongs
    ///
    /// `flotilla manager token`, run where that manager is, prints the whole command. Once this one has joined, the setting may
    /// stay and has no effect. [default for --listen: tcp://0.0.0.0:2376 besides the socket]
    #[arg(long, value_name = "HOST:PORT")]
    pub join: Option<String>,

    /// Join even if engines of the cluster cannot be reached from this machine
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(deserialize_with = "text_or_bool")]
    pub force: Option<String>,

    /// The token for --join
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<String>,

    /// Tell the other managers this address of this one [default: that of the machine, with the port of --listen]
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,

    /// Pool this Docker Engine; may be given more than once
    ///
    /// unix:///PATH, tcp://HOST:PORT (unencrypted, or with TLS: see --engine-tls, or tcp://HOST:PORT?tls=DIR), or
    /// ssh://USER@HOST:PORT/SOCKET. For ssh only the host is required; like the docker CLI, it runs `docker system
    /// dial-stdio` there. NAME is the name of its node, if it should differ from the engine's hostname. [default:
    /// unix:///var/run/docker.sock, if an engine answers there and the cluster has no nodes yet]
    #[arg(long, value_name = "[NAME=]ADDRESS")]
    #[serde(deserialize_with = "many")]
    pub engine: Vec<String>,

    /// Connect to tcp:// engines with TLS, using the ca.pem, cert.pem and key.pem in DIR; may be given more than once
    ///
    /// For engines that run dockerd --tlsverify. The files are those of DOCKER_CERT_PATH, and may be renewed while
    /// the manager runs. Without NAME, DIR is for all tcp:// engines that have no files of their own; NAME=none
    /// excludes one.
    #[arg(long, value_name = "[NAME=]DIR")]
    #[serde(deserialize_with = "many")]
    pub engine_tls: Vec<String>,

    /// Show published ports of this engine with this IP address
    ///
    /// Clients on other machines need it for an engine that is connected through a unix socket. NAME is the name
    /// given with --engine; it may be left out if there is only one engine.
    #[arg(long, value_name = "[NAME=]IP")]
    #[serde(deserialize_with = "many")]
    pub address: Vec<String>,

    /// Store data in this directory
    ///
    /// [default: /var/lib/flotilla as root, else $XDG_DATA_HOME/flotilla or
    /// ~/.local/share/flotilla]
    #[arg(long, value_name = "DIR")]
    pub data: Option<String>,

    /// Form of container names in replies: `bare` (web) or `node` (host1/web) [default: bare]
    #[arg(long, value_name = "FORM")]
    pub names: Option<String>,

    /// Number of nodes that get an image from `docker pull` and `docker load`: `all`, or a number
    ///
    /// Other nodes get the image when one of their containers needs it. [default: all of up to 16 nodes, else 3]
    #[arg(long, value_name = "COUNT")]
    #[serde(deserialize_with = "text")]
    pub pull_to: Option<String>,

    /// Listen on published ports of containers and forward connections to their nodes: `all`, `services` or `off`
    /// [default: all]
    #[arg(long, value_name = "WHAT")]
    #[serde(deserialize_with = "text_or_bool")]
    pub entry_point: Option<String>,

    /// Listen for published ports only on this address of the machine, such as 127.0.0.1 [default: all its addresses]
    #[arg(long, value_name = "IP")]
    pub entry_point_address: Option<String>,

    /// Take services (`docker service`, `docker stack`): `on` from the start and for good, or once `docker swarm init` is `asked`
    /// [default: asked]
    #[arg(long, value_name = "WHEN")]
    #[serde(deserialize_with = "text_or_bool")]
    pub services: Option<String>,

    /// Range for random host ports (`-p 80`) [default: 10000-29999]
    ///
    /// They are unique in the cluster. Avoid the range that hosts use for outgoing connections
    /// (net.ipv4.ip_local_port_range).
    #[arg(long, value_name = "FIRST-LAST")]
    pub random_ports: Option<String>,
    /// Addresses for networks that cross hosts (`docker network create -d overlay`) [default: 10.128.0.0/9]
    ///
    /// Each network gets a subnet of its own from them. Choose addresses that nothing else in your network uses.
    #[arg(long, value_name = "SUBNET")]
    pub overlay_pool: Option<String>,

    /// Driver of networks whose client names none, as those of compose projects: `bridge` or `overlay` [default: bridge]
    ///
    /// With `overlay`, a compose project spreads over all nodes as it is. `docker network create` always names a driver:
    /// give it `-d overlay`.
    #[arg(long, value_name = "DRIVER")]
    pub default_network_driver: Option<String>,

    /// File with the switch that networks across hosts need on nodes of another architecture; may be given more than once
    ///
    /// It is the program flotilla-switch, built for that architecture. docs/networks.md has the commands.
    #[arg(long, value_name = "FILE")]
    #[serde(deserialize_with = "many")]
    pub switch_image: Vec<String>,
    /// When a container binds a path that does not exist on its node: `refuse` the container, or let the engine
    /// `create` an empty folder, as it does by itself; a cluster of one node always creates it [default: refuse]
    #[arg(long, value_name = "DEED")]
    pub missing_bind: Option<String>,
    /// What services may set by the label com.flotilla.hostconfig: `all`, only `resources` such as shared memory and
    /// GPUs, or `none` [default: all]
    #[arg(long, value_name = "WORD")]
    pub service_hostconfig: Option<String>,
    /// Strategy to choose among the nodes that have room: `spread`, `binpack` or `random` [default: spread]
    ///
    /// spread takes the node with the most free CPU or memory, whichever is scarcer there; binpack takes the node
    /// with the least free CPU and memory together. A container can choose another strategy with --label
    /// com.flotilla.strategy=WORD.
    #[arg(long, value_name = "WORD")]
    pub strategy: Option<String>,

    /// Maximum number of containers on a node [default: no limit]
    ///
    /// The label com.flotilla.slots of a node (or of its engine) overrides it.
    #[arg(long, value_name = "COUNT")]
    #[serde(deserialize_with = "text")]
    pub slots: Option<String>,

    /// CPUs of each node to keep free for its system [default: 0]
    #[arg(long, value_name = "NUMBER")]
    #[serde(deserialize_with = "text")]
    pub reserve_cpu: Option<String>,

    /// Memory of each node to keep free for its system [default: 0]
    #[arg(long, value_name = "SIZE")]
    #[serde(deserialize_with = "text")]
    pub reserve_memory: Option<String>,

    /// Let containers reserve more CPU and memory than nodes have, by this share: 0.05 is 5 % more [default: 0]
    #[arg(long, value_name = "SHARE")]
    #[serde(deserialize_with = "text")]
    pub overcommit: Option<String>,

    /// CPUs to reserve for a container that does not state any [default: 0]
    #[arg(long, value_name = "NUMBER")]
    #[serde(deserialize_with = "text")]
    pub default_cpu: Option<String>,

    /// Memory to reserve for a container that does not state any [default: 0]
    #[arg(long, value_name = "SIZE")]
    #[serde(deserialize_with = "text")]
    pub default_memory: Option<String>,

    /// Reaction to a container after which the cluster could no longer survive the loss of any one node: `off`,
    /// `warn` or `refuse` [default: off]
    ///
    /// The cluster survives if the reservations of any one node (CPU, memory, GPUs) fit on the others. Containers
    /// with local volumes, named or not, do not count, because they cannot move.
    #[arg(long, value_name = "WORD")]
    #[serde(deserialize_with = "text_or_bool")]
    pub survive_node_loss: Option<String>,

    /// What becomes of containers with a restart policy once their node is lost: `move` or `hold` [default: move]
    ///
    /// `move` makes them anew on other nodes, and `hold` has them wait for their node. The label
    /// `com.flotilla.on-node-loss` decides for one container. Data in local volumes does not move, so containers with
    /// such volumes wait unless their label says `move`.
    #[arg(long, value_name = "WORD")]
    pub on_node_loss: Option<String>,

    /// Time that an engine may be away while its host still answers, before its containers move [default: 30s]
    ///
    /// The containers of an engine that hangs or is being upgraded may go on running. Those that still accept connections on
    /// a published port stay where they are, also after this time.
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "text")]
    pub engine_grace: Option<String>,

    /// Time before anything is rescheduled when most nodes become unreachable together [default: 10m]
    ///
    /// The manager may be the one that is cut off. `flotilla node confirm-lost NODE` skips the wait for one node.
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "text")]
    pub outage_grace: Option<String>,

    /// Time for which a rescheduled container is kept, stopped, on its former node [default: 24h]
    ///
    /// Its logs and files can be recovered meanwhile. 0 removes it as soon as the node is back.
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "text")]
    pub keep_replaced: Option<String>,

    /// Move containers when nodes are not as full as the strategy wants them: `off` or `auto` [default: off]
    ///
    /// `auto` moves a few at a time, as `flotilla rebalance` does. With `off`, `docker info` has a warning when that
    /// would pay.
    #[arg(long, value_name = "WORD")]
    #[serde(deserialize_with = "text_or_bool")]
    pub rebalance: Option<String>,

    /// The cluster's name, as `docker info` shows it [default: flotilla]
    #[arg(long, value_name = "NAME")]
    pub cluster_name: Option<String>,

    /// Log level: error, warn, info, debug, trace, or filters as in `info,flotilla::engine=debug` [default: info]
    #[arg(long, value_name = "LEVEL")]
    pub log: Option<String>,

    /// Form of log lines: `text` or `json` [default: text]
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,

    /// Time limit for open requests when the manager stops [default: 10s]
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "text")]
    pub drain: Option<String>,

    /// Treat a node as lost after this time without an answer [default: 3s]
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "text")]
    pub node_timeout: Option<String>,

    /// Size limit of request bodies that must be held in memory [default: 16MiB]
    #[arg(long, value_name = "SIZE")]
    #[serde(deserialize_with = "text")]
    pub max_body: Option<String>,

    /// Tell clients this API version instead of the newest that all nodes speak
    #[arg(long, value_name = "VERSION")]
    pub api_advertise: Option<String>,
}

impl Settings {
    /// Reads the settings from environment variables. Commas separate the items of a list.
    pub(super) fn from_env(variables: &BTreeMap<String, String>) -> Self {
        let one = |key: &str| {
            variables
                .get(&variable(key))
                .filter(|text| !lenient::trim(text).is_empty())
                .cloned()
        };
        let many = |key: &str| {
            let text = one(key).unwrap_or_default();
            lenient::list(&text).map(str::to_owned).collect()
        };
        Self {
            listen: many("listen"),
            tls_name: many("tls-name"),
            dashboard: one("dashboard"),
            dashboard_tls: one("dashboard-tls"),
            dashboard_proxy: one("dashboard-proxy"),
            tls: one("tls"),
            insecure: one("insecure"),
            join: one("join"),
            force: one("force"),
            token: one("token"),
            advertise: one("advertise"),
            engine: many("engine"),
            engine_tls: many("engine-tls"),
            address: many("address"),
            data: one("data"),
            names: one("names"),
            pull_to: one("pull-to"),
            entry_point: one("entry-point"),
            entry_point_address: one("entry-point-address"),
            random_ports: one("random-ports"),
            overlay_pool: one("overlay-pool"),
            default_network_driver: one("default-network-driver"),
            switch_image: many("switch-image"),
            missing_bind: one("missing-bind"),
            service_hostconfig: one("service-hostconfig"),
            services: one("services"),
            strategy: one("strategy"),
            slots: one("slots"),
            reserve_cpu: one("reserve-cpu"),
            reserve_memory: one("reserve-memory"),
            overcommit: one("overcommit"),
            default_cpu: one("default-cpu"),
            default_memory: one("default-memory"),
            survive_node_loss: one("survive-node-loss"),
            on_node_loss: one("on-node-loss"),
            engine_grace: one("engine-grace"),
            outage_grace: one("outage-grace"),
            keep_replaced: one("keep-replaced"),
            rebalance: one("rebalance"),
            cluster_name: one("cluster-name"),
            log: one("log"),
            log_format: one("log-format"),
            drain: one("drain"),
            node_timeout: one("node-timeout"),
            max_body: one("max-body"),
            api_advertise: one("api-advertise"),
        }
    }

    pub(super) fn from_file(path: &Path, content: &str) -> Result<Self, Error> {
        let content = with_plain_keys(content);
        toml::from_str(&content).map_err(|error| {
            let before = error.span().and_then(|span| content.get(..span.start));
            let line = before.map_or(1, |before| before.matches('\n').count() + 1);
            Error::Toml {
                path: path.to_owned(),
                line,
                problem: error.message().to_owned(),
            }
        })
    }
}

/// Respells `Node_Timeout = …` as `node-timeout = …`, and removes a byte order mark. Line numbers stay the same.
fn with_plain_keys(content: &str) -> String {
    let is_in_key = |c: char| c.is_ascii_alphanumeric() || "-_ \t".contains(c);
    let lines = content.trim_start_matches('\u{feff}').split_inclusive('\n');
    let lines = lines.map(|line| match line.split_once('=') {
        Some((key, value)) if key.chars().all(is_in_key) => {
            format!("{}={value}", key.to_ascii_lowercase().replace('_', "-"))
        }
        _ => line.to_owned(),
    });
    lines.collect()
}

/// The environment variable of a setting.
pub(crate) fn variable(key: &str) -> String {
    format!("FLOTILLA_{}", key.to_uppercase().replace('-', "_"))
}

/// Accepts a list, or a single text.
fn many<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a text or a list of texts")]
    enum OneOrMany {
        One(String),
        Many(Vec<String>),
    }
    Ok(match OneOrMany::deserialize(from)? {
        OneOrMany::One(text) => vec![text],
        OneOrMany::Many(texts) => texts,
    })
}

/// Accepts a text, or a number.
fn text<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a text or a number")]
    enum TextOrNumber {
        Text(String),
        Whole(i64),
        Decimal(f64),
    }
    Ok(Some(match TextOrNumber::deserialize(from)? {
        TextOrNumber::Text(text) => text,
        TextOrNumber::Whole(number) => number.to_string(),
        // Printed with the fewest digits that give the same number, so 0.1 stays 0.1.
        TextOrNumber::Decimal(number) => number.to_string(),
    }))
}

/// Accepts a text, or true and false.
fn text_or_bool<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a text, true or false")]
    enum TextOrBool {
        Text(String),
        Bool(bool),
        Number(u8),
    }
    Ok(Some(match TextOrBool::deserialize(from)? {
        TextOrBool::Text(text) => text,
        TextOrBool::Bool(is_true) => is_true.to_string(),
        TextOrBool::Number(number) => number.to_string(),
    }))
}

/// The place where a setting was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// On the command line.
    Flag(&'static str),
    /// In the environment.
    Variable(String),
    /// In the file.
    Key(&'static str, PathBuf),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(key) => write!(f, "--{key}"),
            Self::Variable(name) => f.write_str(name),
            Self::Key(key, path) => write!(f, "`{key}` in {}", path.display()),
        }
    }
}

/// The three sources of settings, highest priority first.
pub(super) struct Sources {
    pub(super) flags: Settings,
    pub(super) variables: Settings,
    pub(super) file: Option<(Settings, PathBuf)>,
    /// The directory that `~` stands for.
    pub(super) home: Option<PathBuf>,
}

impl Sources {
    fn in_order(&self, key: &'static str) -> impl Iterator<Item = (&Settings, Origin)> {
        let file = self.file.as_ref();
        [
            (&self.flags, Origin::Flag(key)),
            (&self.variables, Origin::Variable(variable(key))),
        ]
        .into_iter()
        .chain(file.map(|(settings, path)| (settings, Origin::Key(key, path.clone()))))
    }

    pub(super) fn one<T>(
        &self,
        key: &'static str,
        get: impl Fn(&Settings) -> &Option<String>,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Error> {
        self.first(key, get, |text, _| parse(text))
    }

    /// A path, made absolute.
    pub(super) fn path(
        &self,
        key: &'static str,
        get: impl Fn(&Settings) -> &Option<String>,
    ) -> Result<Option<PathBuf>, Error> {
        self.first(key, get, |text, origin| self.base(origin).path(text))
    }

    /// The base of the relative paths in a source.
    pub(super) fn base<'a>(&'a self, origin: &'a Origin) -> Base<'a> {
        let home = self.home.as_deref();
        match origin {
            Origin::Key(_, file) => Base::beside(file, home),
            Origin::Flag(_) | Origin::Variable(_) => Base::working_directory(home),
        }
    }

    fn first<T>(
        &self,
        key: &'static str,
        get: impl Fn(&Settings) -> &Option<String>,
        parse: impl FnOnce(&str, &Origin) -> Result<T, String>,
    ) -> Result<Option<T>, Error> {
        let mut sources = self.in_order(key);
        let found = sources.find_map(|(from, origin)| Some((get(from).as_ref()?, origin)));
        let Some((text, origin)) = found else {
            return Ok(None);
        };
        let value = parse(lenient::trim(text), &origin);
        value
            .map(Some)
            .map_err(|problem| Error::Setting { origin, problem })
    }

    /// The list from the first source that has one. Lists from several sources are not merged.
    pub(super) fn many(
        &self,
        key: &'static str,
        get: impl Fn(&Settings) -> &Vec<String>,
    ) -> (Vec<&str>, Origin) {
        let (texts, origin) = self
            .in_order(key)
            .map(|(from, origin)| (get(from).as_slice(), origin))
            .find(|(texts, _)| !texts.is_empty())
            .unwrap_or((&[], Origin::Flag(key)));
        let texts = texts.iter().map(|text| lenient::trim(text));
        (texts.collect(), origin)
    }
}
