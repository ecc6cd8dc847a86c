//! The virtual IPs of services in overlay networks, and their backend tasks.
//!
//! **Invariant**: a task that should stop gets no new connections, even while it still runs.

use std::net::Ipv4Addr;
use std::sync::Arc;

use api_compat::swarm::service_spec::{EndpointMode, ServiceSpec};
use flotilla_model::inventory::Container;
use flotilla_model::{Network, NetworkId, Owner, Placement, Service, SubnetLayout, Task};
use flotilla_protocol::VirtualAddress;
use flotilla_state::{connections, service_addresses};

use super::{View, compose_addresses};

/// Addresses skipped at the start of a subnet: the network address and the conventional gateway.
const RESERVED_ADDRESSES: u32 = 2;

impl View<'_> {
    /// Returns the overlay networks in which a service needs a virtual IP.
    pub fn networks_with_address<'a>(
        &'a self,
        spec: &'a ServiceSpec,
    ) -> impl Iterator<Item = &'a Arc<Network>> {
        let is_wanted = spec.endpoint_mode == EndpointMode::VirtualIp;
        let joined = spec.task.networks.iter().filter(move |_| is_wanted);
        let joined = joined.filter_map(|joined| network_joined(self, &joined.target));
        joined.filter(|network| network.is_overlay() && !network.deleting)
    }

    /// Returns the virtual IPs in a network.
    pub fn virtual_addresses(&self, network: NetworkId) -> Vec<VirtualAddress> {
        let services = service_addresses::services_in(self.cluster, network);
        let addresses = services.map(|(address, service)| {
            let (members, fallbacks) = backend_addresses(self, network, service);
            VirtualAddress {
                address,
                names: names_in(self, network, service),
                members,
                fallbacks,
                is_for_others: false,
            }
        });
        let of_compose = compose_addresses::in_network(self, network);
        addresses.chain(of_compose).collect()
    }

    /// Returns the first free virtual IP at or after the hash of a service's identifier. A service that rejoins gets the same
    /// address, and a removed service's address, which clients may have cached, is not reused next.
    pub fn free_virtual_address(&self, network: &Network, service: &str) -> Option<Ipv4Addr> {
        let block = SubnetLayout::of(network.overlay.as_ref()?)?.services();
        let first = u32::from(block.first()) + RESERVED_ADDRESSES;
        let count = u32::from(block.last()) - first + 1;
        let fnv_1a = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        let begin = service.bytes().fold(0x811c_9dc5, fnv_1a) % count;
        (0..count)
            .map(|step| Ipv4Addr::from(first + (begin + step) % count))
            .find(|it| !service_addresses::is_service_address(self.cluster, network.id, *it))
    }

    /// Returns true if the container is running, healthy and not a stopping task.
    pub fn accepts_connections(&self, container: &Container) -> bool {
        let node = self.cluster.node(container.host.id);
        can_serve(self, container) && node.is_some_and(|node| !node.is_down())
    }
}

/// Returns the network that a service joins. Clients give its ID or its name.
fn network_joined<'a>(view: &'a View<'a>, target: &str) -> Option<&'a Arc<Network>> {
    let id = target.parse().ok();
    let by_id = id.and_then(|id| view.cluster.network(id));
    by_id.or_else(|| view.cluster.network_named(target))
}

/// Returns the service's name, followed by its aliases in the network.
fn names_in(view: &View<'_>, network: NetworkId, service: &Service) -> Vec<String> {
    let mut names = vec![service.name.clone()];
    for joined in &service.spec.networks {
        let is_there = network_joined(view, &joined.target).is_some_and(|one| one.id == network);
        let more = joined.aliases.iter().filter(|_| is_there);
        names.extend(more.filter(|alias| **alias != service.name).cloned());
    }
    names
}

/// Returns the addresses of the tasks that accept new connections, and those of the others that could.
fn backend_addresses(
    view: &View<'_>,
    network: NetworkId,
    service: &Service,
) -> (Vec<Ipv4Addr>, Vec<Ipv4Addr>) {
    let tasks = view.cluster.tasks_of(service.id);
    let containers = tasks.filter(|task| task.is_live());
    let containers = containers.filter_map(|task| view.container_of_task(task));
    let forgotten = service.recovery.map(|_| view.forgotten_tasks(service.id));
    let containers = containers.chain(forgotten.iter().flatten());
    let able: Vec<_> = containers.filter(|one| can_serve(view, one)).collect();
    by_node_rank(view, network, able)
}

/// Divides backends into members and fallbacks. Those on nodes that are about to shut down come second, and those whose engine
/// may only be restarting come last.
pub(super) fn by_node_rank(
    view: &View<'_>,
    network: NetworkId,
    able: Vec<&Arc<Container>>,
) -> (Vec<Ipv4Addr>, Vec<Ipv4Addr>) {
    let rank = |one: &Container| {
        let node = one.host.id;
        (
            view.cluster.is_down(node),
            view.cluster.expects_shutdown(node),
        )
    };
    let best = able.iter().map(|one| rank(one)).min();
    let (chosen, others) = able.into_iter().partition(|one| Some(rank(one)) == best);
    let addresses = |all: Vec<&Arc<Container>>| {
        all.into_iter()
            .filter_map(|one| address_in(network, one))
            .collect()
    };
    (addresses(chosen), addresses(others))
}

fn can_serve(view: &View<'_>, container: &Container) -> bool {
    let placement = view.cluster.placement_of(container.id);
    let is_leaving =
        placement.is_some_and(|placement| placement.is_withheld() || is_stopping(view, placement));
    let may_serve = view.may_serve(container.host.id);
    container.state.is_up()
        && connections::is_healthy(view.cluster, container)
        && may_serve
        && !is_leaving
}

/// Returns true if the placement belongs to a task that should stop.
fn is_stopping(view: &View<'_>, placement: &Placement) -> bool {
    let Owner::Task { service, task, .. } = &placement.owner else {
        return false;
    };
    let task = view.cluster.task(*service, *task);
    !task.is_some_and(|task| Task::is_live(task))
}

/// Returns the container's address in a network.
pub fn address_in(network: NetworkId, container: &Container) -> Option<Ipv4Addr> {
    let mut memberships = container.overlay_memberships.iter();
    memberships.find(|its| its.network == network)?.address
}

#[cfg(test)]
mod tests {
    use api_compat::swarm::task_state::TaskState;
    use serde_json::json;

    use super::*;
    use crate::view::testing::{World, network, node, overlay, reservation};
    use flotilla_model::{
        Attempts, ContainerId, JoinedNetwork, RequestId, ServiceId, Slot, TaskId,
    };
    use flotilla_state::{Command, DesiredService, Reservation, TaskStep};

    fn web() -> ServiceId {
        ServiceId::from_number(1)
    }

    /// Service `web`, with the alias `www` in network `ov`, and the address 10.9.0.2.
    fn world() -> World {
        let mut world = World::new(2);
        world.adds_network(1, "ov", "{}", Some(overlay("10.9.0.0/16", None)));
        let spec = String::new();
        let version = None;
        world.apply(Command::SetSwarm { spec, version });
        let spec = json!({
            "Name": "web",
            "TaskTemplate": {"ContainerSpec": {"Image": "it"}, "Networks": [{"Target": "ov"}]},
        });
        world.apply(Command::AddService {
            service: web(),
            name: "web".to_owned(),
            wanted: DesiredService {
                scaling: None,
                spec: spec.to_string(),
                ports: Vec::new(),
                registry_auth: None,
                files: Default::default(),
                networks: vec![JoinedNetwork {
                    target: "ov".to_owned(),
                    aliases: ["www", "web"].map(str::to_owned).into(),
                }],
            },
        });
        world.steps(vec![TaskStep::Address {
            network: network(1),
            address: Some(Ipv4Addr::new(10, 9, 0, 2)),
        }]);
        world
    }

    impl World {
        fn steps(&mut self, steps: Vec<TaskStep>) {
            let tasks_created = self.cluster.service(web()).expect("exists").tasks_created;
            self.apply(Command::StepTasks {
                service: web(),
                tasks_created,
                steps,
            });
        }

        /// Runs a task on a node. Its address there is 10.9.NUMBER.2.
        fn runs_a_task(&mut self, number: u8, status: &str) -> TaskId {
            self.steps(vec![TaskStep::Add {
                slot: Slot::Replica(number.into()),
                desired: TaskState::Running,
                not_before: None,
                attempts: Attempts::default(),
                moved: None,
                uses_previous: false,
            }]);
            let tasks = self.cluster.tasks_of(web());
            let task = tasks.max_by_key(|task| task.number).expect("added").clone();
            let request = RequestId::from_bytes([number; 16]);
            let container = ContainerId::from_bytes([number; 32]);
            self.apply(Command::Reserve(Reservation {
                owner: task.owner(),
                ..reservation(number, number, &format!("web.{number}"), &[1], &[])
            }));
            self.apply(Command::Bind { request, container });
            self.shows(number, status);
            task.id
        }

        /// Lists a node's task with this status.
        fn shows(&mut self, number: u8, status: &str) {
            let id = ContainerId::from_bytes([number; 32]);
            self.lists_container(number, &json!({
                "Id": id, "Names": [format!("/web.{number}")], "State": "running", "Status": status,
                "NetworkSettings": {"Networks": {
                    "ov": {"NetworkID": network(0x80 + number), "IPAddress": format!("10.9.{number}.2")},
                }},
            }));
        }
    }

    #[test]
    fn tasks_on_a_node_in_maintenance_are_the_last_resort() {
        let mut world = world();
        for number in [1, 2] {
            world.lists_part(number, 1);
            world.runs_a_task(number, "Up 1 second");
        }
        let mut check = |command, expected: &[u8]| {
            world.apply(command);
            let all = world.view(|view| view.virtual_addresses(network(1)));
            let nodes = all[0].members.iter().map(|it| it.octets()[2]);
            let mut nodes: Vec<_> = nodes.collect();
            nodes.sort_unstable();
            assert_eq!(nodes, expected);
        };
        let maintain = |number| Command::Maintain {
            node: node(number),
            until: Some(jiff::Timestamp::MAX),
        };
        let first = node(1);
        let reason = "reboot".to_owned();
        check(maintain(1), &[2]);
        check(maintain(2), &[1, 2]);
        check(
            Command::MarkNodeDown {
                node: first,
                reason,
            },
            &[2],
        );
        // The other node's turn is still to come.
        check(Command::MarkNodeReady { node: first }, &[1]);
        check(
            Command::Maintain {
                node: node(2),
                until: None,
            },
            &[1, 2],
        );
    }

    #[test]
    fn new_connections_go_to_tasks_that_can_serve_them() {
        let mut world = world();
        for number in [1, 2] {
            world.lists_part(number, 1);
        }
        let shown = |world: &World| {
            let all = world.view(|view| view.virtual_addresses(network(1)));
            let all = all.iter().map(|one| {
                let members: Vec<_> = one.members.iter().map(ToString::to_string).collect();
                format!(
                    "{} {} -> {}",
                    one.names.join(","),
                    one.address,
                    members.join(" ")
                )
            });
            all.collect::<Vec<_>>().join("; ")
        };
        assert_eq!(shown(&world), "web,www 10.9.0.2 -> ");
        let first = world.runs_a_task(1, "Up 1 second");
        world.runs_a_task(2, "Up 1 second (health: starting)");
        assert_eq!(shown(&world), "web,www 10.9.0.2 -> 10.9.1.2");
        world.shows(2, "Up 1 second (healthy)");
        assert_eq!(shown(&world), "web,www 10.9.0.2 -> 10.9.1.2 10.9.2.2");
        // Its engine has restarted with `live-restore`.
        world.steps(vec![TaskStep::Runs { task: first }]);
        world.shows(1, "Up 1 minute (health: starting)");
        assert_eq!(shown(&world), "web,www 10.9.0.2 -> 10.9.1.2 10.9.2.2");
        world.shows(1, "Up 1 minute (unhealthy)");
        assert_eq!(shown(&world), "web,www 10.9.0.2 -> 10.9.2.2");
        world.shows(1, "Up 1 minute (healthy)");
        // The task is still running but should stop.
        world.steps(vec![TaskStep::Want {
            task: first,
            desired: TaskState::Shutdown,
        }]);
        assert_eq!(shown(&world), "web,www 10.9.0.2 -> 10.9.2.2");
        world.apply(Command::MarkNodeDown {
            node: node(2),
            reason: "lost".to_owned(),
        });
        assert_eq!(shown(&world), "web,www 10.9.0.2 -> ");
    }
}
