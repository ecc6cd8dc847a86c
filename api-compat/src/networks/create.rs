//! Handles `POST /networks/create` without an engine: validates the body, builds the deferred engine request, and
//! renders networks that do not exist on any engine yet.
//!
//! Source: Engine 28.5.2, observed; moby `daemon/network.go` and `ValidateIPAM`. Some errors depend on the host, such
//! as a subnet in use or a driver that rejects its options. They appear only when the network is created on its node.
//!
//! **Invariant**: everything that the client sent reaches the engine, except for the node prefix of the name.

use std::borrow::Cow;
use std::fmt::Display;
use std::net::IpAddr;

use http::StatusCode;

use crate::containers::create::{syntax_error, type_error};
use crate::extensions::labels;
use crate::json::edit::{Edit, quote};
use crate::json::view::{Malformed, View};
use crate::networks::cidr;
use crate::networks::options;
use crate::networks::overlay::DRIVER as OVERLAY;
use crate::protocol::error::ApiError;

/// The driver used if the request names none.
const DEFAULT_DRIVER: &str = "bridge";

/// The request fields that Flotilla uses.
#[derive(Debug, Clone, Default)]
pub struct Create<'a> {
    /// `Name`
    pub name: Cow<'a, str>,
    /// `Driver`; empty for the default one.
    pub driver: Cow<'a, str>,
    /// `ConfigOnly`, or `ConfigFrom`.
    pub is_config: bool,
    /// `Labels`
    pub labels: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// Subnets to which a host has a route as soon as it has created the network.
    routed: Vec<Cow<'a, str>>,
}

impl<'a> Create<'a> {
    /// Parses and validates a body, with the engine's error messages.
    pub fn read(body: &'a [u8]) -> Result<Self, ApiError> {
        if body.iter().all(u8::is_ascii_whitespace) {
            return Err(empty_name_error());
        }
        let root = View::parse(body)
            .map_err(|error| ApiError::bad_parameter(syntax_error(body, &error)))?;
        if root.is_null() {
            return Err(empty_name_error());
        }
        if !root.is_object() {
            return Err(type_error(
                root,
                "value of type network.CreateRequest".to_owned(),
            ));
        }
        let ipam = root.get_folded("IPAM");
        let configs: Vec<_> = ipam
            .and_then(|ipam| ipam.get_folded("Config"))
            .iter()
            .flat_map(View::elements)
            .collect();
        let mut structs = [Some(root), ipam]
            .into_iter()
            .flatten()
            .chain(configs.iter().copied());
        if let Some(field) = structs.find_map(|object| object.repeated_field()) {
            let field = quote(&field);
            return Err(ApiError::bad_parameter(format!(
                "invalid JSON: the field {field} is given twice"
            )));
        }
        let mut create = Self {
            name: text(root, "Name")?,
            driver: text(root, "Driver")?,
            is_config: is_true(root, "ConfigOnly")
                || root.get_folded("ConfigFrom").is_some_and(|from| {
                    from.get_folded("Network")
                        .and_then(|name| name.str())
                        .is_some_and(|name| !name.is_empty())
                }),
            labels: labels(root)?,
            routed: Vec::new(),
        };
        create.check(root)?;
        check_subnets(&configs)?;
        if create.is_config {
            return Ok(create);
        }
        let options = root.get_folded("Options");
        let options: Vec<_> = options.iter().flat_map(View::string_pairs).collect();
        let driver = match &*create.driver {
            "" => DEFAULT_DRIVER,
            driver => driver,
        };
        options::check(driver, &options)?;
        if driver == DEFAULT_DRIVER {
            check_families(root, &configs)?;
        }
        let is_routed = matches!(driver, DEFAULT_DRIVER | OVERLAY);
        if is_routed && !options::inhibits_ipv4(&options) {
            create.routed.extend(configs.iter().filter_map(subnet));
        }
        Ok(create)
    }

    fn check(&self, root: View<'_>) -> Result<(), ApiError> {
        check_name(&self.name)?;
        if matches!(&*self.driver, "host" | "null") {
            return Err(forbidden(format!(
                "only one instance of \"{}\" network is allowed",
                self.driver
            )));
        }
        // Options of overlay networks are validated in `networks::overlay`.
        let is_overlay = self.driver == OVERLAY;
        if is_true(root, "Ingress") && !is_overlay {
            return Err(forbidden(
                "Ingress network can only be global scope network".to_owned(),
            ));
        }
        if text(root, "Scope")? == "swarm" && !is_overlay {
            return Err(forbidden(
                "cannot create a swarm scoped network when swarm is not active".to_owned(),
            ));
        }
        if is_false(root, "EnableIPv4") && !is_true(root, "EnableIPv6") {
            return Err(ApiError::bad_parameter("IPv4 or IPv6 must be enabled"));
        }
        Ok(())
    }

    /// Returns the requested subnet that contains `address`, if the host would route that address into the new network.
    /// Hosts have a route to the subnets of their bridges.
    pub fn subnet_around(&self, address: IpAddr) -> Option<&str> {
        let mut routed = self.routed.iter().map(|subnet| &**subnet);
        routed.find(|subnet| cidr::parse(subnet).is_some_and(|block| block.contains(&address)))
    }

    /// Returns the value of a label.
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| &**value)
    }
}

/// Returns the subnets in a body; empty if the engine chooses.
pub fn subnets(body: &[u8]) -> Vec<String> {
    let root = View::parse(body).ok();
    let ipam = root.and_then(|root| root.get_folded("IPAM"));
    let configs = ipam.and_then(|ipam| ipam.get_folded("Config"));
    let all = configs.iter().flat_map(View::elements);
    let requested = all.filter_map(|config| subnet(&config));
    requested
        .filter(|subnet| !subnet.is_empty())
        .map(Cow::into_owned)
        .collect()
}

/// Rejects a name that every engine rejects, or that the cluster needs.
pub fn check_name(name: &str) -> Result<(), ApiError> {
    if name.trim().is_empty() {
        return Err(empty_name_error());
    }
    if matches!(name, "bridge" | "host" | "none" | "default") {
        return Err(forbidden(format!(
            "operation is not permitted on predefined {name} network "
        )));
    }
    if name.rsplit('/').next() == Some(crate::extensions::internal_objects::INGRESS_BRIDGE) {
        return Err(forbidden(format!(
            "the network name {name} is reserved: choose another"
        )));
    }
    Ok(())
}

/// Returns true if an engine with this `GET /info` lists the driver. Also returns true for names of published plugins,
/// which the list lacks.
pub fn knows_driver(info: &[u8], driver: &str) -> bool {
    let is_plain = !driver.contains(['/', ':']);
    let listed = View::parse(info)
        .ok()
        .and_then(|info| info.at(&["Plugins", "Network"]));
    match listed {
        Some(listed) if is_plain && !driver.is_empty() => listed
            .elements()
            .any(|known| known.str().as_deref() == Some(driver)),
        Some(_) | None => true,
    }
}

/// Returns the body that creates the network on an engine, under this name and with additional labels. Sets
/// `CheckDuplicate`, so that old engines reject a duplicate name.
pub fn for_engine(spec: &[u8], name: &str, added: &[(&str, &str)]) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(spec)?;
    let root = edit.root();
    edit.put(root, "Name", &quote(name));
    edit.put(root, "CheckDuplicate", "true");
    match root.get_folded("Labels").filter(View::is_object) {
        Some(own) => {
            for (key, value) in added {
                match own.get(key) {
                    Some(given) => edit.replace(given, quote(value)),
                    None => edit.add(own, key, &quote(value)),
                }
            }
        }
        None => {
            let pairs: Vec<_> = added
                .iter()
                .map(|(key, value)| format!("{}:{}", quote(key), quote(value)))
                .collect();
            edit.put(root, "Labels", &format!("{{{}}}", pairs.join(",")));
        }
    }
    Ok(edit.finish())
}

/// Renders a network that does not exist on any engine yet, as a network without containers.
pub fn render_pending(
    spec: &[u8],
    name: &str,
    id: impl Display,
    created: impl Display,
) -> Result<String, Malformed> {
    let root = View::parse(spec)?;
    let ipam = root.get_folded("IPAM");
    let json = |object: Option<View<'_>>, field: &str, absent: &str| {
        let value = object.and_then(|object| object.get_folded(field));
        value
            .filter(|value| !value.is_null())
            .map_or_else(|| absent.to_owned(), |value| value.as_json().to_owned())
    };
    let given = |object: Option<View<'_>>, field: &str, absent: &str| {
        let value = object.and_then(|object| object.get_folded(field)?.str());
        quote(
            &value
                .filter(|text| !text.is_empty())
                .unwrap_or(absent.into()),
        )
    };
    let of = |field: &str, absent: &str| json(Some(root), field, absent);
    Ok(format!(
        concat!(
            r#"{{"Name":{},"Id":"{}","Created":"{}","Scope":"local","Driver":{},"EnableIPv4":{},"EnableIPv6":{},"#,
            r#""IPAM":{{"Driver":{},"Options":{},"Config":{}}},"Internal":{},"Attachable":{},"Ingress":false,"#,
            r#""ConfigFrom":{},"ConfigOnly":{},"Containers":{{}},"Options":{},"Labels":{}}}"#
        ),
        quote(name),
        id,
        created,
        given(Some(root), "Driver", DEFAULT_DRIVER),
        of("EnableIPv4", "true"),
        of("EnableIPv6", "false"),
        given(ipam, "Driver", "default"),
        json(ipam, "Options", "null"),
        json(ipam, "Config", "[]"),
        of("Internal", "false"),
        of("Attachable", "false"),
        of("ConfigFrom", r#"{"Network":""}"#),
        of("ConfigOnly", "false"),
        of("Options", "{}"),
        of("Labels", "{}"),
    ))
}

/// Rewrites an engine's description of a cluster network: substitutes the cluster's ID and removes hidden labels.
pub fn with_cluster_id(network: View<'_>, id: impl Display) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(network.as_json().as_bytes())?;
    let root = edit.root();
    edit.set(&["Id"], &format!("\"{id}\""));
    if let Some(all) = root.get("Labels") {
        edit.members(all, |name, _| match labels::is_hidden(name) {
            true => crate::json::edit::Change::Drop,
            false => crate::json::edit::Change::Keep,
        });
    }
    Ok(edit.finish())
}

fn empty_name_error() -> ApiError {
    ApiError::bad_parameter("invalid name: name is empty")
}

fn forbidden(message: String) -> ApiError {
    ApiError {
        status: StatusCode::FORBIDDEN,
        message,
    }
}

fn text<'a>(root: View<'a>, field: &str) -> Result<Cow<'a, str>, ApiError> {
    match root.get_folded(field).filter(|value| !value.is_null()) {
        None => Ok(Cow::Borrowed("")),
        Some(value) => value.str().ok_or_else(|| {
            let target = format!("struct field CreateRequest.{field} of type string");
            type_error(value, target)
        }),
    }
}

fn is_true(root: View<'_>, field: &str) -> bool {
    root.get_folded(field).and_then(|value| value.bool()) == Some(true)
}

fn is_false(root: View<'_>, field: &str) -> bool {
    root.get_folded(field).and_then(|value| value.bool()) == Some(false)
}

type Labels<'a> = Vec<(Cow<'a, str>, Cow<'a, str>)>;

fn labels(root: View<'_>) -> Result<Labels<'_>, ApiError> {
    let Some(all) = root.get_folded("Labels").filter(|all| !all.is_null()) else {
        return Ok(Vec::new());
    };
    if !all.is_object() {
        let target = "struct field CreateRequest.Labels of type map[string]string";
        return Err(type_error(all, target));
    }
    let mut labels = Vec::new();
    for label in all.members() {
        let value = label.value.str().ok_or_else(|| {
            let target = format!(
                "struct field CreateRequest.Labels.{} of type string",
                label.key
            );
            type_error(label.value, target)
        })?;
        labels.push((label.key, value));
    }
    Ok(labels)
}

fn subnet<'a>(config: &View<'a>) -> Option<Cow<'a, str>> {
    config.get_folded("Subnet")?.str()
}

/// Checks that a bridge has at most one subnet per address family.
fn check_families(root: View<'_>, configs: &[View<'_>]) -> Result<(), ApiError> {
    let count = |is_family: fn(IpAddr) -> bool| {
        let blocks = configs
            .iter()
            .filter_map(|config| cidr::parse(&subnet(config)?));
        blocks.filter(|block| is_family(block.addr())).count()
    };
    let ipv4_count = count(|address| address.is_ipv4());
    let ipv6_count = count(|address| address.is_ipv6());
    let is_too_many = !is_false(root, "EnableIPv4") && ipv4_count > 1
        || is_true(root, "EnableIPv6") && ipv6_count > 1;
    match is_too_many {
        true => Err(forbidden(
            "bridge driver doesn't support multiple subnets".to_owned(),
        )),
        false => Ok(()),
    }
}

/// Checks the requested subnets. As on an engine, the error lists every problem.
fn check_subnets(configs: &[View<'_>]) -> Result<(), ApiError> {
    let errors: Vec<_> = configs
        .iter()
        .flat_map(|config| ipam_errors(*config))
        .collect();
    if errors.is_empty() {
        return Ok(());
    }
    let all = match errors.as_slice() {
        [one] => one.clone(),
        several => {
            let several: Vec<_> = several.iter().map(|one| format!("* {one}")).collect();
            several.join("\n")
        }
    };
    Err(ApiError::bad_parameter(format!(
        "invalid network config:\n{all}"
    )))
}

fn ipam_errors(config: View<'_>) -> Vec<String> {
    let text = |field| {
        let value = config.get_folded(field).and_then(|value| value.str());
        value.filter(|text| !text.is_empty())
    };
    let subnet = text("Subnet").unwrap_or_default();
    let Some(block) = cidr::parse(&subnet) else {
        return vec![format!(
            "invalid subnet {subnet}: invalid CIDR block notation"
        )];
    };
    let mut errors = Vec::new();
    if block.network() != block.addr() {
        let canonical = block.trunc();
        errors.push(format!("invalid subnet {subnet}: it should be {canonical}"));
    }
    if let Some(range) = text("IPRange") {
        match cidr::parse(&range) {
            None => errors.push(format!(
                "invalid ip-range {range}: invalid CIDR block notation"
            )),
            Some(inner)
                if inner.prefix_len() < block.prefix_len() || !block.contains(&inner.addr()) =>
            {
                errors.push(format!(
                    "invalid ip-range {range}: parent subnet {subnet} doesn't contain ip-range"
                ))
            }
            Some(_) => {}
        }
    }
    if let Some(gateway) = text("Gateway") {
        match gateway.parse::<IpAddr>() {
            Err(_) => errors.push(format!("invalid gateway {gateway}: invalid address")),
            Ok(address) if !block.contains(&address) => errors.push(format!(
                "invalid gateway {gateway}: parent subnet {subnet} doesn't contain this address"
            )),
            Ok(_) => {}
        }
    }
    let auxiliary = config.get_folded("AuxiliaryAddresses");
    for (name, address) in auxiliary.iter().flat_map(View::string_pairs) {
        match address.parse::<IpAddr>() {
            Err(_) => errors.push(format!("invalid auxiliary address {name}: invalid address")),
            Ok(address) if !block.contains(&address) => errors.push(format!(
                "invalid auxiliary address {name}: parent subnet {subnet} doesn't contain this address"
            )),
            Ok(_) => {}
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[track_caller]
    fn check_read(body: &str, expected: &str) {
        let outcome = Create::read(body.as_bytes()).map_or_else(
            |error| format!("{} {}", error.status.as_u16(), error.message),
            |create| format!("read {}", create.name),
        );
        assert_eq!(outcome, expected, "{body}");
    }

    #[test]
    fn reads_requested_subnets() {
        let check = |ipam: &str, expected: &[&str]| {
            let body = format!(r#"{{"Name":"x","IPAM":{ipam}}}"#);
            assert_eq!(subnets(body.as_bytes()), expected, "{ipam}");
        };
        check("null", &[]);
        check(r#"{"Config":[{"Subnet":""}]}"#, &[]);
        check(r#"{"Config":[{"Gateway":"10.0.0.1"}]}"#, &[]);
        let both = r#"{"config":[{"subnet":"10.0.0.0/8"},{"Subnet":"fd00::/64"}]}"#;
        check(both, &["10.0.0.0/8", "fd00::/64"]);
    }

    /// Expected messages are those of Engine 28.5.2.
    #[test]
    fn errors_match_the_engine() {
        for empty in ["", "{}", r#"{"Name":""}"#] {
            check_read(empty, "400 invalid name: name is empty");
        }
        check_read("{", "400 invalid JSON: unexpected EOF");
        check_read(
            "[]",
            "400 invalid JSON: json: cannot unmarshal array into Go value of type network.CreateRequest",
        );
        check_read(
            r#"{"Name":1}"#,
            "400 invalid JSON: json: cannot unmarshal number into Go struct field CreateRequest.Name of type string",
        );
        check_read(
            r#"{"Name":"x","Labels":{"a":1}}"#,
            "400 invalid JSON: json: cannot unmarshal number into Go struct field CreateRequest.Labels.a of type string",
        );
        for name in ["bridge", "host", "none", "default"] {
            check_read(
                &format!(r#"{{"Name":"{name}"}}"#),
                &format!("403 operation is not permitted on predefined {name} network "),
            );
        }
        check_read(
            r#"{"Name":"x","Driver":"host"}"#,
            "403 only one instance of \"host\" network is allowed",
        );
        check_read(
            r#"{"Name":"x","Scope":"swarm"}"#,
            "403 cannot create a swarm scoped network when swarm is not active",
        );
        check_read(
            r#"{"Name":"x","Ingress":true}"#,
            "403 Ingress network can only be global scope network",
        );
        check_read(
            r#"{"Name":"x","EnableIPv4":false}"#,
            "400 IPv4 or IPv6 must be enabled",
        );
        let with = |config: &str| format!(r#"{{"Name":"x","IPAM":{{"Config":[{config}]}}}}"#);
        let invalid = "400 invalid network config:\n";
        for (config, outcome) in [
            (
                r#"{"Subnet":"nonsense"}"#,
                "invalid subnet nonsense: invalid CIDR block notation",
            ),
            ("{}", "invalid subnet : invalid CIDR block notation"),
            (
                r#"{"Subnet":"10.9.0.1/24"}"#,
                "invalid subnet 10.9.0.1/24: it should be 10.9.0.0/24",
            ),
            (
                r#"{"Subnet":"10.9.0.1/24","Gateway":"x"}"#,
                "* invalid subnet 10.9.0.1/24: it should be 10.9.0.0/24\n* invalid gateway x: invalid address",
            ),
            (
                r#"{"Subnet":"10.9.0.0/24","Gateway":"10.8.0.1"}"#,
                "invalid gateway 10.8.0.1: parent subnet 10.9.0.0/24 doesn't contain this address",
            ),
            (
                r#"{"Subnet":"10.9.0.0/24","IPRange":"10.8.0.0/25"}"#,
                "invalid ip-range 10.8.0.0/25: parent subnet 10.9.0.0/24 doesn't contain ip-range",
            ),
            (
                r#"{"Subnet":"10.9.0.0/24","AuxiliaryAddresses":{"x":"10.8.0.1","y":"foo","z":"10.9.0.2"}}"#,
                "* invalid auxiliary address x: parent subnet 10.9.0.0/24 doesn't contain this address\n* invalid auxiliary address y: invalid address",
            ),
        ] {
            check_read(&with(config), &format!("{invalid}{outcome}"));
        }
        for valid in [
            r#"{"Subnet":"10.9.0.0/24","Gateway":"10.9.0.1","IPRange":"10.9.0.128/25"}"#,
            r#"{"Subnet":"fd00::/64"},{"Subnet":"0.0.0.0/0"}"#,
            "",
        ] {
            check_read(&with(valid), "read x");
        }
        for (families, config, outcome) in [
            (
                "",
                r#"{"Subnet":"10.9.0.0/24"},{"Subnet":"10.8.0.0/24"}"#,
                true,
            ),
            (
                r#""Driver":"bridge","#,
                r#"{"Subnet":"10.9.0.0/24"},{"Subnet":"10.8.0.0/24"}"#,
                true,
            ),
            (
                r#""Driver":"macvlan","#,
                r#"{"Subnet":"10.9.0.0/24"},{"Subnet":"10.8.0.0/24"}"#,
                false,
            ),
            (
                r#""EnableIPv6":true,"#,
                r#"{"Subnet":"fd00:1::/64"},{"Subnet":"fd00:2::/64"}"#,
                true,
            ),
            (
                r#""EnableIPv6":true,"#,
                r#"{"Subnet":"fd00:1::/64"},{"Subnet":"10.9.0.0/24"}"#,
                false,
            ),
        ] {
            let body = format!(r#"{{"Name":"x",{families}"IPAM":{{"Config":[{config}]}}}}"#);
            let several = "403 bridge driver doesn't support multiple subnets";
            check_read(&body, if outcome { several } else { "read x" });
        }
        check_read(
            r#"{"Name":"x","Options":{"com.docker.network.driver.mtu":"-1"}}"#,
            "400 invalid MTU number: -1",
        );
        for name in ["a b", "a/b", "/x", " s ", "container:x"] {
            check_read(&format!(r#"{{"name":"{name}"}}"#), &format!("read {name}"));
        }
    }

    #[test]
    fn bridge_subnets_capture_host_routes() {
        #[track_caller]
        fn check(rest: &str, address: &str, expected: Option<&str>) {
            let body = format!(
                r#"{{"Name":"x",{rest}"EnableIPv6":true,"IPAM":{{"Config":[{{"Subnet":"10.9.0.0/24"}},{{"Subnet":"fd00:1::/64"}}]}}}}"#
            );
            let create = Create::read(body.as_bytes()).expect("fine");
            let address = address.parse().expect("an address");
            assert_eq!(create.subnet_around(address), expected, "{rest} {address}");
        }
        check("", "10.9.0.7", Some("10.9.0.0/24"));
        check("", "fd00:1::7", Some("fd00:1::/64"));
        check("", "10.9.1.7", None);
        check(r#""Driver":"macvlan","#, "10.9.0.7", None);
        check(r#""ConfigOnly":true,"#, "10.9.0.7", None);
        let inhibited = r#""Options":{"com.docker.network.bridge.inhibit_ipv4":"true"},"#;
        check(inhibited, "10.9.0.7", None);
    }

    #[test]
    fn drivers_are_looked_up_in_engine_info() {
        let info = br#"{"Plugins":{"Network":["bridge","macvlan"]}}"#;
        for (driver, known) in [
            ("", true),
            ("macvlan", true),
            ("nosuch", false),
            ("a/b", true),
        ] {
            assert_eq!(knows_driver(info, driver), known, "{driver}");
        }
        assert!(knows_driver(b"", "nosuch"));
    }

    #[test]
    fn duplicate_fields_are_rejected() {
        check_read(
            r#"{"Name":"x","name":"y"}"#,
            "400 invalid JSON: the field \"name\" is given twice",
        );
    }

    #[test]
    fn engine_request_preserves_fields_and_adds_labels() {
        #[track_caller]
        fn check(spec: &str, expected: &str) {
            let forwarded = for_engine(spec.as_bytes(), "x", &[("l", "1")]).expect("JSON");
            assert_eq!(String::from_utf8(forwarded).expect("text"), expected);
        }
        check(
            r#"{"name":"n1/x", "Labels":{"a":"b"},"New":[1.50]}"#,
            r#"{"name":"x", "Labels":{"a":"b","l":"1"},"New":[1.50],"CheckDuplicate":true}"#,
        );
        check(
            r#"{"Name":"x","CheckDuplicate":false,"Labels":null}"#,
            r#"{"Name":"x","CheckDuplicate":true,"Labels":{"l":"1"}}"#,
        );
        check(
            r#"{"Name":"x","Labels":{"l":"other"}}"#,
            r#"{"Name":"x","Labels":{"l":"1"},"CheckDuplicate":true}"#,
        );
    }

    #[test]
    fn pending_network_renders_without_containers() {
        let text = |spec: &str| {
            render_pending(spec.as_bytes(), "x", "id", "2024-11-07T17:20:00Z").expect("JSON")
        };
        assert_eq!(
            text(r#"{"Name":"x"}"#),
            concat!(
                r#"{"Name":"x","Id":"id","Created":"2024-11-07T17:20:00Z","Scope":"local","Driver":"bridge","#,
                r#""EnableIPv4":true,"EnableIPv6":false,"IPAM":{"Driver":"default","Options":null,"Config":[]},"#,
                r#""Internal":false,"Attachable":false,"Ingress":false,"ConfigFrom":{"Network":""},"ConfigOnly":false,"#,
                r#""Containers":{},"Options":{},"Labels":{}}"#
            )
        );
        let requested = text(
            r#"{"driver":"macvlan","EnableIPv6":true,"IPAM":{"Driver":"","Config":[{"Subnet":"10.9.0.0/24"}]},"Labels":{"a":"b"}}"#,
        );
        for part in [
            r#""Driver":"macvlan""#,
            r#""EnableIPv6":true"#,
            r#""IPAM":{"Driver":"default","Options":null,"Config":[{"Subnet":"10.9.0.0/24"}]}"#,
            r#""Labels":{"a":"b"}"#,
        ] {
            assert!(requested.contains(part), "{requested} lacks {part}");
        }
    }

    #[test]
    fn engine_network_gets_cluster_id_and_hides_labels() {
        let from_engine = r#"{"Name":"x","Id":"e1","Labels":{"com.flotilla.network":"n","a":"b","com.flotilla.cluster":"c"}}"#;
        let view = View::parse(from_engine.as_bytes()).expect("JSON");
        assert_eq!(
            String::from_utf8(with_cluster_id(view, "ours").expect("JSON")).expect("text"),
            r#"{"Name":"x","Id":"ours","Labels":{"a":"b"}}"#
        );
    }

    proptest! {
        #[test]
        fn mutated_bodies_stay_valid_json(text in "[\\[\\]{}\",:0a/.]{0,30}", at in 0usize..90, bits in 0u32..200) {
            let body = r#"{"Name":"x","IPAM":{"Config":[{"Subnet":"10.9.0.0/24","Gateway":"10.9.0.1"}]},"Labels":{"a":"b"}}"#;
            let mut broken = body.to_owned();
            broken.insert_str(at.min(body.len()), &text);
            if Create::read(broken.as_bytes()).is_ok() {
                let forwarded = for_engine(broken.as_bytes(), "y", &[("l", "1")]).expect("well-formed");
                prop_assert!(View::parse(&forwarded).is_ok());
                prop_assert!(View::parse(render_pending(broken.as_bytes(), "y", 1, 2).expect("well-formed").as_bytes()).is_ok());
            }
            let config = format!(r#"{{"Name":"x","IPAM":{{"Config":[{{"Subnet":"fd00::1/{bits}"}}]}}}}"#);
            let _ = Create::read(config.as_bytes());
        }
    }
}
