//! Maps each published port to its backends, from observed state. Pure.
//!
//! - Containers of one group (a Compose service, or a `com.flotilla.entry` label) share a port.
//! - If several groups publish a port, the first owns it while it has a running container; then the oldest of the rest.
//! - Backends are running containers that publish the port on all addresses of their node.
//! - The node port has the same number, except for tasks, whose engine chooses it.
//!
//! **Invariant**: the cost of a container change depends only on its own ports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::extensions::labels::is_service_group;
use flotilla_model::inventory::{Container, Ingress, RunState};
use flotilla_model::{ContainerId, NodeId, Protocol, PublishedPort};

/// A port of the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct IngressPort {
    /// The transport: TCP or UDP.
    pub(crate) protocol: Protocol,
    /// The number.
    pub(crate) number: u16,
}

impl From<&PublishedPort> for IngressPort {
    fn from(port: &PublishedPort) -> Self {
        Self {
            protocol: port.protocol,
            number: port.number,
        }
    }
}

impl From<&Ingress> for IngressPort {
    fn from(port: &Ingress) -> Self {
        Self {
            protocol: port.protocol,
            number: port.number,
        }
    }
}

/// The containers that share a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Group {
    /// All containers of this group.
    Named(Arc<str>),
    /// A single container, by name. During a move both instances serve.
    Alone(Arc<str>),
    /// The containers with ingress labels. Their placements decide which of them share a port.
    Routed,
}

/// A container's published ports, and the attributes that decide their ownership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Publication {
    /// The container's node.
    pub(crate) node: NodeId,
    /// The group with which it shares ports.
    pub(crate) group: Group,
    /// The time of its start, in nanoseconds since 1970.
    pub(crate) since: i64,
    /// False while its health check has not passed. True without a health check.
    pub(crate) is_healthy: bool,
    /// True for a task or a container with ingress labels. The state decides whether it gets connections.
    pub(crate) is_routed: bool,
    /// The cluster's ports that it publishes, each with the number on its node.
    pub(crate) ports: BTreeMap<IngressPort, u16>,
}

impl Publication {
    /// Returns a container's ingress ports. `None` if it is not running, is unmanaged, or publishes only on specific
    /// addresses.
    pub(crate) fn of(container: &Container) -> Option<Self> {
        container.request?;
        if container.state != RunState::Running {
            return None;
        }
        let ports = ports(container);
        let group = container.entry.as_deref();
        (!ports.is_empty()).then(|| Self {
            node: container.host.id,
            group: match group {
                _ if container.is_routed => Group::Routed,
                Some(name) => Group::Named(name.into()),
                None => Group::Alone(container.name().into()),
            },
            since: container.since.started.unwrap_or(container.created_nanos),
            is_healthy: container.is_healthy(),
            is_routed: container.is_task() || container.is_routed,
            ports,
        })
    }
}

/// Maps a container's ingress ports to node ports. A task has only those of its service.
fn ports(container: &Container) -> BTreeMap<IngressPort, u16> {
    let is_proxied = |port: &IngressPort| port.protocol != Protocol::Sctp;
    if let Some(ingress) = &container.ingress {
        let ports = ingress
            .iter()
            .map(|port| (IngressPort::from(port), port.on_node));
        return ports.filter(|(port, _)| is_proxied(port)).collect();
    }
    let published = container.published.iter();
    let on_all = published.filter(|port| port.address.is_none());
    let ports = on_all.map(|port| (IngressPort::from(port), port.number));
    ports.filter(|(port, _)| is_proxied(port)).collect()
}

/// A container that serves a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Backend {
    /// The container.
    pub(crate) container: ContainerId,
    /// Its node.
    pub(crate) node: NodeId,
    /// Its published port on the node.
    pub(crate) port: u16,
    /// See [`Publication::is_healthy`].
    pub(crate) is_healthy: bool,
    /// See [`Publication::is_routed`].
    pub(crate) is_routed: bool,
}

/// All published ports.
#[derive(Debug, Default)]
pub(crate) struct PortTable {
    publication: BTreeMap<ContainerId, Publication>,
    ports: BTreeMap<IngressPort, Port>,
}

#[derive(Debug)]
struct Port {
    /// Sorted by time of start.
    publishers: BTreeSet<(i64, ContainerId)>,
    owner: Group,
}

impl PortTable {
    /// Applies container changes and returns the affected ports. If several containers appear at once, as at startup,
    /// the one that started first gets the port.
    pub(crate) fn apply(
        &mut self,
        mut changes: Vec<(ContainerId, Option<Publication>)>,
    ) -> BTreeSet<IngressPort> {
        changes.sort_by_key(|(_, publication)| {
            publication.as_ref().map(|publication| publication.since)
        });
        let changes = changes.into_iter();
        changes
            .flat_map(|(container, publication)| self.set(container, publication))
            .collect()
    }

    /// Records the ports that a container serves now, if any. Returns the ports affected by the change.
    fn set(
        &mut self,
        container: ContainerId,
        publication: Option<Publication>,
    ) -> BTreeSet<IngressPort> {
        let before = self.publication.remove(&container);
        if before == publication {
            self.publication
                .extend(publication.map(|same| (container, same)));
            return BTreeSet::new();
        }
        let mut touched = BTreeSet::new();
        if let Some(before) = before {
            for port in before.ports.keys() {
                if let Some(entry) = self.ports.get_mut(port) {
                    entry.publishers.remove(&(before.since, container));
                }
                touched.insert(*port);
            }
        }
        if let Some(publication) = publication {
            for port in publication.ports.keys() {
                let entry = self.ports.entry(*port).or_insert_with(|| Port {
                    publishers: BTreeSet::new(),
                    owner: publication.group.clone(),
                });
                entry.publishers.insert((publication.since, container));
                touched.insert(*port);
            }
            self.publication.insert(container, publication);
        }
        for port in &touched {
            self.choose_owner(*port);
        }
        touched
    }

    /// Returns all containers that publish a port.
    pub(crate) fn publishers(&self, port: IngressPort) -> impl Iterator<Item = ContainerId> {
        self.ports
            .get(&port)
            .into_iter()
            .flat_map(|it| &it.publishers)
            .map(|(_, id)| *id)
    }

    /// Returns the backends of a port, oldest first.
    pub(crate) fn backends(&self, port: IngressPort) -> Vec<Backend> {
        self.members(port, None)
    }

    /// Returns a group's backends for a port, regardless of its owner. Service ports are assigned by the committed
    /// state.
    pub(crate) fn backends_in(&self, port: IngressPort, group: &str) -> Vec<Backend> {
        self.members(port, Some(&Group::Named(group.into())))
    }

    /// Returns true if containers without ingress labels own the port.
    pub(crate) fn is_owned_by_containers(&self, port: IngressPort) -> bool {
        let is_service =
            |owner: &Group| matches!(owner, Group::Named(name) if is_service_group(name));
        self.ports
            .get(&port)
            .is_some_and(|port| port.owner != Group::Routed && !is_service(&port.owner))
    }

    /// Returns the backends of a port in `group`, which defaults to the owner.
    fn members(&self, port: IngressPort, group: Option<&Group>) -> Vec<Backend> {
        let Some(entry) = self.ports.get(&port) else {
            return Vec::new();
        };
        let members = entry.publishers.iter().filter_map(|(_, container)| {
            let publication = self.publication.get(container)?;
            (publication.group == *group.unwrap_or(&entry.owner)).then_some(Backend {
                container: *container,
                node: publication.node,
                port: *publication.ports.get(&port)?,
                is_healthy: publication.is_healthy,
                is_routed: publication.is_routed,
            })
        });
        members.collect()
    }

    /// Returns the backends that would conflict with a new container of `group`.
    pub(crate) fn others(&self, port: IngressPort, group: Option<&str>) -> Vec<Backend> {
        let is_same =
            |owner: &Group| matches!((owner, group), (Group::Named(a), Some(b)) if **a == *b);
        if self
            .ports
            .get(&port)
            .is_some_and(|port| !is_same(&port.owner))
        {
            self.backends(port)
        } else {
            Vec::new()
        }
    }

    /// Chooses the group that owns a port. The owner keeps it while it has a backend.
    fn choose_owner(&mut self, port: IngressPort) {
        let Some(entry) = self.ports.get_mut(&port) else {
            return;
        };
        let groups = || {
            let ids = entry.publishers.iter().map(|(_, container)| container);
            ids.filter_map(|id| {
                self.publication
                    .get(id)
                    .map(|publication| &publication.group)
            })
        };
        if groups().any(|group| *group == entry.owner) {
            return;
        }
        match groups().next().cloned() {
            Some(next) => entry.owner = next,
            None => {
                self.ports.remove(&port);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> ContainerId {
        ContainerId::from_bytes([number; 32])
    }

    fn port(number: u16) -> IngressPort {
        IngressPort {
            protocol: Protocol::Tcp,
            number,
        }
    }

    /// `7 g@2: 80 81` is container 7 of group `g`, started at 2, with two ports. `7 -: ` serves nothing.
    fn read(line: &str) -> (ContainerId, Option<Publication>) {
        let (head, ports) = line.split_once(':').expect("ports");
        let (number, group) = head.split_once(' ').expect("a group");
        let number: u8 = number.parse().expect("a number");
        let publication = group.split_once('@').map(|(group, since)| Publication {
            node: NodeId::from_bytes([number; 16]),
            group: match group {
                "" => Group::Alone(format!("{number}").into()),
                name => Group::Named(name.into()),
            },
            since: since.parse().expect("a time"),
            is_healthy: true,
            is_routed: false,
            ports: ports
                .split_whitespace()
                .map(|number| number.parse().expect("a port"))
                .map(|number| (port(number), number))
                .collect(),
        });
        (id(number), publication)
    }

    fn apply_line(port_table: &mut PortTable, line: &str) -> Vec<u16> {
        let touched = port_table.apply(vec![read(line)]);
        touched.into_iter().map(|port| port.number).collect()
    }

    fn members(port_table: &PortTable, number: u16) -> Vec<u8> {
        let backends = port_table.backends(port(number));
        backends.iter().map(|b| b.container.as_bytes()[0]).collect()
    }

    #[test]
    fn a_group_shares_a_port_and_the_first_keeps_it() {
        let mut port_table = PortTable::default();
        assert_eq!(apply_line(&mut port_table, "1 web@5: 80 81"), [80, 81]);
        assert_eq!(apply_line(&mut port_table, "2 web@9: 80"), [80]);
        // An unrelated container does not get the port, even if it started earlier: the first to publish has it.
        assert_eq!(apply_line(&mut port_table, "3 @1: 80"), [80]);
        assert_eq!(members(&port_table, 80), [1, 2]);
        assert_eq!(members(&port_table, 81), [1]);
        assert_eq!(port_table.others(port(80), None).len(), 2);
        assert!(port_table.others(port(80), Some("web")).is_empty());
        // A repeated update changes nothing.
        assert!(apply_line(&mut port_table, "2 web@9: 80").is_empty());
        assert_eq!(apply_line(&mut port_table, "1 -:"), [80, 81]);
        assert_eq!(members(&port_table, 80), [2]);
        assert!(members(&port_table, 81).is_empty());
        apply_line(&mut port_table, "2 -:");
        assert_eq!(members(&port_table, 80), [3]);
        // A container that returns does not regain ownership.
        apply_line(&mut port_table, "2 web@9: 80");
        assert_eq!(members(&port_table, 80), [3]);
        apply_line(&mut port_table, "3 -:");
        apply_line(&mut port_table, "2 -:");
        assert!(port_table.ports.is_empty());
    }

    #[test]
    fn a_container_that_moves_serves_in_both_places() {
        let mut port_table = PortTable::default();
        let moved = |number: u8, since: i64| {
            let (_, publication) = read(&format!("{number} @{since}: 80"));
            let group = Group::Alone("web".into());
            (
                id(number),
                publication.map(|publication| Publication {
                    group,
                    ..publication
                }),
            )
        };
        port_table.apply(vec![moved(1, 5), read("2 @6: 80")]);
        assert_eq!(members(&port_table, 80), [1]);
        port_table.apply(vec![moved(3, 9)]);
        assert_eq!(members(&port_table, 80), [1, 3]);
        port_table.apply(vec![(id(1), None)]);
        assert_eq!(members(&port_table, 80), [3]);
    }

    #[test]
    fn oldest_remaining_publisher_inherits_the_port() {
        let mut port_table = PortTable::default();
        for line in ["1 @5: 80", "2 @9: 80", "3 @7: 80", "1 -:"] {
            apply_line(&mut port_table, line);
        }
        assert_eq!(members(&port_table, 80), [3]);
    }

    #[test]
    fn oldest_publisher_in_a_batch_owns_the_port() {
        let mut port_table = PortTable::default();
        let lines = ["1 @5: 80", "2 @3: 80", "3 @4: 80"];
        port_table.apply(lines.map(read).into());
        assert_eq!(members(&port_table, 80), [2]);
    }
}
