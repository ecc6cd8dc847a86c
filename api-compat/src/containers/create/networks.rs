//! The network mode of a new container, and the networks that it joins.

use std::borrow::Cow;

use super::dependencies::CONTAINER_MODE_PREFIX;
use super::fields::{after, keys, text};
use super::{Create, Dependency, DependencyKind};
use crate::json::edit::quote;
use crate::json::view::View;

/// `HostConfig.NetworkMode`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum NetworkMode<'a> {
    /// `default`, `bridge` or unset. Like an endpoint named `default`, this does not constrain placement.
    #[default]
    Default,
    /// The host's network: exposed ports are the host's own.
    Host,
    /// `none`
    None,
    /// `container:x`
    Container(Cow<'a, str>),
    /// A network by name or ID.
    Named(Cow<'a, str>),
}

impl NetworkMode<'_> {
    /// Returns true for host networking, where ports are not published.
    pub fn is_host(&self) -> bool {
        *self == Self::Host
    }

    /// Returns true if the container's ports can be published.
    pub fn can_publish(&self) -> bool {
        matches!(self, Self::Default | Self::Named(_))
    }
}

/// A network's name and ID on the container's engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineNetwork {
    /// The name on the engine.
    pub name: String,
    /// The ID on the engine, for endpoints that give one.
    pub id: String,
}

impl<'a> Create<'a> {
    pub(super) fn read_network(&mut self, host: View<'a>) {
        let mode = text(host, "NetworkMode");
        self.network_mode = match &*mode {
            "" | "default" | "bridge" => NetworkMode::Default,
            "host" => NetworkMode::Host,
            "none" => NetworkMode::None,
            _ => match after(&mode, CONTAINER_MODE_PREFIX) {
                Some(container) => {
                    self.needs.push(Dependency {
                        kind: DependencyKind::Network,
                        container: container.clone(),
                    });
                    NetworkMode::Container(container)
                }
                None => {
                    self.networks.push(mode.clone());
                    NetworkMode::Named(mode)
                }
            },
        };
    }

    pub(super) fn join_endpoints(&mut self, root: View<'a>) {
        for name in keys(endpoints(root)) {
            let is_predefined = matches!(&*name, "default" | "bridge" | "host" | "none" | "");
            if !is_predefined && !self.networks.contains(&name) {
                self.networks.push(name);
            }
        }
    }
}

/// `NetworkingConfig.EndpointsConfig`
pub(crate) fn endpoints(root: View<'_>) -> Option<View<'_>> {
    root.get_folded("NetworkingConfig")?
        .get_folded("EndpointsConfig")
}

/// Returns the endpoint with the engine's own network ID, or `None` if the endpoint gives no ID.
pub fn with_network_id(endpoint: View<'_>, id: &str) -> Option<String> {
    let given = endpoint.get_folded("NetworkID")?;
    given.str().filter(|given| !given.is_empty())?;
    let start = given.span().start - endpoint.span().start;
    let end = given.span().end - endpoint.span().start;
    let json = endpoint.as_json();
    Some(format!("{}{}{}", &json[..start], quote(id), &json[end..]))
}
