//! Decides whether an engine can become a node, and under which name.
//!
//! **Invariant**: engine IDs and node names are unique.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_model::inventory::{Facts, Node};
use flotilla_model::{ClusterId, Endpoint, NodeName};

use crate::view::Settings;

/// An engine that should be in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredNode {
    /// The engine's endpoint.
    pub endpoint: Endpoint,
    /// The node's name. The default is the engine's host name.
    pub name: Option<NodeName>,
    /// The address that clients see for the node's published ports. The default is the endpoint's address.
    pub address: Option<String>,
    /// The manager assumed this engine, since none was given. It is left out if it does not respond at the start.
    pub assumed: bool,
}

impl DesiredNode {
    /// Returns the engine at an endpoint, without further settings.
    pub const fn at(endpoint: Endpoint) -> Self {
        Self {
            endpoint,
            name: None,
            address: None,
            assumed: false,
        }
    }
}

/// Returns the reason why an engine with these facts cannot join.
pub fn rejection_reason(
    member: &DesiredNode,
    facts: &Facts,
    cluster: ClusterId,
    joined: &[Arc<Node>],
) -> Option<String> {
    if facts.engine_id == cluster.to_string() {
        let why = "it is this cluster itself: give the address of a Docker Engine";
        return Some(why.to_owned());
    }
    let mut joined = joined.iter();
    let twin = joined.find(|node| node.facts.engine_id == facts.engine_id)?;
    let name = &twin.info.name;
    let endpoint = twin.info.endpoint.shown();
    let new = &member.endpoint;
    Some(format!(
        "its engine id is that of node {name} ({endpoint}). If that engine has a new address, run `flotilla node update {name} \
         --endpoint {new}`. If one machine is a copy of the other, remove /var/lib/docker/engine-id on the copy and restart \
         its engine"
    ))
}

/// Returns the name of a new node: the given one, or its host's with a number if that is taken.
pub fn name(
    member: &DesiredNode,
    facts: &Facts,
    settings: &Settings,
    joined: &[Arc<Node>],
) -> NodeName {
    // A name that the configuration gives to one engine is not available to others, even if they join first.
    let given = &settings.configured_names;
    let joined = joined.iter().map(|node| &node.info.name);
    let taken: BTreeSet<NodeName> = joined.chain(given.values()).cloned().collect();
    match member.name.as_ref().or(given.get(&member.endpoint)) {
        Some(name) => name.clone(),
        None => distinct(&hostname(facts, &member.endpoint), &taken),
    }
}

/// Returns the name for an engine in errors before it has joined.
pub fn provisional_name(member: &DesiredNode) -> NodeName {
    let from_endpoint = member
        .endpoint
        .published_address()
        .unwrap_or("local")
        .parse();
    member
        .name
        .clone()
        .or(from_endpoint.ok())
        .unwrap_or_else(unnamed)
}

fn unnamed() -> NodeName {
    "node".parse().expect("a valid name")
}

fn hostname(facts: &Facts, endpoint: &Endpoint) -> NodeName {
    let address = || endpoint.published_address()?.parse().ok();
    let own = facts.hostname.parse().ok();
    own.or_else(address).unwrap_or_else(unnamed)
}

/// Returns the first free name of `host`, `host-2`, `host-3` …
fn distinct(wanted: &NodeName, taken: &BTreeSet<NodeName>) -> NodeName {
    let numbered = |number| format!("{wanted}-{number}").parse::<NodeName>().ok();
    std::iter::once(Some(wanted.clone()))
        .chain((2..).map(numbered))
        .flatten()
        .find(|name| !taken.contains(name))
        .unwrap_or_else(unnamed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_hostnames_are_numbered() {
        let name = |text: &str| text.parse::<NodeName>().expect("valid");
        let taken = |names: &[&str]| names.iter().map(|n| name(n)).collect();
        assert_eq!(distinct(&name("web"), &taken(&[])), name("web"));
        assert_eq!(distinct(&name("web"), &taken(&["web"])), name("web-2"));
        assert_eq!(
            distinct(&name("web"), &taken(&["web", "web-2", "web-4"])),
            name("web-3")
        );
    }
}
