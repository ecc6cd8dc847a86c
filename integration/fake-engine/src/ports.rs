//! Host port allocation.
//!
//! **Invariant**: no two running containers bind the same host port.

use std::ops::RangeInclusive;

use serde_json::{Value, json};

use crate::{ApiError, Engine, State, render, text};

/// The ephemeral port range.
const EPHEMERAL_PORTS: RangeInclusive<u16> = 32768..=60999;

/// A requested port binding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Binding {
    /// The container's port, such as `80/tcp`.
    pub(super) private: String,
    address: String,
    /// The host port, or 0 for an ephemeral one.
    number: u16,
}

/// An allocated host port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bound {
    /// The container's port, such as `80/tcp`.
    pub private: String,
    /// The host address, by default `0.0.0.0`.
    pub(super) address: String,
    /// The host port.
    pub number: u16,
}

impl Binding {
    /// Returns the container port and the requested binding as JSON.
    pub(super) fn to_json(&self) -> (&str, Value) {
        let number = match self.number {
            0 => String::new(),
            number => number.to_string(),
        };
        let host = json!({"HostIp": self.address, "HostPort": number});
        (&self.private, host)
    }
}

/// Returns the port bindings of a `HostConfig`.
pub(super) fn bindings(host: &Value) -> Vec<Binding> {
    let all = host["PortBindings"].as_object().into_iter().flatten();
    let each = all.flat_map(|(private, bindings)| {
        let bindings = bindings.as_array().into_iter().flatten();
        bindings.map(|binding| Binding {
            private: private.clone(),
            address: text(&binding["HostIp"]),
            number: text(&binding["HostPort"]).parse().unwrap_or_default(),
        })
    });
    each.collect()
}

impl State {
    /// Chooses the host ports of a starting container. Fails if one is in use.
    pub(super) fn free_ports(&self, container: &str) -> Result<Vec<Bound>, ApiError> {
        let entry = self.resolve_container(container)?;
        let mut bound = Vec::with_capacity(entry.bindings.len());
        for binding in &entry.bindings {
            let address = match &*binding.address {
                "" => "0.0.0.0".to_owned(),
                address => address.to_owned(),
            };
            let with = |number| Bound {
                private: binding.private.clone(),
                address: address.clone(),
                number,
            };
            let is_free = |port: &Bound| {
                let others = self.containers.values().flat_map(|entry| &entry.ports);
                !others.chain(&bound).any(|other| port.conflicts_with(other))
            };
            let found = match binding.number {
                0 => EPHEMERAL_PORTS.map(with).find(is_free),
                number => Some(with(number)).filter(is_free),
            };
            bound.push(found.ok_or_else(|| {
                let name = &entry.name;
                let endpoint = render::id(entry.number, 0);
                let address = &address;
                let number = binding.number;
                let reason =
                    format!("Bind for {address}:{number} failed: port is already allocated");
                let doing = "driver failed programming external connectivity on endpoint";
                (500, format!("{doing} {name} ({endpoint}): {reason}"))
            })?);
        }
        Ok(bound)
    }
}

impl Engine {
    /// Returns true if a running container publishes this port.
    pub fn publishes(&self, number: u16) -> bool {
        let state = self.lock();
        let mut ports = state
            .containers
            .values()
            .flat_map(|container| &container.ports);
        ports.any(|port| port.number == number)
    }
}

impl Bound {
    /// Returns the container port and the allocated binding as JSON.
    pub(super) fn to_json(&self) -> (&str, Value) {
        let host = json!({"HostIp": self.address, "HostPort": self.number.to_string()});
        (&self.private, host)
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        let protocol = |bound: &Self| {
            bound
                .private
                .split_once('/')
                .map(|(_, name)| name.to_owned())
        };
        let is_all = |bound: &Self| matches!(&*bound.address, "0.0.0.0" | "::");
        self.number == other.number
            && protocol(self) == protocol(other)
            && (self.address == other.address || is_all(self) || is_all(other))
    }
}
