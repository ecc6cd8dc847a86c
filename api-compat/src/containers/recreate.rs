//! Reconstructs a container's create request from its inspect response.
//!
//! Source: Engine 28.5.2, observed; moby `runconfig/hostconfig_unix.go`, `daemon/commit.go`.
//!
//! **Invariant**: unknown members are preserved. Only values that the engine generated or would reject are omitted.

use std::borrow::Cow;

use crate::extensions::labels;
use crate::extensions::original_request::Requested;
use crate::json::edit::{Change, Edit, quote};
use crate::json::view::{Malformed, View};

/// The `HostConfig` members that can change after creation, through an update or a network disconnect.
const MUTABLE_FIELDS: [&str; 15] = [
    "BlkioWeight",
    "CpuShares",
    "NanoCpus",
    "CpuPeriod",
    "CpuQuota",
    "CpuRealtimePeriod",
    "CpuRealtimeRuntime",
    "CpusetCpus",
    "CpusetMems",
    "Memory",
    "MemoryReservation",
    "MemorySwap",
    "PidsLimit",
    "RestartPolicy",
    "NetworkMode",
];

/// The members of an endpoint that the engine fills in when the container joins the network.
const ENGINE_ASSIGNED_FIELDS: [&str; 10] = [
    "NetworkID",
    "EndpointID",
    "Gateway",
    "IPAddress",
    "IPPrefixLen",
    "IPv6Gateway",
    "GlobalIPv6Address",
    "GlobalIPv6PrefixLen",
    "MacAddress",
    "DNSNames",
];

/// Builds a create request that reproduces the inspected container. `hostname` is the hostname of the engine's machine.
pub fn create_body(inspect: &[u8], hostname: &str) -> Result<Vec<u8>, Malformed> {
    let root = View::parse(inspect)?;
    let config = root.get("Config").map_or("{}", |config| config.as_json());
    let mut edit = Edit::new(config.as_bytes())?;
    let config = edit.root();
    if let Some(all) = config.get("Labels") {
        edit.members(all, |name, _| match labels::is_hidden(name) {
            true => Change::Drop,
            false => Change::Keep,
        });
    }
    let host = root.get("HostConfig");
    let host_field = |field: &str| host.map_or(Cow::Borrowed(""), |host| host.text_of(field));
    let shares_network = host_field("NetworkMode").starts_with("container:");
    let name = config.text_of("Hostname");
    let is_generated = shares_network
        || host_field("UTSMode") == "host"
        || (host_field("NetworkMode") == "host" && name == hostname)
        || root.text_of("Id").starts_with(&*name);
    if is_generated {
        edit.remove(&["Hostname"]);
    }
    if shares_network {
        // The list includes the image's ports, and the engine rejects exposed ports in this mode.
        edit.remove(&["ExposedPorts"]);
    }
    if config.get("Entrypoint").is_none() {
        // Otherwise the new container would inherit the image's entrypoint.
        edit.set(&["Entrypoint"], r#"[""]"#);
    }
    let mut host = host.map_or(Ok(b"{}".to_vec()), |host| host_config(root, host))?;
    // The devices that the cluster chose are those of this node.
    if let Some(requests) = Requested::device_requests(root) {
        let mut original = Edit::new(&host)?;
        original.set(&["DeviceRequests"], &requests);
        host = original.finish();
    }
    edit.set(&["HostConfig"], &String::from_utf8_lossy(&host));
    edit.set(&["NetworkingConfig"], &networking(root));
    Ok(edit.finish())
}

/// Updates a create request with the inspected container's current limits, restart policy and networks.
pub fn update_body(body: &[u8], inspect: &[u8]) -> Result<Vec<u8>, Malformed> {
    let inspected = View::parse(inspect)?;
    let mut edit = Edit::new(body)?;
    let root = edit.root();
    let inspected_host = inspected.get("HostConfig");
    let current = |field: &str| match field {
        "NetworkMode" => Some(quote(&network_mode(inspected))),
        _ => Some(inspected_host?.get(field)?.as_json().to_owned()),
    };
    let current = MUTABLE_FIELDS
        .iter()
        .filter_map(|field| Some((*field, current(field)?)));
    match root.member_folded("HostConfig").map(|host| host.value) {
        Some(host) if host.is_object() => {
            let is_updated = |name: &str| {
                MUTABLE_FIELDS
                    .iter()
                    .any(|field| field.eq_ignore_ascii_case(name))
            };
            edit.members(host, |name, _| match is_updated(name) {
                true => Change::Drop,
                false => Change::Keep,
            });
            current.for_each(|(field, json)| edit.add(host, field, &json));
        }
        _ => {
            let members: Vec<_> = current
                .map(|(field, json)| format!("{}:{json}", quote(field)))
                .collect();
            edit.put(root, "HostConfig", &format!("{{{}}}", members.join(",")));
        }
    }
    edit.put(root, "NetworkingConfig", &networking(inspected));
    if let Some(address) = inspected.at(&["Config", "MacAddress"]) {
        edit.put(root, "MacAddress", address.as_json());
    }
    Ok(edit.finish())
}

/// A network to connect a container to after it is created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The network, as the body names it.
    pub network: String,
    /// The endpoint's settings as JSON.
    pub settings: String,
}

/// Splits a create request for an engine that accepts only one network in it (API before 1.44). Returns the body with
/// the network in `NetworkMode`, and the other endpoints.
pub fn with_one_network(body: &[u8]) -> Result<(Vec<u8>, Vec<Endpoint>), Malformed> {
    let mut edit = Edit::new(body)?;
    let root = edit.root();
    let networking = root.get_folded("NetworkingConfig");
    let endpoints = networking.and_then(|all| all.get_folded("EndpointsConfig"));
    let host = root.get_folded("HostConfig");
    let mode = host.and_then(|host| host.get_folded("NetworkMode")?.str());
    let is_first = |name: &str| match mode.as_deref() {
        None | Some("" | "default" | "bridge") => matches!(name, "default" | "bridge"),
        Some(mode) => mode == name,
    };
    let mut others = Vec::new();
    if let Some(endpoints) = endpoints.filter(|all| all.members().nth(1).is_some()) {
        edit.members(endpoints, |name, endpoint| match is_first(name) {
            true => Change::Keep,
            false => {
                others.push(Endpoint {
                    network: name.to_owned(),
                    settings: endpoint.as_json().to_owned(),
                });
                Change::Drop
            }
        });
    }
    Ok((edit.finish(), others))
}

/// Removes disconnected networks from a create request. If `NetworkMode` names one, it becomes the first remaining
/// network, or `none`.
pub fn without_networks(
    body: &[u8],
    has_left: impl Fn(&str) -> bool,
) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(body)?;
    let root = edit.root();
    let networking = root.get_folded("NetworkingConfig");
    let mut first = None;
    if let Some(endpoints) = networking.and_then(|all| all.get_folded("EndpointsConfig")) {
        edit.members(endpoints, |name, _| {
            if has_left(name) {
                return Change::Drop;
            }
            first.get_or_insert_with(|| name.to_owned());
            Change::Keep
        });
    }
    let host = root.get_folded("HostConfig");
    let mode = host.and_then(|host| host.get_folded("NetworkMode"));
    if let Some(mode) = mode.filter(|mode| mode.str().is_some_and(|mode| has_left(&mode))) {
        edit.replace(mode, quote(first.as_deref().unwrap_or("none")));
    }
    Ok(edit.finish())
}

fn host_config(root: View<'_>, host: View<'_>) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(host.as_json().as_bytes())?;
    if let Some(links) = edit.root().get("Links") {
        edit.elements(links, |link| {
            let text = link.str().unwrap_or_default();
            // An engine writes `/db:/web/alias` for the link `db:alias`.
            match text.strip_prefix('/').and_then(|text| text.split_once(':')) {
                Some((container, name)) => {
                    let alias = name.rsplit('/').next().unwrap_or(name);
                    Change::Replace(quote(&format!("{container}:{alias}")))
                }
                None => Change::Keep,
            }
        });
    }
    edit.set(&["NetworkMode"], &quote(&network_mode(root)));
    Ok(edit.finish())
}

fn networks(root: View<'_>) -> Option<View<'_>> {
    root.at(&["NetworkSettings", "Networks"])
}

/// Returns the network mode, or another attached network if the container was disconnected from that one.
fn network_mode(root: View<'_>) -> Cow<'_, str> {
    let mode = root.at(&["HostConfig", "NetworkMode"]);
    let mode = mode.and_then(|mode| mode.str()).unwrap_or_default();
    let name = match &*mode {
        "" | "default" => "bridge",
        "host" | "none" => return mode,
        shared if shared.starts_with("container:") => return mode,
        name => name,
    };
    let mut joined = networks(root).into_iter().flat_map(|all| all.members());
    let first = joined.next().map(|network| network.key);
    let is_attached = first.as_deref() == Some(name) || joined.any(|network| network.key == name);
    match is_attached {
        true => mode,
        false => first.unwrap_or(Cow::Borrowed("none")),
    }
}

/// Builds `NetworkingConfig` from the container's networks and their client-specified settings.
fn networking(root: View<'_>) -> String {
    let id = root.text_of("Id");
    let joined = networks(root).into_iter().flat_map(|all| all.members());
    let joined = joined.filter(|network| !matches!(&*network.key, "host" | "none"));
    let endpoints: Vec<_> = joined
        .map(|network| format!("{}:{}", quote(&network.key), endpoint(network.value, &id)))
        .collect();
    format!(r#"{{"EndpointsConfig":{{{}}}}}"#, endpoints.join(","))
}

fn endpoint(endpoint: View<'_>, container: &str) -> String {
    let members = endpoint.members();
    let own = members.filter(|member| {
        !ENGINE_ASSIGNED_FIELDS.contains(&&*member.key) && !member.value.is_null()
    });
    let own = own.map(|member| {
        let json = match &*member.key {
            "Aliases" => {
                // Old engines add the short ID.
                let aliases = member.value.elements().filter_map(|alias| alias.str());
                let given =
                    aliases.filter(|alias| alias.len() < 12 || !container.starts_with(&**alias));
                let given: Vec<_> = given.map(|alias| quote(&alias)).collect();
                format!("[{}]", given.join(","))
            }
            _ => member.value.as_json().to_owned(),
        };
        format!("{}:{json}", quote(&member.key))
    });
    format!("{{{}}}", own.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(body: &[u8]) -> Value {
        serde_json::from_slice(body).expect("JSON")
    }

    /// Returns an inspect response with these parts, for a container whose ID begins with `0a1b2c3d4e5f`.
    fn inspect(config: &Value, host: &Value, networks: &Value) -> Vec<u8> {
        let inspect = json!({
            "Id": format!("0a1b2c3d4e5f{}", "0".repeat(52)),
            "Config": config,
            "HostConfig": host,
            "NetworkSettings": {"Networks": networks},
        });
        inspect.to_string().into_bytes()
    }

    #[test]
    fn create_request_is_reconstructed() {
        let config = json!({
            "Hostname": "0a1b2c3d4e5f", "Image": "busybox", "Cmd": ["top"], "Entrypoint": null, "New": 1,
            "Volumes": {"/data": {}}, "Labels": {"com.flotilla.id": "x", "tier": "one"},
        });
        let host =
            json!({"NetworkMode": "front", "Links": ["/db:/web/base", "log:log"], "Memory": 5});
        let networks = json!({
            "front": {"IPAMConfig": null, "Aliases": ["www", "0a1b2c3d4e5f"], "IPAddress": "172.18.0.2", "DNSNames": ["web"]},
            "back": {"IPAMConfig": {"IPv4Address": "10.77.0.9"}, "Links": ["db:dbx"], "MacAddress": "02:42:ac:12:00:02"},
        });
        let body = create_body(&inspect(&config, &host, &networks), "host1").expect("JSON");
        let expected = json!({
            "Image": "busybox", "Cmd": ["top"], "Entrypoint": [""], "New": 1,
            "Volumes": {"/data": {}}, "Labels": {"tier": "one"},
            "HostConfig": {"NetworkMode": "front", "Links": ["db:base", "log:log"], "Memory": 5},
            "NetworkingConfig": {"EndpointsConfig": {
                "front": {"Aliases": ["www"]},
                "back": {"IPAMConfig": {"IPv4Address": "10.77.0.9"}, "Links": ["db:dbx"]},
            }},
        });
        assert_eq!(read(&body), expected);
    }

    #[test]
    fn only_explicit_hostname_is_preserved() {
        let check = |name: &str, mode: &str, uts: &str, expected: Option<&str>| {
            let config = json!({"Hostname": name, "ExposedPorts": {"80/tcp": {}}});
            let host = json!({"NetworkMode": mode, "UTSMode": uts});
            let body = create_body(&inspect(&config, &host, &json!({})), "host1");
            let body = read(&body.expect("JSON"));
            assert_eq!(body["Hostname"].as_str(), expected, "{name} {mode} {uts}");
            let is_shared = mode.starts_with("container:");
            assert_eq!(body["ExposedPorts"].is_null(), is_shared);
        };
        check("web", "bridge", "", Some("web"));
        check("0a1b2c3d4e5f", "bridge", "", None);
        check("web", "host", "", Some("web"));
        check("host1", "host", "", None);
        check("host1", "bridge", "host", None);
        check("db", "container:5e", "", None);
    }

    #[test]
    fn create_request_reflects_updates() {
        let check = |body: Value, expected: Value| {
            let host = json!({
                "NetworkMode": "front", "Memory": 7, "RestartPolicy": {"Name": "no"}, "Binds": ["/not:/this"],
            });
            let inspect = inspect(&json!({}), &host, &json!({"back": {"Aliases": ["api"]}}));
            let updated = update_body(body.to_string().as_bytes(), &inspect).expect("JSON");
            assert_eq!(read(&updated), expected);
        };
        let current = json!({"EndpointsConfig": {"back": {"Aliases": ["api"]}}});
        let host = json!({"NetworkMode": "back", "Memory": 7, "RestartPolicy": {"Name": "no"}});
        check(
            json!({"Image": "x"}),
            json!({"Image": "x", "HostConfig": host, "NetworkingConfig": current}),
        );
        check(
            json!({
                "Image": "x", "hostconfig": {"memory": 5, "Init": true},
                "NetworkingConfig": {"EndpointsConfig": {"front": {}}},
            }),
            json!({
                "Image": "x", "NetworkingConfig": current,
                "hostconfig": {"Init": true, "NetworkMode": "back", "Memory": 7, "RestartPolicy": {"Name": "no"}},
            }),
        );
    }

    #[test]
    fn networks_are_split_for_old_engines() {
        let check = |mode: &str, networks: Value, first: Value, expected: &str| {
            let body = |endpoints: Value| {
                json!({
                    "HostConfig": {"NetworkMode": mode},
                    "NetworkingConfig": {"EndpointsConfig": endpoints},
                })
            };
            let (one, others) =
                with_one_network(body(networks).to_string().as_bytes()).expect("JSON");
            assert_eq!(read(&one), body(first));
            let others = others.iter();
            let others = others.map(|other| format!("{}{}", other.network, other.settings));
            assert_eq!(others.collect::<Vec<_>>().join(" "), expected);
        };
        check("front", json!({"front": {}}), json!({"front": {}}), "");
        check(
            "front",
            json!({"back": {"x": 1}, "front": {}}),
            json!({"front": {}}),
            r#"back{"x":1}"#,
        );
        check(
            "default",
            json!({"back": {}, "bridge": {}}),
            json!({"bridge": {}}),
            "back{}",
        );
        check("front", json!({"a": {}, "b": {}}), json!({}), "a{} b{}");
    }

    #[test]
    fn disconnected_networks_are_removed() {
        let check = |mode: &str, networks: Value, expected: (&str, Value)| {
            let body = |mode: &str, endpoints: Value| {
                json!({
                    "HostConfig": {"NetworkMode": mode},
                    "NetworkingConfig": {"EndpointsConfig": endpoints},
                })
            };
            let before = body(mode, networks).to_string();
            let after = without_networks(before.as_bytes(), |name| name == "back").expect("JSON");
            assert_eq!(read(&after), body(expected.0, expected.1));
        };
        let both = || json!({"back": {}, "front": {"x": 1}});
        check("front", both(), ("front", json!({"front": {"x": 1}})));
        check("back", both(), ("front", json!({"front": {"x": 1}})));
        check("back", json!({}), ("none", json!({})));
        check("default", json!({}), ("default", json!({})));
    }

    #[test]
    fn network_mode_falls_back_after_disconnect() {
        let check = |mode: &str, networks: Value, expected: &str| {
            let inspect = inspect(&json!({}), &json!({"NetworkMode": mode}), &networks);
            let root = View::parse(&inspect).expect("JSON");
            assert_eq!(network_mode(root), expected, "{mode} {networks}");
        };
        check("front", json!({"back": {}, "front": {}}), "front");
        check("front", json!({"back": {}}), "back");
        check("front", json!({}), "none");
        check("default", json!({"bridge": {}}), "default");
        check("default", json!({"back": {}}), "back");
        check("host", json!({"host": {}}), "host");
        check("container:5e", json!({}), "container:5e");
    }
}
