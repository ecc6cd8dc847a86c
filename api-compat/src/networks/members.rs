//! `POST /networks/{id}/connect` and `/disconnect`: the container in the request, and the body for its engine.
//!
//! Source: Engine 28.5.2, observed; moby `api/server/router/network`.
//!
//! **Invariant**: everything that the client sent reaches the engine, except that the IDs of container and network are
//! replaced.

use std::net::Ipv4Addr;

use crate::containers::create::{kind_of, syntax_error, with_network_id};
use crate::extensions::dns_names::strings;
use crate::json::edit::{Edit, quote};
use crate::json::view::{Malformed, View};
use crate::protocol::error::ApiError;

/// The requested operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Connects the container to the network.
    Connect,
    /// Disconnects the container from the network.
    Disconnect,
}

/// The container to connect or disconnect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectRequest {
    /// `Container`: its name or ID.
    pub container: String,
    /// `Force`: disconnect it even if its engine cannot find it.
    pub forced: bool,
    /// `EndpointConfig.IPAMConfig.IPv4Address`: the requested static address.
    pub address: Option<Ipv4Addr>,
    /// `EndpointConfig.Aliases`: the container's aliases on the network.
    pub aliases: Vec<String>,
}

impl Change {
    /// Parses and validates a body, with the engine's error messages.
    pub fn read(self, body: &[u8]) -> Result<ConnectRequest, ApiError> {
        let missing_name = || ApiError::bad_parameter("invalid name or ID supplied: \"\"");
        if body.is_empty() {
            return Err(missing_name());
        }
        let request = parse(body)?;
        if !request.is_object() && !request.is_null() {
            let go_type = match self {
                Self::Connect => "network.ConnectOptions",
                Self::Disconnect => "network.DisconnectOptions",
            };
            return Err(ApiError::bad_parameter(format!(
                "invalid JSON: json: cannot unmarshal {} into Go value of type {go_type}",
                kind_of(request)
            )));
        }
        let mut objects = [Some(request), endpoint(request)].into_iter().flatten();
        if let Some(field) = objects.find_map(|object| object.repeated_field()) {
            return Err(ApiError::bad_parameter(format!(
                "invalid JSON: the field {field} occurs twice"
            )));
        }
        let container = request.get_folded("Container").and_then(|name| name.str());
        let forced = request.get_folded("Force").and_then(|force| force.bool());
        let endpoint = endpoint(request);
        let ipam = endpoint.and_then(|endpoint| endpoint.get_folded("IPAMConfig"));
        let aliases = endpoint.and_then(|endpoint| endpoint.get_folded("Aliases"));
        let aliases = aliases.iter().flat_map(View::elements);
        let address = ipam.and_then(|ipam| ipam.get_folded("IPv4Address")?.str());
        Ok(ConnectRequest {
            address: address.and_then(|address| address.parse().ok()),
            container: container
                .filter(|name| !name.is_empty())
                .ok_or_else(missing_name)?
                .into_owned(),
            forced: forced == Some(true),
            aliases: aliases
                .filter_map(|alias| Some(alias.str()?.into_owned()))
                .collect(),
        })
    }
}

/// Returns the body with the engine's own IDs of the container and the network.
pub fn with_ids(body: &[u8], container: &str, network: &str) -> Result<Vec<u8>, ApiError> {
    let request = parse(body)?;
    let mut edit = Edit::new(body).map_err(|error| ApiError::bad_parameter(error.to_string()))?;
    if let Some(name) = request.get_folded("Container") {
        edit.replace(name, quote(container));
    }
    if let Some(endpoint) = endpoint(request)
        && let Some(rewritten) = with_network_id(endpoint, network)
    {
        edit.replace(endpoint, rewritten);
    }
    Ok(edit.finish())
}

/// Returns an inspect response with the aliases that connect requests gave the container, as pairs of a network's name
/// and its aliases.
///
/// An engine ignores a second connect to a bridge, which implements an overlay on each node, so it may not know them.
pub fn with_aliases(inspect: &[u8], given: &[(&str, &[String])]) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(inspect)?;
    let root = edit.root();
    let id = root.text_of("Id");
    let hostname = root.at(&["Config", "Hostname"]).and_then(|name| name.str());
    // Older API versions list the short ID and the hostname among the aliases.
    let is_implicit =
        |alias: &str| id.get(..12) == Some(alias) || hostname.as_deref() == Some(alias);
    for &(network, aliases) in given {
        let path = ["NetworkSettings", "Networks", network, "Aliases"];
        let Some(endpoint) = root.at(&path[..3]) else {
            continue;
        };
        let mut merged = aliases.to_vec();
        for alias in endpoint.get("Aliases").map(strings).unwrap_or_default() {
            if is_implicit(&alias) && !merged.contains(&alias) {
                merged.push(alias);
            }
        }
        edit.set(&path, &serde_json::Value::from(merged).to_string());
    }
    Ok(edit.finish())
}

fn parse(body: &[u8]) -> Result<View<'_>, ApiError> {
    View::parse(body).map_err(|error| ApiError::bad_parameter(syntax_error(body, &error)))
}

fn endpoint(request: View<'_>) -> Option<View<'_>> {
    request.get_folded("EndpointConfig")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_matches_the_engine() {
        let check = |body: &str, expected: &str| {
            let actual = match Change::Connect.read(body.as_bytes()) {
                Ok(ConnectRequest {
                    container,
                    forced,
                    address,
                    aliases,
                }) => {
                    let address = address.map(|address| format!(" at {address}"));
                    let aliases = aliases.iter().map(|alias| format!(" as {alias}"));
                    let aliases: String = aliases.collect();
                    format!(
                        "{container} {forced}{}{aliases}",
                        address.unwrap_or_default()
                    )
                }
                Err(error) => error.message,
            };
            assert_eq!(actual, expected, "{body}");
        };
        check(r#"{"Container":"db"}"#, "db false");
        check(r#"{"container":"db","force":true}"#, "db true");
        check(
            r#"{"Container":"db","EndpointConfig":{"aliases":["a","b"]}}"#,
            "db false as a as b",
        );
        check(
            r#"{"Container":"db","EndpointConfig":{"IPAMConfig":{"IPv4Address":"10.9.0.9"}}}"#,
            "db false at 10.9.0.9",
        );
        for missing_name in ["", "{}", "null", r#"{"Container":""}"#] {
            check(missing_name, "invalid name or ID supplied: \"\"");
        }
        check(
            "[]",
            "invalid JSON: json: cannot unmarshal array into Go value of type network.ConnectOptions",
        );
        check(
            r#"{"Container":"a","container":"b"}"#,
            "invalid JSON: the field container occurs twice",
        );
        check("{", "invalid JSON: unexpected EOF");
    }

    #[test]
    fn request_is_rewritten_with_engine_ids() {
        let rewritten = |body: &str| {
            let rewritten = with_ids(body.as_bytes(), "c1", "n1").expect("a body");
            String::from_utf8(rewritten).expect("text")
        };
        assert_eq!(
            rewritten(
                r#"{"Container":"db","EndpointConfig":{"NetworkID":"front","Aliases":["x"]},"New":1}"#
            ),
            r#"{"Container":"c1","EndpointConfig":{"NetworkID":"n1","Aliases":["x"]},"New":1}"#
        );
        assert_eq!(rewritten(r#"{"Container":"db"}"#), r#"{"Container":"c1"}"#);
    }
}
