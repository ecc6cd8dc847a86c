//! Validates create requests for overlay networks, and renders these networks.
//!
//! Source: Engine 28.5.2 in a swarm, observed.
//!
//! **Invariant**: unsupported options are rejected, never ignored.

use std::fmt::Display;
use std::net::Ipv4Addr;

use crate::containers::create::{Body, endpoints};
use crate::json::edit::{Edit, quote};
use crate::json::view::{Malformed, View};
use crate::networks::create::render_pending;
use crate::protocol::error::ApiError;
use crate::protocol::version::ApiVersion;

/// The driver's name.
pub const DRIVER: &str = "overlay";
const MTU: &str = "com.docker.network.driver.mtu";
const ENCRYPTED: &str = "encrypted";
/// The first API version with a MAC address per endpoint.
const PER_ENDPOINT_MAC_SINCE: ApiVersion = ApiVersion::new(1, 44);
/// The prefix of `bridge` driver options.
const BRIDGE_OPTION_PREFIX: &str = "com.docker.network.bridge.";

/// The field of a stored create body that records a request for a swarm-scoped bridge network.
const SWARM_BRIDGE: &str = "FlotillaSwarmScopedBridge";

/// Returns true if the body of a create request names the overlay driver, even if it is invalid otherwise.
pub fn names_overlay_driver(body: &[u8]) -> bool {
    let root = View::parse(body).ok();
    let driver = root.and_then(|root| root.get_folded("Driver")?.str());
    driver.is_some_and(|driver| driver == DRIVER)
}

/// Converts a request for a swarm-scoped bridge network into one for an overlay network, which services can use on
/// every node. Returns `None` for other requests, and an error for other drivers with that scope.
pub fn from_swarm_scope(body: &[u8]) -> Result<Option<Vec<u8>>, ApiError> {
    let Ok(mut edit) = Edit::new(body) else {
        return Ok(None);
    };
    let root = edit.root();
    let scope = root.get_folded("Scope").and_then(|scope| scope.str());
    if scope.as_deref() != Some("swarm") {
        return Ok(None);
    }
    let unsupported = |what: &str| {
        Err(ApiError::not_implemented(format!(
            "swarm-scoped networks with {what} are not supported: use the overlay driver, or remove --scope for a network on one node"
        )))
    };
    let driver = root.get_folded("Driver").map(|driver| driver.str());
    match driver.unwrap_or(Some("".into())).as_deref() {
        // `Create::read` reports a driver that is not a string.
        Some(DRIVER) | None => return Ok(None),
        Some("" | "bridge") if has_bridge_options(body) => return unsupported("bridge options"),
        Some("" | "bridge") => {}
        Some(other) => return unsupported(&format!("the driver {}", quote(other))),
    }
    match root.member_folded("Driver") {
        Some(member) => edit.replace(member.value, quote(DRIVER)),
        None => edit.add(root, "Driver", &quote(DRIVER)),
    }
    edit.set(&[SWARM_BRIDGE], "true");
    Ok(Some(edit.finish()))
}

/// Returns true if a create request has the option `encrypted`. As in swarm mode, its value does not matter.
pub fn is_encrypted(body: &[u8]) -> bool {
    let options = View::parse(body)
        .ok()
        .and_then(|root| root.get_folded("Options"));
    let mut all = options.iter().flat_map(View::members);
    all.any(|option| option.key.trim().eq_ignore_ascii_case(ENCRYPTED))
}

/// Adds the option `encrypted` to a create request.
pub fn with_encryption(body: &[u8]) -> Result<Vec<u8>, ApiError> {
    let mut edit = Edit::new(body).map_err(|error| ApiError::bad_parameter(error.to_string()))?;
    if !is_encrypted(body) {
        let key = edit.root().member_folded("Options").map(|it| it.key);
        edit.set(&[key.as_deref().unwrap_or("Options"), ENCRYPTED], r#""""#);
    }
    Ok(edit.finish())
}

/// The addressing that a client requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestedAddresses {
    /// The subnet.
    pub subnet: Option<String>,
    /// The part of the subnet used for dynamic allocation.
    pub range: Option<String>,
    /// The MTU in bytes.
    pub mtu: Option<u32>,
}

impl RequestedAddresses {
    /// Reads a body that `networks::create::Create` has accepted.
    pub fn read(body: &[u8]) -> Result<Self, ApiError> {
        let root = View::parse(body).map_err(|error| ApiError::bad_parameter(error.to_string()))?;
        let is_true = |field: &str| root.get_folded(field).and_then(|on| on.bool()) == Some(true);
        if is_true("EnableIPv6") {
            return Err(unsupported_option("supports only IPv4: remove --ipv6"));
        }
        if is_true("Ingress") {
            return Err(unsupported_option(
                "cannot be an ingress network: the cluster publishes ports without one",
            ));
        }
        let options = root.get_folded("Options");
        let mut requested = Self::default();
        let pairs = options.iter().flat_map(View::string_pairs);
        for (_, value) in pairs.filter(|(name, _)| name == MTU) {
            let mtu = value
                .parse()
                .ok()
                .filter(|mtu| (576..=65_000).contains(mtu));
            let reason = || ApiError::bad_parameter(format!("invalid MTU: {value}"));
            requested.mtu = Some(mtu.ok_or_else(reason)?);
        }
        requested.read_ipam(root)?;
        Ok(requested)
    }

    fn read_ipam(&mut self, root: View<'_>) -> Result<(), ApiError> {
        let Some(ipam) = root.get_folded("IPAM") else {
            return Ok(());
        };
        let driver = ipam.get_folded("Driver").and_then(|driver| driver.str());
        if !matches!(driver.as_deref(), None | Some("" | "default")) {
            return Err(unsupported_option(
                "takes its addresses from the cluster: remove --ipam-driver",
            ));
        }
        let configs = ipam.get_folded("Config");
        let mut configs = configs.iter().flat_map(View::elements);
        let Some(config) = configs.next() else {
            return Ok(());
        };
        if configs.next().is_some() {
            return Err(unsupported_option("supports only one subnet"));
        }
        let text = |field: &str| {
            let text = config.get_folded(field).and_then(|text| text.str());
            text.filter(|text| !text.is_empty())
                .map(|text| text.into_owned())
        };
        let reserved = config.get_folded("AuxiliaryAddresses");
        if text("Gateway").is_some() || reserved.iter().flat_map(View::members).next().is_some() {
            return Err(unsupported_option(
                "has a gateway on each node, whose address is derived from the subnet: remove --gateway and --aux-address",
            ));
        }
        self.subnet = text("Subnet");
        self.range = text("IPRange");
        Ok(())
    }
}

/// Returns true if a create request has `bridge` driver options.
pub fn has_bridge_options(body: &[u8]) -> bool {
    let options = View::parse(body)
        .ok()
        .and_then(|root| root.get_folded("Options"));
    let mut options = options.iter().flat_map(View::string_pairs);
    options.any(|(name, _)| name.starts_with(BRIDGE_OPTION_PREFIX))
}

fn unsupported_option(reason: &str) -> ApiError {
    ApiError::not_implemented(format!("an overlay network {reason}"))
}

/// Returns the static addresses in a container create request, by network.
pub fn static_addresses(create: &[u8]) -> Vec<(String, Ipv4Addr)> {
    let endpoints = View::parse(create).ok().and_then(endpoints);
    let endpoints = endpoints.iter().flat_map(View::members);
    let requested = endpoints.filter_map(|endpoint| {
        let address = static_address(endpoint.value)?;
        Some((endpoint.key.into_owned(), address))
    });
    requested.collect()
}

/// Derives a MAC address from the static IP address of each endpoint on `overlays`. The ARP caches of other hosts then
/// stay valid when the container is rescheduled. Engines before 25 do this themselves.
///
/// Before API 1.44 a create request has a single MAC address, which applies to the network in `NetworkMode`.
pub fn pin_mac_addresses(body: &mut Body<'_>, overlays: &[&str], version: ApiVersion) {
    let edit = body.edit();
    let root = edit.root();
    let lacks_mac = |object: View<'_>| {
        let given = object.get_folded("MacAddress").and_then(|mac| mac.str());
        given.is_none_or(|mac| mac.is_empty())
    };
    let host = root.get_folded("HostConfig");
    let mode = host.and_then(|host| host.get_folded("NetworkMode")?.str());
    for endpoint in endpoints(root).iter().flat_map(View::members) {
        let chosen = static_address(endpoint.value).filter(|_| overlays.contains(&&*endpoint.key));
        let Some(address) = chosen else { continue };
        let is_container_wide = version < PER_ENDPOINT_MAC_SINCE;
        let owner = if is_container_wide {
            root
        } else {
            endpoint.value
        };
        if lacks_mac(owner) && (!is_container_wide || mode.as_ref() == Some(&endpoint.key)) {
            let [a, b, c, d] = address.octets();
            let mac = quote(&format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}"));
            match owner.member_folded("MacAddress") {
                Some(member) => edit.replace(member.value, mac),
                None => edit.add(owner, "MacAddress", &mac),
            }
        }
    }
}

fn static_address(endpoint: View<'_>) -> Option<Ipv4Addr> {
    let ipam = endpoint.get_folded("IPAMConfig")?;
    ipam.get_folded("IPv4Address")?.str()?.parse().ok()
}

/// Renders an overlay network for clients. `members` holds the JSON members of `Containers`.
pub fn render(
    spec: &[u8],
    name: &str,
    id: impl Display,
    created: impl Display,
    subnet: impl Display,
    members: &[String],
) -> Result<String, Malformed> {
    let plain = render_pending(spec, name, id, created)?;
    let mut edit = Edit::new(plain.as_bytes())?;
    let range = View::parse(spec)?.get_folded("IPAM");
    let range = range.and_then(|ipam| ipam.get_folded("Config")?.elements().next());
    let range = range.and_then(|config| config.get_folded("IPRange")?.str());
    let range = range.filter(|range| !range.is_empty());
    let range = range.map_or_else(String::new, |range| {
        format!(",\"IPRange\":{}", quote(&range))
    });
    edit.set(&["Scope"], "\"swarm\"");
    let is_bridge = View::parse(spec)?.get(SWARM_BRIDGE).is_some();
    let driver = if is_bridge { "bridge" } else { DRIVER };
    edit.set(&["Driver"], &quote(driver));
    edit.set(
        &["IPAM", "Config"],
        &format!("[{{\"Subnet\":\"{subnet}\"{range}}}]"),
    );
    edit.set(&["Containers"], &format!("{{{}}}", members.join(",")));
    Ok(String::from_utf8_lossy(&edit.finish()).into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn encryption_can_be_added_to_any_request() {
        assert!(is_encrypted(br#"{"Options":{"encrypted":"false"}}"#));
        for body in ["{}", r#"{"Options":null}"#, r#"{"options":{"a":"b"}}"#] {
            assert!(!is_encrypted(body.as_bytes()));
            assert!(
                is_encrypted(&with_encryption(body.as_bytes()).unwrap()),
                "{body}"
            );
        }
    }

    #[test]
    fn unsupported_options_are_rejected() {
        let check = |body: &str, expected: &str| {
            let actual = match RequestedAddresses::read(body.as_bytes()) {
                Ok(RequestedAddresses { subnet, range, mtu }) => {
                    format!(
                        "{} {} {mtu:?}",
                        subnet.unwrap_or_default(),
                        range.unwrap_or_default()
                    )
                }
                Err(error) => error.message,
            };
            assert!(actual.contains(expected), "{body}: {actual}");
        };
        check(r#"{"IPAM":{"Driver":"default","Config":[]}}"#, "  None");
        check(
            r#"{"IPAM":{"Config":[{"Subnet":"10.1.0.0/16","IPRange":"10.1.8.0/21"}]},"Options":{"com.docker.network.driver.mtu":"1400"}}"#,
            "10.1.0.0/16 10.1.8.0/21 Some(1400)",
        );
        check(
            r#"{"Options":{"com.docker.network.driver.mtu":"x"}}"#,
            "invalid MTU: x",
        );
        check(r#"{"EnableIPv6":true}"#, "supports only IPv4");
        check(r#"{"Ingress":true}"#, "cannot be an ingress network");
        check(r#"{"IPAM":{"Driver":"other"}}"#, "remove --ipam-driver");
        check(
            r#"{"IPAM":{"Config":[{"Gateway":"10.1.0.1"}]}}"#,
            "remove --gateway",
        );
        check(
            r#"{"IPAM":{"Config":[{"Subnet":"10.1.0.0/16"},{"Subnet":"10.2.0.0/16"}]}}"#,
            "supports only one subnet",
        );
    }

    #[test]
    fn static_address_determines_mac_address() {
        let check = |version: u32, own: &str, expected: [&str; 2]| {
            let body = serde_json::json!({
                "Image": "it",
                "HostConfig": {"NetworkMode": "ov"},
                "NetworkingConfig": {"EndpointsConfig": {
                    "ov": {"IPAMConfig": {"IPv4Address": "172.28.0.10"}, "MacAddress": own},
                    "local": {"IPAMConfig": {"IPv4Address": "10.9.0.9"}},
                }},
            });
            let body = body.to_string();
            let mut body = Body::parse(body.as_bytes()).expect("a create");
            pin_mac_addresses(&mut body, &["ov"], ApiVersion::new(1, version));
            let forwarded: Value = serde_json::from_slice(&body.finish()).expect("JSON");
            let endpoints = &forwarded["NetworkingConfig"]["EndpointsConfig"];
            assert_eq!(endpoints["local"]["MacAddress"], Value::Null);
            let actual = [&forwarded["MacAddress"], &endpoints["ov"]["MacAddress"]];
            assert_eq!(actual.map(|mac| mac.as_str().unwrap_or_default()), expected);
        };
        check(51, "", ["", "02:42:ac:1c:00:0a"]);
        check(51, "02:00:00:00:00:01", ["", "02:00:00:00:00:01"]);
        check(41, "", ["02:42:ac:1c:00:0a", ""]);
    }

    #[test]
    fn rendering_matches_swarm_mode() {
        let spec = br#"{"Name":"ov","Driver":"overlay","Attachable":true,"Labels":{"a":"b"}}"#;
        let members = [r#""c1":{"Name":"web"}"#.to_owned()];
        let shown = render(spec, "ov", "ID", "then", "10.128.0.0/18", &members);
        let shown: Value = serde_json::from_str(&shown.expect("JSON")).expect("JSON");
        assert_eq!(shown["Scope"], "swarm");
        assert_eq!(shown["Driver"], "overlay");
        assert_eq!(shown["Attachable"], true);
        assert_eq!(shown["IPAM"]["Config"][0]["Subnet"], "10.128.0.0/18");
        assert_eq!(shown["Containers"]["c1"]["Name"], "web");
    }
}
