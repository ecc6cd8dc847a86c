//! Places a pending task like any other container, preferring the node with the fewest tasks of its service.
//!
//! **Invariant**: the result depends only on the arguments.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::containers::create::{Body, Create, PortChoice};
use api_compat::containers::features::Feature;
use api_compat::extensions::constraint::Constraint;
use api_compat::extensions::policies::Policies;
use api_compat::protocol::error::ApiError;
use api_compat::swarm::container_body::{NodeFacts, TaskContext, create_body};
use api_compat::swarm::service_spec::{PortConfig, PublishMode, ServiceSpec};
use api_compat::swarm::task_files;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::files::{FileMount, without_client_binds};
use flotilla_model::{
    Caller, NodeId, RequestId, RescheduleInfo, Service, ServiceId, Slot, Strategy, Task, TaskId,
    Team,
};
use flotilla_state::{Cluster, Reservation};

use super::volumes::with_own_volumes;
use crate::access::check_references;
use crate::access::container::{Source, validate};
use crate::files;
use crate::routing::is_encrypted;
use crate::scheduler::tasks::{backend_ports, ports, sockets, usage};
use crate::scheduler::{
    self, Choice, CreateInput, Pin, Random, Scheduler, Unplaceable, constraints,
};
use crate::sockets::role_of;
use crate::view::{Image, View, with_ingress_network, with_private_ports};

const NEEDS_RESERVE: &str = "added by autoscaling and waiting for capacity: with it, the cluster would not survive the loss of a node";

/// A task that needs a node.
#[derive(Debug)]
pub struct Waiting {
    /// Its service.
    pub service: Arc<Service>,
    /// The task.
    pub task: Arc<Task>,
    /// The task's spec.
    pub spec: Arc<ServiceSpec>,
    /// The spec as sent.
    text: String,
    /// The team that owns the service.
    pub team: Option<Arc<Team>>,
    /// True if the task must wait rather than use the N+1 headroom.
    pub(crate) preserves_headroom: bool,
    /// True if autoscaling has added the task, so that it waits for measured memory.
    pub(crate) is_optional: bool,
    /// The binds that get files from a client.
    uploads: Vec<FileMount>,
}

impl Scheduler {
    /// Chooses a node for a task. Returns the reservation, still without a create spec, and the create body for that
    /// node.
    pub fn place_task(
        &mut self,
        view: &View<'_>,
        waiting: &Waiting,
        image: Option<&Image>,
        (request, caller): (RequestId, &Caller),
        random: &Random<'_>,
    ) -> Result<(Reservation, Vec<u8>), Unplaceable> {
        let draft = waiting.draft()?;
        let draft = Body::parse(&draft).map_err(conflict)?;
        let wanted = waiting.claims(draft.read().map_err(conflict)?);
        // A spec has the constraints that its team had when it was stored.
        let of_team = waiting.team.iter().flat_map(|team| &team.constraints);
        let of_team = of_team.filter_map(|text| Constraint::parse(text).ok());
        let policies = Policies {
            constraints: constraints(&waiting.spec.task.placement)
                .into_iter()
                .chain(of_team)
                .collect(),
            ..Policies::default()
        };
        let name = waiting.name();
        let mut input = CreateInput {
            name: Some(name.clone()),
            features: waiting.features(),
            pins: waiting.pins(view, &wanted),
            estimate: Some(usage::inherited(view, &waiting.task)),
            needs_room: true,
            ..CreateInput::new(&wanted, &policies, caller.clone(), request)
        };
        // The service's team reads the reason why its task waits.
        input.caller.team.clone_from(&waiting.service.team);
        let named = (request, &*name);
        let attempts = match role_of(&wanted, waiting.team.is_some()) {
            Some(_) => waiting.fuller_nodes(view),
            None => sockets::managers_first(view, &waiting.spec, waiting.fuller_nodes(view)),
        };
        let has_headroom = waiting.service.spec.autoscaled().is_some() && self.can_lose_any(view);
        if has_headroom
            && let Some(choice) = self.place_safely(view, &input, image, &attempts, named, random)
        {
            return waiting.on_node(view, choice.reservation(view, &input, named, None), random);
        }
        let mut place = |input: &mut CreateInput<'_>, attempts| {
            self.place_in_attempts(
                view,
                waiting,
                (input, image),
                attempts,
                (named, has_headroom),
                random,
            )
        };
        let choice = match place(&mut input, attempts) {
            Err(Unplaceable::NoNode(why))
                if why.is_for_usage()
                    && !waiting.is_optional
                    && !usage::is_moving(view, &waiting.task) =>
            {
                input.needs_room = false;
                place(&mut input, vec![BTreeSet::new()])
            }
            placed => placed,
        };
        waiting.on_node(view, choice?.reservation(view, &input, named, None), random)
    }

    /// Tries all nodes but those that each attempt excludes, and at last also those with a full disk.
    fn place_in_attempts(
        &mut self,
        view: &View<'_>,
        waiting: &Waiting,
        (input, image): (&mut CreateInput<'_>, Option<&Image>),
        attempts: Vec<BTreeSet<NodeId>>,
        (named, has_headroom): ((RequestId, &str), bool),
        random: &Random<'_>,
    ) -> Result<Choice, Unplaceable> {
        let mut refused = Unplaceable::Conflict("the cluster has no nodes".to_owned());
        let last_resort = waiting
            .continues_work(view)
            .then(|| (BTreeSet::new(), true));
        let attempts = attempts.into_iter().map(|excluded| (excluded, false));
        for (excluded_nodes, tolerates_full_disk) in attempts.chain(last_resort) {
            if tolerates_full_disk && !matches!(refused.kind(), "disk" | "image") {
                break;
            }
            input.tolerates_full_disk = tolerates_full_disk;
            match self.place_with_headroom(view, input, image, &excluded_nodes, named, random) {
                Ok(_) if has_headroom && waiting.preserves_headroom => {
                    return Err(Unplaceable::Conflict(NEEDS_RESERVE.to_owned()));
                }
                Ok((choice, _)) => {
                    if !excluded_nodes.is_empty() {
                        let why = format!(
                            "{} of {} nodes passed over, by the service's spread and preferences",
                            excluded_nodes.len(),
                            view.inventory.node_count()
                        );
                        self.recent.pass_over(named.0, why);
                    }
                    return Ok(choice);
                }
                Err(why) => refused = why,
            }
        }
        Err(refused)
    }
}

impl Waiting {
    /// Returns the task, if it still needs a node.
    pub fn find(cluster: &Cluster, service: ServiceId, task: TaskId) -> Option<Self> {
        let parse = |text: &str| ServiceSpec::parse(text).ok().map(Arc::new);
        Self::with_spec(cluster, service, task, parse)
    }

    fn with_spec(
        cluster: &Cluster,
        service: ServiceId,
        task: TaskId,
        spec: impl FnOnce(&str) -> Option<Arc<ServiceSpec>>,
    ) -> Option<Self> {
        let task = cluster
            .task(service, task)
            .filter(|task| task.is_waiting())?;
        let text = cluster.spec_of(task)?;
        let service = cluster.service(service)?;
        let team = service
            .team
            .as_ref()
            .map(|team| cluster.team(team).cloned());
        let is_optional = is_scale_up(cluster, service, task);
        Some(Self {
            team: team.transpose().ok()?,
            service: Arc::clone(service),
            preserves_headroom: is_optional,
            is_optional,
            task: Arc::clone(task),
            spec: spec(text)?,
            text: text.to_owned(),
            uploads: files::services::mounts(cluster, service.team.as_ref(), text),
        })
    }

    /// Returns the task that has this one's ID now, if it needs a node and has the same spec. It may belong to another
    /// slot: a task whose commit fails passes its ID to the next one of its service.
    pub fn refreshed(&self, cluster: &Cluster) -> Option<Self> {
        let same = |text: &str| (text == self.text).then(|| Arc::clone(&self.spec));
        Self::with_spec(cluster, self.service.id, self.task.id, same)
    }

    /// Returns the body of the create before a node is known. Fails if the task can never run.
    pub fn draft(&self) -> Result<Vec<u8>, Unplaceable> {
        self.body(NodeFacts::default())
    }

    /// Returns true if no user requested the task: it replaces one of the same spec, or autoscaling has added it.
    pub fn is_automatic(&self, cluster: &Cluster) -> bool {
        let task = &self.task;
        let earlier = cluster.tasks_in(task.service, task.slot);
        let earlier = earlier.filter(|other| other.number < task.number);
        let revision = |task: &Task| (task.spec_version, task.job_iteration);
        match earlier.max_by_key(|other| other.number) {
            Some(previous) => revision(previous) == revision(task),
            None => {
                let scaling = self.service.spec.autoscaled();
                task.attempts.all > 0 || scaling.is_some_and(|scaling| !scaling.why.is_empty())
            }
        }
    }

    /// Returns true if the task replaces another one, or belongs to one node. A full disk must not stop such work.
    fn continues_work(&self, view: &View<'_>) -> bool {
        let mut same_slot = view.cluster.tasks_in(self.service.id, self.task.slot);
        matches!(self.task.slot, Slot::OnNode(_)) || same_slot.any(|task| task.node.is_some())
    }

    /// Returns the body of the container's create.
    fn body(&self, node: NodeFacts<'_>) -> Result<Vec<u8>, Unplaceable> {
        let body = self.with_context(node, create_body);
        let body = body.map_err(|rejected| Unplaceable::Conflict(rejected.0))?;
        let mut body = match &self.team {
            Some(team) => {
                let body =
                    files::services::without_mounts(body, &self.uploads).map_err(conflict)?;
                validate(team, &body, Source::Task)
                    .map_err(conflict)?
                    .to_string()
                    .into()
            }
            None => body,
        };
        if !self.uploads.is_empty() {
            body = without_client_binds(&body, &self.uploads).map_err(conflict)?;
        }
        let own = match self.task.slot {
            Slot::OnNode(_) => with_own_volumes(&body),
            Slot::Replica(_) => None,
        };
        Ok(own.unwrap_or(body))
    }

    fn name(&self) -> String {
        let node = match self.task.slot {
            Slot::OnNode(node) => node.to_string(),
            Slot::Replica(_) => String::new(),
        };
        let facts = NodeFacts {
            id: &node,
            ..NodeFacts::default()
        };
        self.with_context(facts, |task| task.name())
    }

    /// Returns the published ports, with the numbers that the cluster has chosen for the task's spec.
    fn ports(&self) -> Vec<PortConfig> {
        let mut specs = [&self.service.spec]
            .into_iter()
            .chain(&self.service.previous);
        let own = specs.find(|spec| spec.version == self.task.spec_version);
        let chosen = own.into_iter().flat_map(|spec| &spec.ports);
        let mut ports = self.spec.ports.clone();
        for (port, chosen) in ports.iter_mut().zip(chosen) {
            port.published = chosen.published;
        }
        ports
    }

    fn with_context<T>(&self, node: NodeFacts<'_>, write: impl FnOnce(&TaskContext<'_>) -> T) -> T {
        let [service_id, task_id] = [self.service.id.to_string(), self.task.id.to_string()];
        write(&TaskContext {
            spec: &self.text,
            ports: &self.ports(),
            service_id: &service_id,
            service_name: &self.service.name,
            task_id: &task_id,
            slot: match self.task.slot {
                Slot::Replica(number) => Some(number),
                Slot::OnNode(_) => None,
            },
            node,
            generic: &BTreeMap::new(),
        })
    }

    /// Requests the service's reservations rather than its limits, unless it has a team. The host ports behind the
    /// ingress are chosen once the node is known.
    fn claims<'a>(&self, mut wanted: Create<'a>) -> Create<'a> {
        let resources = &self.spec.task.resources;
        if self.team.is_none() {
            wanted.claim.cpu_nanos = resources.reserved_cpu_nanos;
            wanted.claim.memory_bytes = resources.reserved_memory_bytes;
        }
        let is_ingress = |private: u16| {
            let mut ports = self.spec.ports.iter();
            ports.any(|port| port.mode == PublishMode::Ingress && port.target == private)
        };
        wanted
            .host_ports
            .retain(|port| port.wanted != PortChoice::Random || !is_ingress(port.private));
        wanted
    }

    /// Assigns a reservation to the task, and returns it with the create body for its node.
    fn on_node(
        &self,
        view: &View<'_>,
        mut reserved: Reservation,
        random: &Random<'_>,
    ) -> Result<(Reservation, Vec<u8>), Unplaceable> {
        let body = with_node_facts(view, reserved.node, |facts| self.body(facts))?;
        if let Some(team) = &self.team {
            let mut validated = serde_json::from_slice(&body).unwrap_or_default();
            check_references(view, team, &mut validated, Source::Task).map_err(conflict)?;
        }
        let body = with_ingress_network(body, view.cluster, &self.spec);
        let body = match is_encrypted(view.cluster, &self.service) {
            true => with_private_ports(body, &self.ports()),
            false => body,
        };
        let of = (&*self.service, &*self.spec, &*self.task);
        let body = backend_ports::assign(view, of, body, &mut reserved, random)?;
        // Names of volumes may have the node's name in them, which the draft did not know.
        let parsed = Body::parse(&body).map_err(conflict)?;
        let parsed = parsed.read().map_err(conflict)?;
        let volumes = parsed.volumes.iter();
        reserved.volumes = volumes.map(|one| one.name.to_string()).collect();
        reserved.new_volumes = scheduler::new_volumes(view, &parsed, reserved.node);
        reserved.owner = self.task.owner();
        reserved.team.clone_from(&self.service.team);
        reserved.if_lost = RescheduleInfo {
            socket: role_of(&parsed, self.service.team.is_some()),
            has_files: !self.uploads.is_empty(),
            ..RescheduleInfo::default()
        };
        Ok((reserved, body))
    }

    /// Returns the engine features that the task needs.
    fn features(&self) -> Vec<Feature> {
        let files = Feature {
            field: "a service with secrets or configs",
            since: task_files::SINCE,
        };
        has_files(&self.spec).then_some(files).into_iter().collect()
    }

    /// Returns the pins that the service imposes.
    fn pins(&self, view: &View<'_>, wanted: &Create<'_>) -> Vec<Pin> {
        let placement = &self.spec.task.placement;
        let mut pins = Vec::new();
        if let Slot::OnNode(node) = self.task.slot {
            pins.push(Pin {
                nodes: BTreeSet::from([node]),
                why: format!("the task's slot, which is on {}", view.node_name(node)),
            });
        }
        if let Some(node) = self.task.respread_target() {
            pins.push(Pin {
                nodes: BTreeSet::from([node]),
                why: format!("the task's return to {}", view.node_name(node)),
            });
        }
        let nodes = || view.cluster.nodes().map(|node| node.id);
        if !placement.platforms.is_empty() {
            let unfit = scheduler::unfit_for(view, placement);
            pins.push(Pin {
                nodes: nodes().filter(|node| !unfit.contains(node)).collect(),
                why: "the platforms of the image".to_owned(),
            });
        }
        if self.spec.has_ingress_ports() && is_encrypted(view.cluster, &self.service) {
            pins.extend(backend_ports::relay_pin(view));
        }
        let most = placement.max_replicas_per_node;
        if most > 0 {
            let counts = self.counts(view);
            let has_capacity = |node: &NodeId| counts.get(node).is_none_or(|count| *count < most);
            pins.push(Pin {
                nodes: nodes().filter(has_capacity).collect(),
                why: format!("the service's limit of {most} tasks on each node"),
            });
        }
        pins.extend(ports::host_port_pins(view, &self.task, wanted));
        pins
    }

    /// Returns the number of the service's live tasks on each node, without those that this one replaces.
    fn counts(&self, view: &View<'_>) -> BTreeMap<NodeId, u64> {
        let mut counts = view.cluster.live_tasks_by_node(self.service.id);
        let same_slot = view.cluster.tasks_in(self.service.id, self.task.slot);
        let replaced = same_slot.filter(|task| task.is_live());
        for node in replaced.filter_map(|task| task.node) {
            counts.entry(node).and_modify(|count| *count -= 1);
        }
        // The tasks of a lost node stay live until their replacements are ready, but do not serve.
        counts.retain(|node, _| view.cluster.node(*node).is_some_and(|it| !it.is_down()));
        counts
    }

    /// Returns the nodes to exclude in each attempt. A node that rejected the slot's last task is tried last.
    fn fuller_nodes(&self, view: &View<'_>) -> Vec<BTreeSet<NodeId>> {
        if view.policy().strategy == Strategy::Binpack {
            return vec![BTreeSet::new()];
        }
        let same_slot = view.cluster.tasks_in(self.service.id, self.task.slot);
        let last = same_slot
            .filter(|task| task.has_ended())
            .max_by_key(|task| task.number);
        let refused = last.filter(|last| last.state == TaskState::Rejected);
        let refused = refused.and_then(|task| task.node);
        view.fuller_nodes(&self.spec.task.placement, &self.counts(view), refused)
    }
}

/// Returns true if autoscaling added the task. The capacity that it found may have been taken since, or tasks may have
/// been placed in another order. Replacements and tasks within the minimum do not count.
fn is_scale_up(cluster: &Cluster, service: &Service, task: &Task) -> bool {
    let Some(scaling) = service.spec.autoscaled().filter(|it| !it.why.is_empty()) else {
        return false;
    };
    let tasks = cluster.tasks_of(service.id);
    let placed = tasks.filter(|one| one.node.is_some() && one.desired != TaskState::Remove);
    let slots: BTreeSet<_> = placed.map(|one| one.slot).collect();
    !slots.contains(&task.slot) && slots.len() as u64 >= scaling.min
}

/// Calls `write` with the node attributes that templates can read.
pub fn with_node_facts<T>(
    view: &View<'_>,
    node: NodeId,
    write: impl FnOnce(NodeFacts<'_>) -> T,
) -> T {
    let known = view.cluster.node(node).and_then(|node| node.engine.clone());
    let seen = view.inventory.node(node);
    write(NodeFacts {
        id: &node.to_string(),
        hostname: seen.map_or("", |seen| &seen.facts.hostname),
        architecture: known.as_ref().map_or("", |known| &known.platform.arch),
        os: known.as_ref().map_or("", |known| &known.platform.os),
        address: seen.and_then(|seen| seen.info.address.as_deref()?.parse().ok()),
    })
}

/// Returns true if the tasks of a service get secrets or configs.
pub fn has_files(spec: &ServiceSpec) -> bool {
    let container = &spec.task.container;
    !container.secrets.is_empty() || !container.configs.is_empty()
}

fn conflict(error: ApiError) -> Unplaceable {
    Unplaceable::Conflict(error.message)
}
