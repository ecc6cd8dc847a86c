//! The containers that a new one depends on, and that must therefore be on its node.

use std::borrow::Cow;

use super::Create;
use super::fields::{after, before, strings, text};
use crate::json::view::View;

/// The prefix of a mode that is shared with another container.
pub(super) const CONTAINER_MODE_PREFIX: &str = "container:";

/// A container that another one depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dependency<'a> {
    /// The kind of dependency.
    pub kind: DependencyKind,
    /// The name or ID, as given.
    pub container: Cow<'a, str>,
}

/// The kind of dependency between two containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DependencyKind {
    /// `HostConfig.Links`
    Link,
    /// `HostConfig.VolumesFrom`
    VolumesFrom,
    /// `HostConfig.NetworkMode`
    Network,
    /// `HostConfig.PidMode`
    Pid,
    /// `HostConfig.IpcMode`
    Ipc,
}

impl Create<'_> {
    /// Returns the names or IDs of the containers that this one depends on.
    pub fn needed(&self) -> impl Iterator<Item = String> {
        let bare = |need: &Dependency<'_>| need.container.trim_start_matches('/').to_owned();
        self.needs.iter().map(bare)
    }

    /// Returns the names or IDs of the linked containers.
    pub fn linked(&self) -> impl Iterator<Item = String> {
        let links = self
            .needs
            .iter()
            .filter(|need| need.kind == DependencyKind::Link);
        links.map(|link| link.container.trim_start_matches('/').to_owned())
    }
}

/// Returns the containers that this `HostConfig` depends on: for a shared namespace, for volumes, or through a link.
pub fn needs(host: View<'_>) -> Vec<Dependency<'_>> {
    let network =
        after(&text(host, "NetworkMode"), CONTAINER_MODE_PREFIX).map(|container| Dependency {
            kind: DependencyKind::Network,
            container,
        });
    network
        .into_iter()
        .chain(non_network_dependencies(host))
        .collect()
}

pub(super) fn non_network_dependencies(host: View<'_>) -> Vec<Dependency<'_>> {
    let mut needs = Vec::new();
    for (kind, field) in [
        (DependencyKind::Link, "Links"),
        (DependencyKind::VolumesFrom, "VolumesFrom"),
    ] {
        let named = strings(host, field).map(|entry| before(&entry, ':'));
        needs.extend(named.map(|container| Dependency { kind, container }));
    }
    for (kind, field) in [
        (DependencyKind::Pid, "PidMode"),
        (DependencyKind::Ipc, "IpcMode"),
    ] {
        let container = after(&text(host, field), CONTAINER_MODE_PREFIX);
        needs.extend(container.map(|container| Dependency { kind, container }));
    }
    needs
}
