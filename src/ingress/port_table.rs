//! The published ports of the cluster, and the containers that answer on each, as observed.
//!
//! | question | answer |
//! | --- | --- |
//! | who shares a port | containers of one group (compose service or `com.flotilla.entry` label); others are alone |
//! | who has a port of several groups | the first group, while a container of it serves; then the oldest of the others |
//! | who serves | running containers with the port on all addresses of their node; `backends` prefers healthy ones |
//! | which port leads there | the same number on the node; for a task the one that its engine chose |
//!
//! **Invariant**: a change of one container costs time only for its own ports, however many others there are.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::labels::is_service_group;
use flotilla_model::inventory::{Container, Ingress, RunState};
use flotilla_model::{ContainerId, NodeId, Protocol, PublishedPort};

/// A port of the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct EntryPort {
    /// The transport: TCP or UDP.
    pub(crate) protocol: Protocol,
    /// The number.
    pub(crate) number: u16,
}

impl From<&PublishedPort> for EntryPort {
    fn from(port: &PublishedPort) -> Self {
        Self {
            protocol: port.protocol,
            number: port.number,
        }
    }
}

impl From<&Ingress> for EntryPort {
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
    /// The container of this name alone. While it moves there are two of them, and both serve.
    Alone(Arc<str>),
}

/// The ports that a container serves, and the facts that decide who gets them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Serving {
    /// The container's node.
    pub(crate) node: NodeId,
    /// The group with which it shares ports.
    pub(crate) group: Group,
    /// The time of its start, in nanoseconds since 1970.
    pub(crate) since: i64,
    /// False while its health check has not passed. True without a health check.
    pub(crate) is_healthy: bool,
    /// True if it is a task. Its service decides whether it gets connections.
    pub(crate) is_task: bool,
    /// The cluster's ports that it publishes, each with the number on its node.
    pub(crate) ports: BTreeMap<EntryPort, u16>,
}

impl Serving {
    /// The ports that a container serves at the managers. `None` if it does not run, is unmanaged, or publishes only on
    /// single addresses of its node.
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
                Some(name) => Group::Named(name.into()),
                None => Group::Alone(container.name().into()),
            },
            since: container.since.started.unwrap_or(container.created_nanos),
            is_healthy: container.is_healthy(),
            is_task: container.is_task(),
            ports,
        })
    }
}

/// The cluster's ports on which a container answers. A task answers on those of its service alone.
fn ports(container: &Container) -> BTreeMap<EntryPort, u16> {
    let is_passed_on = |port: &EntryPort| port.protocol != Protocol::Sctp;
    if let Some(ingress) = &container.ingress {
        let ports = ingress
            .iter()
            .map(|port| (EntryPort::from(port), port.on_node));
        return ports.filter(|(port, _)| is_passed_on(port)).collect();
    }
    let published = container.published.iter();
    let on_all = published.filter(|port| port.address.is_none());
    let ports = on_all.map(|port| (EntryPort::from(port), port.number));
    ports.filter(|(port, _)| is_passed_on(port)).collect()
}

/// A container that answers on a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Backend {
    /// The container.
    pub(crate) container: ContainerId,
    /// Its node.
    pub(crate) node: NodeId,
    /// The port of its node that leads to it.
    pub(crate) port: u16,
    /// See [`Serving::is_healthy`].
    pub(crate) is_healthy: bool,
    /// See [`Serving::is_task`].
    pub(crate) is_task: bool,
}

/// All published ports.
#[derive(Debug, Default)]
pub(crate) struct Book {
    serving: BTreeMap<ContainerId, Serving>,
    ports: BTreeMap<EntryPort, Port>,
}

#[derive(Debug)]
struct Port {
    /// Sorted by time of start.
    publishers: BTreeSet<(i64, ContainerId)>,
    owner: Group,
}

impl Book {
    /// Records what these containers serve now. Returns the ports affected by the changes. If several containers appear at
    /// once, as after a start of the manager, the one that started first gets the port.
    pub(crate) fn apply(
        &mut self,
        mut changes: Vec<(ContainerId, Option<Serving>)>,
    ) -> BTreeSet<EntryPort> {
        changes.sort_by_key(|(_, serving)| serving.as_ref().map(|serving| serving.since));
        let changes = changes.into_iter();
        changes
            .flat_map(|(container, serving)| self.set(container, serving))
            .collect()
    }

    /// Records the ports that a container serves now, if any. Returns the ports affected by the change.
    fn set(&mut self, container: ContainerId, serving: Option<Serving>) -> BTreeSet<EntryPort> {
        let before = self.serving.remove(&container);
        if before == serving {
            self.serving.extend(serving.map(|same| (container, same)));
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
        if let Some(serving) = serving {
            for port in serving.ports.keys() {
                let entry = self.ports.entry(*port).or_insert_with(|| Port {
                    publishers: BTreeSet::new(),
                    owner: serving.group.clone(),
                });
                entry.publishers.insert((serving.since, container));
                touched.insert(*port);
            }
            self.serving.insert(container, serving);
        }
        for port in &touched {
            self.choose_owner(*port);
        }
        touched
    }

    /// The containers that answer on a port, oldest first. If there are none, nobody listens on the port.
    pub(crate) fn backends(&self, port: EntryPort) -> Vec<Backend> {
        self.members(port, None)
    }

    /// The containers of a group that publish a port, whoever owns it. The state decides which services have a port.
    pub(crate) fn backends_in(&self, port: EntryPort, group: &str) -> Vec<Backend> {
        self.members(port, Some(&Group::Named(group.into())))
    }

    /// Returns true if containers that are no tasks own a port.
    pub(crate) fn is_of_containers(&self, port: EntryPort) -> bool {
        let is_service =
            |owner: &Group| matches!(owner, Group::Named(name) if is_service_group(name));
        self.ports
            .get(&port)
            .is_some_and(|port| !is_service(&port.owner))
    }

    /// The publishers of a port that are in this group, or else in that of its owner.
    fn members(&self, port: EntryPort, group: Option<&Group>) -> Vec<Backend> {
        let Some(entry) = self.ports.get(&port) else {
            return Vec::new();
        };
        let behind = entry.publishers.iter().filter_map(|(_, container)| {
            let serving = self.serving.get(container)?;
            (serving.group == *group.unwrap_or(&entry.owner)).then_some(Backend {
                container: *container,
                node: serving.node,
                port: *serving.ports.get(&port)?,
                is_healthy: serving.is_healthy,
                is_task: serving.is_task,
            })
        });
        behind.collect()
    }

    /// The containers that keep a port from a new container of this group, or of no group.
    pub(crate) fn others(&self, port: EntryPort, group: Option<&str>) -> Vec<Backend> {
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

    /// Chooses the group that owns a port. It stays while one of its containers is there.
    fn choose_owner(&mut self, port: EntryPort) {
        let Some(entry) = self.ports.get_mut(&port) else {
            return;
        };
        let groups = || {
            let ids = entry.publishers.iter().map(|(_, container)| container);
            ids.filter_map(|id| self.serving.get(id).map(|serving| &serving.group))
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

    fn port(number: u16) -> EntryPort {
        EntryPort {
            protocol: Protocol::Tcp,
            number,
        }
    }

    /// `7 g@2: 80 81` is container 7 of group `g`, started at 2, with two ports. `7 -: ` serves nothing.
    fn read(line: &str) -> (ContainerId, Option<Serving>) {
        let (head, ports) = line.split_once(':').expect("ports");
        let (number, group) = head.split_once(' ').expect("a group");
        let number: u8 = number.parse().expect("a number");
        let serving = group.split_once('@').map(|(group, since)| Serving {
            node: NodeId::from_bytes([number; 16]),
            group: match group {
                "" => Group::Alone(format!("{number}").into()),
                name => Group::Named(name.into()),
            },
            since: since.parse().expect("a time"),
            is_healthy: true,
            is_task: false,
            ports: ports
                .split_whitespace()
                .map(|number| number.parse().expect("a port"))
                .map(|number| (port(number), number))
                .collect(),
        });
        (id(number), serving)
    }

    fn tell(book: &mut Book, line: &str) -> Vec<u16> {
        let touched = book.apply(vec![read(line)]);
        touched.into_iter().map(|port| port.number).collect()
    }

    fn behind(book: &Book, number: u16) -> Vec<u8> {
        let backends = book.backends(port(number));
        backends.iter().map(|b| b.container.as_bytes()[0]).collect()
    }

    #[test]
    fn a_group_shares_a_port_and_the_first_keeps_it() {
        let mut book = Book::default();
        assert_eq!(tell(&mut book, "1 web@5: 80 81"), [80, 81]);
        assert_eq!(tell(&mut book, "2 web@9: 80"), [80]);
        // An unrelated container does not get the port, even if it started earlier: the first to publish has it.
        assert_eq!(tell(&mut book, "3 @1: 80"), [80]);
        assert_eq!(behind(&book, 80), [1, 2]);
        assert_eq!(behind(&book, 81), [1]);
        assert_eq!(book.others(port(80), None).len(), 2);
        assert!(book.others(port(80), Some("web")).is_empty());
        // The same facts again change nothing.
        assert!(tell(&mut book, "2 web@9: 80").is_empty());
        assert_eq!(tell(&mut book, "1 -:"), [80, 81]);
        assert_eq!(behind(&book, 80), [2]);
        assert!(behind(&book, 81).is_empty());
        tell(&mut book, "2 -:");
        assert_eq!(behind(&book, 80), [3]);
        // A container that comes back has lost its place.
        tell(&mut book, "2 web@9: 80");
        assert_eq!(behind(&book, 80), [3]);
        tell(&mut book, "3 -:");
        tell(&mut book, "2 -:");
        assert!(book.ports.is_empty());
    }

    #[test]
    fn a_container_that_moves_serves_in_both_places() {
        let mut book = Book::default();
        let moved = |number: u8, since: i64| {
            let (_, serving) = read(&format!("{number} @{since}: 80"));
            let group = Group::Alone("web".into());
            (
                id(number),
                serving.map(|serving| Serving { group, ..serving }),
            )
        };
        book.apply(vec![moved(1, 5), read("2 @6: 80")]);
        assert_eq!(behind(&book, 80), [1]);
        book.apply(vec![moved(3, 9)]);
        assert_eq!(behind(&book, 80), [1, 3]);
        book.apply(vec![(id(1), None)]);
        assert_eq!(behind(&book, 80), [3]);
    }

    #[test]
    fn of_those_who_wait_the_oldest_is_next() {
        let mut book = Book::default();
        for line in ["1 @5: 80", "2 @9: 80", "3 @7: 80", "1 -:"] {
            tell(&mut book, line);
        }
        assert_eq!(behind(&book, 80), [3]);
    }

    #[test]
    fn of_those_who_appear_at_once_the_oldest_is_first() {
        let mut book = Book::default();
        let lines = ["1 @5: 80", "2 @3: 80", "3 @4: 80"];
        book.apply(lines.map(read).into());
        assert_eq!(behind(&book, 80), [2]);
    }
}
