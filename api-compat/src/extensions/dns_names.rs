//! DNS aliases and name servers of containers on overlay networks.
//!
//! An engine resolves only its own containers, so the create request is forwarded without aliases and with the
//! cluster's name servers. A label records the requested values.
//!
//! **Invariant**: [`restore`] puts back into the inspect response everything that [`take`] removed from the request.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::containers::create::{Body, endpoints};
use crate::containers::dns::{NodeOptions, ReplacedOptions};
use crate::extensions::labels;
use crate::json::edit::Edit;
use crate::json::view::{Malformed, View};
use crate::protocol::version::ApiVersion;

/// The aliases and name servers that a client requested.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedDns {
    /// The aliases on each overlay network, by network name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub aliases: BTreeMap<String, Vec<String>>,
    /// `HostConfig.Dns`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub servers: Option<Vec<String>>,
    /// The switch addresses prepended to `servers`. A container that inherits the label through `docker commit` does
    /// not have these name servers.
    #[serde(default)]
    pub switches: Vec<Ipv4Addr>,
}

impl RequestedDns {
    /// Parses the label's value. Returns `None` if it is malformed.
    pub fn read(label: &str) -> Option<Self> {
        serde_json::from_str(label).ok()
    }

    /// Returns true if `servers` starts with the switches recorded in this label.
    fn applies_to(&self, servers: &[String]) -> bool {
        let switches: Vec<_> = self.switches.iter().map(Ipv4Addr::to_string).collect();
        servers.starts_with(&switches)
    }
}

/// The whole value of the label.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Label {
    #[serde(flatten)]
    pub(crate) names: RequestedDns,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) options: Option<ReplacedOptions>,
}

impl Label {
    /// Returns the label of the container with this `Config` and these name servers, or `None` if it is absent or
    /// inherited from the image.
    pub(crate) fn of(config: View<'_>, servers: &[String]) -> Option<Self> {
        let text = config.get_folded("Labels")?.get(labels::NAMES)?.str()?;
        let label: Self = serde_json::from_str(&text).ok()?;
        label.names.applies_to(servers).then_some(label)
    }
}

/// Removes the aliases on `overlays` from a create request, and prepends `servers` to the client's name servers.
/// `overlays` holds the engine's network names.
pub fn take(body: &mut Body<'_>, overlays: &[&str], servers: &[Ipv4Addr]) {
    let node = NodeOptions {
        defaults: &[],
        version: ApiVersion::MAX,
    };
    take_for_node(body, overlays, servers, &node);
}

/// Like [`take`], but takes the node's resolver options into account. See [`crate::containers::dns`].
pub fn take_for_node(
    body: &mut Body<'_>,
    overlays: &[&str],
    servers: &[Ipv4Addr],
    node: &NodeOptions<'_>,
) {
    let edit = body.edit();
    let root = edit.root();
    let mut requested = RequestedDns {
        switches: servers.to_vec(),
        ..RequestedDns::default()
    };
    let endpoints = endpoints(root);
    for endpoint in endpoints.iter().flat_map(View::members) {
        let aliases = endpoint.value.get_folded("Aliases");
        if let Some(aliases) = aliases.filter(View::is_array)
            && overlays.contains(&&*endpoint.key)
        {
            let name = endpoint.key.into_owned();
            requested.aliases.insert(name, strings(aliases));
            edit.replace(aliases, "[]");
        }
    }
    let host = root.member_folded("HostConfig").map(|host| host.value);
    let list = |key| host?.get_folded(key).filter(View::is_array).map(strings);
    requested.servers = list("Dns");
    let own = requested.servers.iter().flatten().cloned();
    let all: Vec<_> = servers.iter().map(Ipv4Addr::to_string).chain(own).collect();
    let mut fields = BTreeMap::from([("Dns", all)]);
    let (options, replaced) = node.replace(list("DnsOptions")).unzip();
    fields.extend(options.map(|options| ("DnsOptions", options)));
    match host {
        Some(host) if host.is_object() => {
            for (key, value) in &fields {
                match host.member_folded(key) {
                    Some(given) => edit.replace(given.value, json(value)),
                    None => edit.add(host, key, &json(value)),
                }
            }
        }
        Some(null) => edit.replace(null, json(&fields)),
        None => edit.add(root, "HostConfig", &json(&fields)),
    }
    let label = Label {
        names: requested,
        options: replaced,
    };
    body.add_labels(&[(labels::NAMES, &json(&label))]);
}

/// Returns the number of name servers in a create request.
pub fn name_server_count(body: &mut Body<'_>) -> usize {
    let host = body.edit().root().get_folded("HostConfig");
    let servers = host.and_then(|host| host.get_folded("Dns"));
    servers.map_or(0, |servers| servers.elements().count())
}

/// Restores the requested values in an inspect response.
pub fn restore(edit: &mut Edit<'_>) {
    let root = edit.root();
    let servers = root.at(&["HostConfig", "Dns"]).map(strings);
    let servers = servers.unwrap_or_default();
    let config = root.get("Config");
    let Some(label) = config.and_then(|config| Label::of(config, &servers)) else {
        return;
    };
    edit.set(&["HostConfig", "Dns"], &json(&label.names.servers));
    if let Some(options) = &label.options {
        edit.set(&["HostConfig", "DnsOptions"], &json(&options.requested));
    }
    for (network, mut aliases) in label.names.aliases {
        let path = ["NetworkSettings", "Networks", &network];
        if let Some(endpoint) = root.at(&path) {
            // Some engines add the container's short ID.
            let engine_aliases = endpoint.get("Aliases").map(strings).unwrap_or_default();
            aliases.extend(engine_aliases);
            edit.set(&[path[0], path[1], path[2], "Aliases"], &json(&aliases));
        }
    }
}

/// Returns a copy of an inspect response with the requested values restored.
pub fn restored(inspect: &[u8]) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(inspect)?;
    restore(&mut edit);
    Ok(edit.finish())
}

pub(crate) fn strings(list: View<'_>) -> Vec<String> {
    let strings = list.elements().filter_map(|text| text.str());
    strings.map(|text| text.into_owned()).collect()
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("texts are JSON")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn aliases_are_hidden_from_engine_and_restored_on_inspect() {
        let check = |host: &Value, servers: &Value| {
            let body = json!({
                "Image": "it",
                "HostConfig": host,
                "NetworkingConfig": {"EndpointsConfig": {
                    "ov": {"Aliases": ["web", "www"]},
                    "local": {"Aliases": ["here"]},
                }},
            });
            let body = body.to_string();
            let mut body = Body::parse(body.as_bytes()).expect("a create");
            take(&mut body, &["ov"], &[Ipv4Addr::new(10, 128, 1, 126)]);
            let forwarded: Value = serde_json::from_slice(&body.finish()).expect("JSON");
            assert_eq!(forwarded["HostConfig"]["Dns"], *servers);
            let endpoints = &forwarded["NetworkingConfig"]["EndpointsConfig"];
            assert_eq!(endpoints["ov"]["Aliases"], json!([]));
            assert_eq!(endpoints["local"]["Aliases"], json!(["here"]));
            let inspect = json!({
                "Config": {"Labels": forwarded["Labels"]},
                "HostConfig": forwarded["HostConfig"],
                "NetworkSettings": {"Networks": {"ov": {"Aliases": ["0123456789ab"]}}},
            });
            let shown = restored(inspect.to_string().as_bytes()).expect("JSON");
            let shown: Value = serde_json::from_slice(&shown).expect("JSON");
            assert_eq!(shown["HostConfig"]["Dns"], host["Dns"]);
            let aliases = &shown["NetworkSettings"]["Networks"]["ov"]["Aliases"];
            assert_eq!(*aliases, json!(["web", "www", "0123456789ab"]));
        };
        let switch_only = json!(["10.128.1.126"]);
        check(&json!({"Dns": null}), &switch_only);
        check(&json!({}), &switch_only);
        check(&json!({"Dns": []}), &switch_only);
        check(
            &json!({"Dns": ["1.1.1.1"]}),
            &json!(["10.128.1.126", "1.1.1.1"]),
        );
    }

    #[test]
    fn other_containers_are_unchanged() {
        let inspect = br#"{"Config":{"Labels":{"a":"b"}},"HostConfig":{"Dns":["1.1.1.1"]}}"#;
        assert_eq!(restored(inspect).expect("JSON"), inspect);
        // The label is inherited from a committed image.
        let requested = json!({"aliases": {}, "switches": ["10.128.1.126"]}).to_string();
        let inspect =
            json!({"Config": {"Labels": {labels::NAMES: requested}}, "HostConfig": {"Dns": []}});
        let inspect = inspect.to_string();
        assert_eq!(
            restored(inspect.as_bytes()).expect("JSON"),
            inspect.as_bytes()
        );
    }
}
