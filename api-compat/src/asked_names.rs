//! Names in networks that cross hosts. An engine would answer for its own containers only, so a create goes to it without
//! aliases and with name servers of the cluster. A label keeps what the client asked for.
//!
//! **Invariant**: what [`take`] takes out of a create, [`restore`] puts back into the container's inspect.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::container_dns::{NodeOptions, ReplacedOptions};
use crate::create::{Body, endpoints};
use crate::json_edit::Edit;
use crate::json_view::{Malformed, View};
use crate::labels;
use crate::version::ApiVersion;

/// The names and name servers that a client asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AskedNames {
    /// The aliases in each network that crosses hosts, by the network's name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub aliases: BTreeMap<String, Vec<String>>,
    /// `HostConfig.Dns`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub servers: Option<Vec<String>>,
    /// The addresses that were put before them. A container from an image that was committed from this one has the label too, and
    /// not these.
    #[serde(default)]
    pub switches: Vec<Ipv4Addr>,
}

impl AskedNames {
    /// Reads the label's value. `None` if there is none of ours.
    pub fn read(label: &str) -> Option<Self> {
        serde_json::from_str(label).ok()
    }

    /// Returns true if the container has the name servers that a create got with this label.
    fn is_of(&self, servers: &[String]) -> bool {
        let switches: Vec<_> = self.switches.iter().map(Ipv4Addr::to_string).collect();
        servers.starts_with(&switches)
    }
}

/// The whole value of the label.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Label {
    #[serde(flatten)]
    pub(crate) names: AskedNames,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) options: Option<ReplacedOptions>,
}

impl Label {
    /// The label of the container with this `Config` and these name servers. `None` if it has none, or only its image's.
    pub(crate) fn of(config: View<'_>, servers: &[String]) -> Option<Self> {
        let text = config.get_folded("Labels")?.get(labels::NAMES)?.str()?;
        let label: Self = serde_json::from_str(&text).ok()?;
        label.names.is_of(servers).then_some(label)
    }
}

/// Takes the aliases in the networks `crossing` out of a create, and puts `servers` before the client's own name servers.
/// Networks are called as the engine knows them.
pub fn take(body: &mut Body<'_>, crossing: &[&str], servers: &[Ipv4Addr]) {
    let node = NodeOptions {
        defaults: &[],
        version: ApiVersion::MAX,
    };
    take_for_node(body, crossing, servers, &node);
}

/// Like [`take`], with what is known about the node's resolver options. See [`crate::container_dns`].
pub fn take_for_node(
    body: &mut Body<'_>,
    crossing: &[&str],
    servers: &[Ipv4Addr],
    node: &NodeOptions<'_>,
) {
    let edit = body.edit();
    let root = edit.root();
    let mut asked = AskedNames {
        switches: servers.to_vec(),
        ..AskedNames::default()
    };
    let endpoints = endpoints(root);
    for endpoint in endpoints.iter().flat_map(View::members) {
        let aliases = endpoint.value.get_folded("Aliases");
        if let Some(aliases) = aliases.filter(View::is_array)
            && crossing.contains(&&*endpoint.key)
        {
            let name = endpoint.key.into_owned();
            asked.aliases.insert(name, texts(aliases));
            edit.replace(aliases, "[]");
        }
    }
    let host = root.member_folded("HostConfig").map(|host| host.value);
    let list = |key| host?.get_folded(key).filter(View::is_array).map(texts);
    asked.servers = list("Dns");
    let own = asked.servers.iter().flatten().cloned();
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
        names: asked,
        options: replaced,
    };
    body.add_labels(&[(labels::NAMES, &json(&label))]);
}

/// The number of name servers that the client of a create chose.
pub fn own_servers(body: &mut Body<'_>) -> usize {
    let host = body.edit().root().get_folded("HostConfig");
    let servers = host.and_then(|host| host.get_folded("Dns"));
    servers.map_or(0, |servers| servers.elements().count())
}

/// Shows in an inspect what the client asked for.
pub fn restore(edit: &mut Edit<'_>) {
    let root = edit.root();
    let servers = root.at(&["HostConfig", "Dns"]).map(texts);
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
            // Some engines add the container's short id.
            let of_engine = endpoint.get("Aliases").map(texts).unwrap_or_default();
            aliases.extend(of_engine);
            edit.set(&[path[0], path[1], path[2], "Aliases"], &json(&aliases));
        }
    }
}

/// An inspect with what the client asked for.
pub fn restored(inspect: &[u8]) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(inspect)?;
    restore(&mut edit);
    Ok(edit.finish())
}

pub(crate) fn texts(list: View<'_>) -> Vec<String> {
    let texts = list.elements().filter_map(|text| text.str());
    texts.map(|text| text.into_owned()).collect()
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("texts are JSON")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn an_engine_learns_no_alias_and_an_inspect_shows_all() {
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
            let told: Value = serde_json::from_slice(&body.finish()).expect("JSON");
            assert_eq!(told["HostConfig"]["Dns"], *servers);
            let endpoints = &told["NetworkingConfig"]["EndpointsConfig"];
            assert_eq!(endpoints["ov"]["Aliases"], json!([]));
            assert_eq!(endpoints["local"]["Aliases"], json!(["here"]));
            let inspect = json!({
                "Config": {"Labels": told["Labels"]},
                "HostConfig": told["HostConfig"],
                "NetworkSettings": {"Networks": {"ov": {"Aliases": ["0123456789ab"]}}},
            });
            let shown = restored(inspect.to_string().as_bytes()).expect("JSON");
            let shown: Value = serde_json::from_slice(&shown).expect("JSON");
            assert_eq!(shown["HostConfig"]["Dns"], host["Dns"]);
            let aliases = &shown["NetworkSettings"]["Networks"]["ov"]["Aliases"];
            assert_eq!(*aliases, json!(["web", "www", "0123456789ab"]));
        };
        let ours = json!(["10.128.1.126"]);
        check(&json!({"Dns": null}), &ours);
        check(&json!({}), &ours);
        check(&json!({"Dns": []}), &ours);
        check(
            &json!({"Dns": ["1.1.1.1"]}),
            &json!(["10.128.1.126", "1.1.1.1"]),
        );
    }

    #[test]
    fn other_containers_are_shown_as_they_are() {
        let inspect = br#"{"Config":{"Labels":{"a":"b"}},"HostConfig":{"Dns":["1.1.1.1"]}}"#;
        assert_eq!(restored(inspect).expect("JSON"), inspect);
        // Its image was committed from a container with a label of ours.
        let asked = json!({"aliases": {}, "switches": ["10.128.1.126"]}).to_string();
        let inspect =
            json!({"Config": {"Labels": {labels::NAMES: asked}}, "HostConfig": {"Dns": []}});
        let inspect = inspect.to_string();
        assert_eq!(
            restored(inspect.as_bytes()).expect("JSON"),
            inspect.as_bytes()
        );
    }
}
