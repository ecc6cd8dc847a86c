//! The ports that a new container exposes and publishes.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::Create;
use super::fields::text;
use crate::containers::list_filter::split_port;
use crate::go::strconv;
use crate::json::view::View;
use crate::protocol::error::ApiError;

/// A request for a host port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort<'a> {
    /// The key in `PortBindings`. With `index`, it identifies the binding for
    /// [`Body::set_host_port`](super::Body::set_host_port).
    pub key: Cow<'a, str>,
    /// The position among the key's bindings.
    pub index: usize,
    /// The container's port.
    pub private: u16,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
    /// The host's address; empty for all addresses.
    pub address: Cow<'a, str>,
    /// The requested host port.
    pub wanted: PortChoice,
}

/// The acceptable numbers for a host port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortChoice {
    /// Any number: none was given, or 0.
    Random,
    /// Exactly this number.
    Number(u16),
    /// Any number in this inclusive range.
    Range(u16, u16),
}

impl Create<'_> {
    /// Returns the key, number and protocol of each unbound port that `PublishAllPorts` publishes. The caller must
    /// first add the image's exposed ports to `exposed`.
    pub fn auto_published_ports(&self) -> impl Iterator<Item = (&str, u16, &str)> {
        let is_bound = |key: &str| self.host_ports.iter().any(|port| port.key == *key);
        let exposed = exposed_ports(&self.exposed).filter(|_| self.publish_all);
        exposed.filter(move |(key, ..)| !is_bound(key))
    }
}

/// Parses exposed ports such as `80/tcp` into number and protocol, without duplicates. Skips invalid ones.
pub fn exposed_ports<'a>(
    exposed: &'a [Cow<'_, str>],
) -> impl Iterator<Item = (&'a str, u16, &'a str)> {
    let exposed: BTreeSet<&str> = exposed.iter().map(|key| &**key).collect();
    exposed.into_iter().filter_map(|key| {
        let (number, protocol) = split_port(key);
        let number = strconv::parse_port(number).ok()?;
        (number > 0).then_some((key, number, protocol))
    })
}

pub(super) fn host_ports<'a>(bindings: View<'a>) -> Result<Vec<HostPort<'a>>, ApiError> {
    let invalid = |text: &str| {
        ApiError::bad_parameter(format!(
            "invalid port specification: {}",
            strconv::quote(text)
        ))
    };
    let mut ports = Vec::new();
    for member in bindings.members() {
        let (number, protocol) = split_port(&member.key);
        let private = strconv::parse_port(number).map_err(|_| invalid(number))?;
        let protocol = protocol.to_ascii_lowercase();
        for (index, binding) in member.value.elements().enumerate() {
            let host_port = text(binding, "HostPort");
            let wanted = parse_host_port(&host_port).ok_or_else(|| invalid(&host_port))?;
            let address = text(binding, "HostIp");
            ports.push(HostPort {
                key: member.key.clone(),
                index,
                private,
                protocol: protocol.clone(),
                address,
                wanted,
            });
        }
    }
    Ok(ports)
}

fn parse_host_port(host_port: &str) -> Option<PortChoice> {
    let port = split_port(host_port).0;
    if port.is_empty() {
        return Some(PortChoice::Random);
    }
    let (first, last) = port.split_once('-').unwrap_or((port, port));
    match (
        strconv::parse_port(first).ok()?,
        strconv::parse_port(last).ok()?,
    ) {
        (0, 0) => Some(PortChoice::Random),
        (first, last) if first == last => Some(PortChoice::Number(first)),
        (first, last) => (first < last).then_some(PortChoice::Range(first, last)),
    }
}
