//! `GET /containers/{id}/json`: adapts an engine's response to the cluster, and reads the fields that Flotilla uses.
//!
//! **Invariant**: the bytes of an inspect response are the engine's except for the members named in [`edit`].

use std::borrow::Cow;
use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Serialize;

use crate::containers::compose;
use crate::containers::create::needs;
use crate::containers::list_filter::split_port;
use crate::containers::published_ports::{Row, Rows};
use crate::containers::resources::ResourceRequest;
use crate::extensions::client_files;
use crate::extensions::dns_names;
use crate::extensions::generic_resources::GenericRequests;
use crate::extensions::labels;
use crate::extensions::original_request::Requested;
use crate::extensions::scoped_socket;
use crate::json::edit::{Change, Edit, quote};
use crate::json::view::{Malformed, View};

/// Values that replace or extend the engine's in a rendered inspect response.
pub struct RenderOptions<'a> {
    /// The member `Node`.
    pub node: Node<'a>,
    /// The address of published ports; `None` keeps the engine's.
    pub address: Option<&'a str>,
    /// True if the name is shown as `/node/name`.
    pub prefix_name: bool,
    /// Maps the engine's ID of a network to the cluster's ID; `None` keeps the engine's.
    pub network_id: &'a dyn Fn(&str) -> Option<String>,
}

/// Classic Swarm's `Node` member, which older Docker SDKs recognise.
#[derive(Debug, Clone, Default)]
pub struct Node<'a> {
    /// The node ID.
    pub id: &'a str,
    /// The address.
    pub ip: &'a str,
    /// The address and port.
    pub addr: &'a str,
    /// The name.
    pub name: &'a str,
    /// The number of CPUs.
    pub cpus: u64,
    /// The memory in bytes.
    pub memory_bytes: u64,
    /// The labels.
    pub labels: &'a [(String, String)],
}

impl Node<'_> {
    fn to_json(&self) -> String {
        let labels = self.labels.iter();
        let fields = NodeFields {
            id: self.id,
            ip: self.ip,
            addr: self.addr,
            name: self.name,
            cpus: self.cpus,
            memory: self.memory_bytes,
            labels: labels.map(|(key, value)| (&**key, &**value)).collect(),
        };
        serde_json::to_string(&fields).unwrap_or_default()
    }
}

/// A [`Node`] with the field names of the API.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeFields<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    #[serde(rename = "IP")]
    ip: &'a str,
    addr: &'a str,
    name: &'a str,
    cpus: u64,
    memory: u64,
    labels: BTreeMap<&'a str, &'a str>,
}

/// Removes the hidden labels, adds `Node`, and shows the node's address, the cluster's network IDs and the requested
/// DNS names. Optionally puts the node into the name. Fields that the cluster rewrote on create are shown as the client
/// sent them.
pub fn edit(inspect: &[u8], rendering: &RenderOptions<'_>) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(inspect)?;
    // The socket is the last edit of a create, so it is undone before the others.
    let mut all_labels = edit.root().at(&["Config", "Labels"]);
    let requested = all_labels.and_then(|all| scoped_socket::restore_inspect(edit.root(), all));
    if let Some(requested) = &requested {
        edit = Edit::new(requested)?;
        all_labels = edit.root().at(&["Config", "Labels"]);
    }
    let root = edit.root();
    if let Some(all) = all_labels {
        let mut has_files = false;
        edit.members(all, |name, _| {
            if labels::is_hidden(name) {
                has_files |= name == labels::FILES;
                Change::Drop
            } else {
                Change::Keep
            }
        });
        if has_files {
            client_files::restore(&mut edit, all);
        }
        if compose::shows_engine_in(all) {
            edit.set(
                &["Config", "Labels", compose::ENGINE],
                &quote(rendering.node.name),
            );
        }
    }
    Requested::restore(&mut edit);
    if let (Some(ports), Some(address)) =
        (root.at(&["NetworkSettings", "Ports"]), rendering.address)
    {
        for port in ports.members() {
            rewrite_port_addresses(&mut edit, port.value, address);
        }
    }
    for network in root
        .at(&["NetworkSettings", "Networks"])
        .iter()
        .flat_map(View::members)
    {
        let Some(id) = network.value.get("NetworkID") else {
            continue;
        };
        if let Some(cluster_id) = (rendering.network_id)(&id.str().unwrap_or_default()) {
            edit.replace(id, quote(&cluster_id));
        }
    }
    dns_names::restore(&mut edit);
    if let Some(failure) = root.at(&["State", "Error"]) {
        let message = failure.str().unwrap_or_default();
        if let Cow::Owned(rewritten) = with_cluster_ids(&message, rendering.network_id) {
            edit.replace(failure, quote(&rewritten));
        }
    }
    if let (true, Some(name)) = (rendering.prefix_name, root.get("Name")) {
        let prefixed = format!("/{}{}", rendering.node.name, name.str().unwrap_or_default());
        edit.replace(name, quote(&prefixed));
    }
    edit.set(&["Node"], &rendering.node.to_json());
    Ok(edit.finish())
}

/// Replaces the engine's network IDs in a message with the cluster's. Borrows the text if it contains none.
pub fn with_cluster_ids<'a>(
    message: &'a str,
    network_id: &dyn Fn(&str) -> Option<String>,
) -> Cow<'a, str> {
    let mut rewritten = Cow::Borrowed(message);
    for word in message.split(|c: char| !c.is_ascii_alphanumeric()) {
        if let Some(cluster_id) = network_id(word) {
            rewritten = Cow::Owned(rewritten.replace(word, &cluster_id));
        }
    }
    rewritten
}

fn rewrite_port_addresses<'a>(edit: &mut Edit<'a>, bindings: View<'a>, address: &str) {
    let all = bindings.elements();
    let all = all.map(|binding| (binding.text_of("HostIp"), binding.text_of("HostPort")));
    let mut rows = Rows::new(address, all);
    let mut replaced = Vec::new();
    edit.elements(bindings, |binding| {
        match rows.next(&binding.text_of("HostIp"), binding.text_of("HostPort")) {
            Row::Keep => Change::Keep,
            Row::Drop => Change::Drop,
            Row::Show(address) => {
                replaced.push((binding, quote(address)));
                Change::Keep
            }
        }
    });
    for (binding, address) in replaced {
        match binding.get("HostIp") {
            Some(ip) => edit.replace(ip, address),
            None => edit.add(binding, "HostIp", &address),
        }
    }
}

/// The fields of an inspect response that a list item lacks.
#[derive(Debug, Clone, Default)]
pub struct Summary<'a> {
    /// `Id`
    pub id: Cow<'a, str>,
    /// `Name` without its slash.
    pub name: Cow<'a, str>,
    /// The requested CPU and memory.
    pub claim: ResourceRequest,
    /// The requested generic resources.
    pub generic: GenericRequests,
    /// `Config.ExposedPorts`, such as `80/tcp`.
    pub exposed: Vec<Cow<'a, str>>,
    /// `State.StartedAt`; `None` if it was never started.
    pub started_at: Option<Timestamp>,
    /// `State.FinishedAt`; `None` if it has never exited.
    pub finished_at: Option<Timestamp>,
    /// `State.Running`, which is also true for paused and restarting containers.
    pub running: bool,
    /// `State.ExitCode`
    pub exit_code: i64,
    /// `State.Health.Status`; empty without a health check.
    pub health: Cow<'a, str>,
    /// `HostConfig.RestartPolicy.Name`; empty means `no`.
    pub restart_policy: Cow<'a, str>,
    /// `HostConfig.AutoRemove`
    pub auto_remove: bool,
    /// `HostConfig.NetworkMode`
    pub network_mode: Cow<'a, str>,
    /// The containers that it depends on, by name or ID.
    pub needs: Vec<String>,
    /// `HostConfig.Links`
    pub links: Vec<Link>,
    /// `ExecIDs`
    pub exec_ids: Vec<Cow<'a, str>>,
    /// `NetworkSettings.Ports` with a host port, while it runs.
    pub published: Vec<Published<'a>>,
}

/// A legacy link: one container's alias for another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// The other container's name.
    pub container: String,
    /// The full name of the link, such as `web/db`.
    pub name: String,
}

/// A host port of a running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published<'a> {
    /// The container's port.
    pub private: u16,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
    /// The host's address as the engine reports it.
    pub address: Cow<'a, str>,
    /// The host's port.
    pub public: u16,
}

impl<'a> Summary<'a> {
    /// Parses an inspect response. Missing and `null` members are accepted.
    pub fn parse(inspect: &'a [u8]) -> Result<Self, Malformed> {
        View::parse(inspect).map(Self::of)
    }

    /// Reads an inspect response that is already parsed.
    pub fn of(root: View<'a>) -> Self {
        let [name, state, host, config, exec_ids, settings] = root.get_many([
            "Name",
            "State",
            "HostConfig",
            "Config",
            "ExecIDs",
            "NetworkSettings",
        ]);
        let mut summary = Self {
            id: root.text_of("Id"),
            ..Self::default()
        };
        summary.name = match name.and_then(|it| it.str()).unwrap_or_default() {
            Cow::Borrowed(name) => Cow::Borrowed(name.strip_prefix('/').unwrap_or(name)),
            Cow::Owned(name) => Cow::Owned(name.strip_prefix('/').unwrap_or(&name).to_owned()),
        };
        if let Some(state) = state {
            summary.started_at = time(&state.text_of("StartedAt"));
            summary.finished_at = time(&state.text_of("FinishedAt"));
            summary.running = state
                .get("Running")
                .and_then(|running| running.bool())
                .unwrap_or(false);
            summary.exit_code = state.int_of("ExitCode");
            summary.health = state
                .get("Health")
                .map(|health| health.text_of("Status"))
                .unwrap_or_default();
        }
        if let Some(host) = host {
            let [policy, auto_remove, mode] =
                host.get_many(["RestartPolicy", "AutoRemove", "NetworkMode"]);
            summary.claim = ResourceRequest::of_host_config(host);
            summary.restart_policy = policy.map(|it| it.text_of("Name")).unwrap_or_default();
            summary.auto_remove = auto_remove.and_then(|it| it.bool()).unwrap_or(false);
            summary.network_mode = mode.and_then(|it| it.str()).unwrap_or_default();
            let needs = needs(host).into_iter();
            // An engine writes links with slashes: `/db:/web/db`.
            let bare = needs.map(|need| need.container.trim_start_matches('/').to_owned());
            summary.needs = bare.collect();
            summary.links = links(host);
        }
        summary.generic = GenericRequests::of_inspect(root);
        let exposed = config.and_then(|it| it.get("ExposedPorts"));
        let exposed = exposed.iter().flat_map(View::members);
        summary.exposed = exposed.map(|port| port.key).collect();
        summary.exec_ids = exec_ids
            .iter()
            .flat_map(View::elements)
            .filter_map(|id| id.str())
            .collect();
        for port in settings
            .and_then(|it| it.get("Ports"))
            .iter()
            .flat_map(View::members)
        {
            let (number, protocol) = split_port(&port.key);
            for binding in port.value.elements() {
                let (Ok(private), Ok(public)) =
                    (number.parse(), binding.text_of("HostPort").parse())
                else {
                    continue;
                };
                let address = binding.text_of("HostIp");
                summary.published.push(Published {
                    private,
                    protocol: protocol.to_owned(),
                    address,
                    public,
                });
            }
        }
        summary
    }
}

/// Parses links. An engine writes them with slashes: `/db:/web/db`.
fn links(host: View<'_>) -> Vec<Link> {
    let all = host.get("Links");
    let strings = all
        .iter()
        .flat_map(View::elements)
        .filter_map(|link| link.str());
    let read = |text: Cow<'_, str>| {
        let (container, name) = text.split_once(':')?;
        Some(Link {
            container: container.trim_start_matches('/').to_owned(),
            name: name.trim_start_matches('/').to_owned(),
        })
    };
    strings.filter_map(read).collect()
}

/// Parses a time; `None` for Go's zero time.
fn time(text: &str) -> Option<Timestamp> {
    text.parse()
        .ok()
        .filter(|_| !text.starts_with("0001-01-01T00:00:00"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const INSPECT: &str = concat!(
        r#"{"Id":"8dfa","Created":"2024-11-07T17:20:00.1Z","State":{"Status":"running","Running":true,"ExitCode":0,"#,
        r#""StartedAt":"2024-11-07T17:20:01.5Z","FinishedAt":"0001-01-01T00:00:00Z","Health":{"Status":"healthy"}},"#,
        r#""Name":"/web","ExecIDs":["e1","e2"],"HostConfig":{"NetworkMode":"bridge","#,
        r#""PortBindings":{"80/tcp":[{"HostIp":"","HostPort":"8080"}]},"RestartPolicy":{"Name":"always"},"#,
        r#""Memory":64,"NanoCpus":500000000,"AutoRemove":false},"#,
        r#""Config":{"Labels":{"com.flotilla.id":"i","com.flotilla.cluster":"c","a":"b"}},"#,
        r#""NetworkSettings":{"Ports":{"443/tcp":null,"80/tcp":[{"HostIp":"0.0.0.0","HostPort":"8080"},"#,
        r#"{"HostIp":"::","HostPort":"8080"},{"HostIp":"127.0.0.1","HostPort":"81"}]},"#,
        r#""Networks":{"bridge":{"NetworkID":"abc"}}}}"#
    );

    fn overrides<'a>(
        address: Option<&'static str>,
        prefix_name: bool,
        labels: &'a [(String, String)],
    ) -> RenderOptions<'a> {
        let node = Node {
            id: "n1",
            ip: "192.0.2.7",
            addr: "192.0.2.7:2375",
            name: "host1",
            cpus: 2,
            memory_bytes: 9,
            labels,
        };
        RenderOptions {
            node,
            address,
            prefix_name,
            network_id: &|id| (id == "abc").then(|| "net1".to_owned()),
        }
    }

    #[test]
    fn unrelated_bytes_are_preserved() {
        let labels = [("disk".to_owned(), "ssd".to_owned())];
        let node = r#"{"ID":"n1","IP":"192.0.2.7","Addr":"192.0.2.7:2375","Name":"host1","Cpus":2,"Memory":9,"Labels":{"disk":"ssd"}}"#;
        let expected = INSPECT
            .replace(
                r#","Labels":{"com.flotilla.id":"i","com.flotilla.cluster":"c","a":"b"}"#,
                r#","Labels":{"a":"b"}"#,
            )
            .replace(
                r#"{"com.flotilla.id":"i","com.flotilla.cluster":"c","a":"b"}"#,
                r#"{"a":"b"}"#,
            )
            .replace(
                r#"{"HostIp":"0.0.0.0","HostPort":"8080"},{"HostIp":"::","HostPort":"8080"}"#,
                r#"{"HostIp":"192.0.2.7","HostPort":"8080"}"#,
            )
            .replace(r#""abc"}}}}"#, &format!(r#""net1"}}}}}},"Node":{node}}}"#));
        let edited = |rendering: &RenderOptions<'_>| {
            String::from_utf8(edit(INSPECT.as_bytes(), rendering).expect("JSON")).expect("text")
        };
        assert_eq!(
            edited(&overrides(Some("192.0.2.7"), false, &labels)),
            expected
        );
        let prefixed = edited(&overrides(None, true, &[]));
        assert!(
            prefixed.contains(r#""Name":"/host1/web""#) && prefixed.contains(r#""HostIp":"::""#),
            "{prefixed}"
        );
    }

    #[test]
    fn summary_lists_dependencies() {
        let check = |host: &str, expected: &[&str]| {
            let inspect = format!(r#"{{"Id":"8dfa","HostConfig":{host}}}"#);
            let summary = Summary::parse(inspect.as_bytes()).expect("JSON");
            assert_eq!(summary.needs, expected, "{host}");
        };
        check(
            r#"{"NetworkMode":"bridge","Links":null,"VolumesFrom":null,"PidMode":"","IpcMode":"private"}"#,
            &[],
        );
        check(
            r#"{"NetworkMode":"container:8dfa","Links":["/db:/web/db"],"VolumesFrom":["data:ro"],"PidMode":"container:x","IpcMode":"container:y"}"#,
            &["8dfa", "db", "data", "x", "y"],
        );
    }

    #[test]
    fn parses_links() {
        let inspect = br#"{"HostConfig":{"Links":["/db:/web/db","/cache:/web/c"]}}"#;
        let summary = Summary::parse(inspect).expect("JSON");
        let link = |container: &str, name: &str| Link {
            container: container.to_owned(),
            name: name.to_owned(),
        };
        assert_eq!(
            summary.links,
            [link("db", "web/db"), link("cache", "web/c")]
        );
    }

    #[test]
    fn state_error_uses_cluster_network_ids() {
        let rewritten = |error: &str| {
            let inspect = format!(r#"{{"State":{{"Error":{}}}}}"#, quote(error));
            let rendering = edit(inspect.as_bytes(), &overrides(None, false, &[])).expect("JSON");
            let rendering: serde_json::Value = serde_json::from_slice(&rendering).expect("JSON");
            rendering["State"]["Error"].as_str().map(str::to_owned)
        };
        for (error, expected) in [
            ("network abc not found", "network net1 not found"),
            (
                "network abcd not found: \"x\"",
                "network abcd not found: \"x\"",
            ),
            ("", ""),
        ] {
            assert_eq!(rewritten(error).as_deref(), Some(expected));
        }
    }

    #[test]
    fn summary_has_fields_missing_from_lists() {
        let summary = Summary::parse(INSPECT.as_bytes()).expect("JSON");
        assert_eq!(
            (&*summary.id, &*summary.name, &*summary.restart_policy),
            ("8dfa", "web", "always")
        );
        assert_eq!(
            summary.claim,
            ResourceRequest {
                cpu_nanos: 500_000_000,
                memory_bytes: 64
            }
        );
        assert_eq!(
            summary.started_at.map(|time| time.to_string()).as_deref(),
            Some("2024-11-07T17:20:01.5Z")
        );
        assert_eq!(
            (summary.finished_at, summary.running, &*summary.health),
            (None, true, "healthy")
        );
        assert_eq!(summary.exec_ids, ["e1", "e2"]);
        let ports: Vec<_> = summary
            .published
            .iter()
            .map(|p| format!("{}:{}->{}/{}", p.address, p.public, p.private, p.protocol))
            .collect();
        assert_eq!(
            ports,
            [
                "0.0.0.0:8080->80/tcp",
                ":::8080->80/tcp",
                "127.0.0.1:81->80/tcp"
            ]
        );
        assert!(Summary::parse(b"{}").is_ok());
    }

    proptest! {
        #[test]
        fn mutated_responses_stay_valid_json(cut in 0..INSPECT.len(), put in "[\\[\\]{}\",:0a]{0,3}") {
            let mut text = INSPECT.to_owned();
            text.replace_range(cut..(cut + put.len()).min(INSPECT.len()), &put);
            if Summary::parse(text.as_bytes()).is_ok() {
                let edited = edit(text.as_bytes(), &overrides(Some("192.0.2.7"), true, &[])).expect("well-formed");
                prop_assert!(View::parse(&edited).is_ok());
            }
        }
    }
}
