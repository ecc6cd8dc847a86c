//! Finds nodes for the tasks of services.
//!
//! | step | after a crash |
//! | --- | --- |
//! | bring the image into the cluster, if no node has it | the same |
//! | commit: the task has a node, and room there | the next leader makes the container |
//! | the node makes the container from its recipe ([`made_anew`](super::made_anew)) | the same |
//! | the node starts it, once the task's time has come | the same |
//!
//! **Invariant**: a task gets its node in the same commit as its container gets the room there, by the rules for any other
//! container.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api_compat::ApiVersion;
use api_compat::create::{Body, Create, Wanted};
use api_compat::features::Feature;
use api_compat::policies::Policies;
use api_compat::query::Query;
use api_compat::swarm::container_body::{NodeFacts, TaskContext, create_body};
use api_compat::swarm::service_spec::{PortConfig, PublishMode, ServiceSpec};
use api_compat::swarm::task_files;
use api_compat::swarm::task_state::TaskState;
use futures_util::StreamExt as _;

use super::log::Proposal;
use super::recipe::Recipe;
use super::service_sockets::with_managers_socket;
use super::service_volumes::with_own_volumes;
use super::task_files::has_files;
use super::term::Term;
use super::{Error, Manager};
use crate::clock;
use crate::model::{
    BlobId, IfLost, NodeId, Owner, RequestId, Service, ServiceId, Slot, Strategy, Task, TaskId,
};
use crate::reconcile::{Key, failed_task};
use crate::scheduler::{CreateOrder, Obstacle, Pin, Refusal, Unplaceable, constraints};
use crate::state::{Cluster, Command};
use crate::view::{Image, View};

/// The pause before tasks are looked at again for which no node had room.
const ROOM_AGAIN: Duration = Duration::from_millis(500);
/// The number of tasks of one service that get their nodes at once.
const AT_ONCE: usize = 32;

/// The time for which the same reason is given again. Lists of tasks are often read many times a second.
const VALID: Duration = Duration::from_secs(1);

/// The latest reasons why tasks wait, by service, spec and the only node that will do.
pub(super) type Reasons =
    parking_lot::Mutex<BTreeMap<(ServiceId, u64, Option<NodeId>), (Instant, Option<Obstacle>)>>;

/// A task that needs a node, with its service.
struct Waiting {
    service: Arc<Service>,
    task: Arc<Task>,
    spec: ServiceSpec,
    /// The spec as sent.
    text: String,
}

/// What came of the attempt to find a node for a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tried {
    /// It has one, or needs none.
    Placed,
    /// No node has room for it.
    NoRoom,
    /// The attempt failed.
    Later,
}

/// Why a task has no node yet.
enum NotPlaced {
    /// It can never run.
    Rejected(String),
    /// No node fits now, or the attempt failed.
    Later(Error),
}

impl From<Error> for NotPlaced {
    fn from(error: Error) -> Self {
        Self::Later(error)
    }
}

impl Term {
    /// Records for which tasks of a service no node has room. Returns true if there are others than before.
    fn note_without_room(&self, service: ServiceId, tasks: BTreeSet<TaskId>) -> bool {
        let mut all = self.without_room.lock();
        let before = all.remove(&service).unwrap_or_default();
        let has_news = !tasks.is_subset(&before);
        if !tasks.is_empty() {
            all.insert(service, tasks);
        }
        has_news
    }
}

impl Manager {
    /// Finds nodes for tasks of a service, unless that is under way.
    pub(super) fn place_tasks(
        self: &Arc<Self>,
        term: &Arc<Term>,
        service: ServiceId,
        tasks: Vec<TaskId>,
    ) {
        if !term.placing.lock().insert(service) {
            return;
        }
        let (manager, term) = (Arc::clone(self), Arc::clone(term));
        let span = tracing::info_span!(parent: None, "place", %service);
        let running = term.tasks.clone();
        running.spawn(span, async move {
            let tried = futures_util::stream::iter(tasks).map(|task| {
                let (manager, term) = (&manager, &term);
                async move { (task, manager.place_task(term, service, task).await) }
            });
            let begun = clock::instant();
            // Each one has its turn: a task that waits for its own node or volume must not keep others waiting.
            let tried: Vec<_> = tried.buffer_unordered(AT_ONCE).collect().await;
            let all_placed = tried.iter().all(|(_, tried)| *tried == Tried::Placed);
            let without_room = tried
                .into_iter()
                .filter(|(_, tried)| *tried == Tried::NoRoom);
            let has_news =
                term.note_without_room(service, without_room.map(|(task, _)| task).collect());
            term.placing.lock().remove(&service);
            let pause = match all_placed || has_news {
                true => Duration::ZERO,
                // Thousands of waiting tasks must not keep the leader busy.
                false => ROOM_AGAIN.max(clock::instant().duration_since(begun) * 4),
            };
            term.queue
                .add_at(Key::Service(service), clock::deadline(pause));
        });
    }

    /// Finds a node for a task.
    async fn place_task(
        self: &Arc<Self>,
        term: &Arc<Term>,
        service: ServiceId,
        task: TaskId,
    ) -> Tried {
        let Some(waiting) = Waiting::find(&term.log.expected(), service, task) else {
            return Tried::Placed;
        };
        match self.assign(term, &waiting).await {
            Ok(()) => Tried::Placed,
            Err(NotPlaced::Rejected(why)) => {
                let state = TaskState::Rejected;
                match self.end_task(term, &waiting.task, state, why).await {
                    true => Tried::Placed,
                    false => Tried::Later,
                }
            }
            Err(NotPlaced::Later(error)) => {
                tracing::debug!(%task, %error, "a task waits for a node");
                match error {
                    Error::Unplaceable(Unplaceable::NoNode(why))
                        if why.is_for_other_containers() =>
                    {
                        Tried::NoRoom
                    }
                    _ => Tried::Later,
                }
            }
        }
    }

    async fn assign(
        self: &Arc<Self>,
        term: &Arc<Term>,
        waiting: &Waiting,
    ) -> Result<(), NotPlaced> {
        self.fetch_image(&waiting.service, &waiting.spec.task.container.image)
            .await
            .map_err(NotPlaced::Rejected)?;
        let draft = waiting.with_context(NodeFacts::default(), create_body);
        draft.map_err(|rejected| NotPlaced::Rejected(rejected.0))?;
        let request = RequestId::from_bytes(clock::random_bytes());
        let decided = term.log.decide(|cluster| {
            let is_waiting = Waiting::find(cluster, waiting.service.id, waiting.task.id);
            if is_waiting.is_none() {
                return Err(Error::Conflict(
                    "the task needs no node any more".to_owned(),
                ));
            }
            Ok((self.assignment(term, cluster, waiting, request)?, ()))
        });
        decided.await.map(drop).map_err(NotPlaced::Later)
    }

    /// The commit that gives a task its node.
    fn assignment(
        &self,
        term: &Term,
        cluster: &Arc<Cluster>,
        waiting: &Waiting,
        request: RequestId,
    ) -> Result<Proposal, Error> {
        let image = self.image(&waiting.spec.task.container.image);
        let draft = waiting.body(NodeFacts::default())?;
        let draft = Body::parse(&draft).map_err(|error| Error::Conflict(error.message))?;
        let wanted = draft
            .read()
            .map_err(|error| Error::Conflict(error.message))?;
        let wanted = waiting.claims(wanted);
        let policies = Policies {
            constraints: constraints(&waiting.spec.task.placement),
            ..Policies::default()
        };
        let name = waiting.name();
        self.schedule_on(term, cluster, |scheduler, view| {
            let order = CreateOrder {
                name: Some(name.clone()),
                wanted: &wanted,
                policies: &policies,
                strategy: None,
                features: waiting.features(),
                body: &[],
                pins: waiting.pins(view),
                paths_must_exist: false,
                query: Query::default(),
                version: ApiVersion::MAX,
                caller: self.as_caller(),
                request,
                is_repeated: false,
            };
            let mut refused = None;
            for not_on in waiting.fuller_nodes(view) {
                let image = image.as_deref();
                let placed = self.with_random(|random| {
                    let named = (request, &*name);
                    scheduler.place_with_headroom(view, &order, image, &not_on, named, random)
                });
                match placed {
                    Ok((choice, _)) => {
                        let recipe = waiting.recipe(view, choice.node, image)?;
                        let blob = self.seal_recipe(&recipe, request);
                        let id = blob.as_ref().map(|blob| BlobId::from_bytes(blob.id.0));
                        let mut reserved = choice.reservation(view, &order, (request, &name), id);
                        // Names of volumes may have the node's name in them, which the draft did not know.
                        let there = Body::parse(&recipe.body)
                            .map_err(|error| Error::Conflict(error.message))?;
                        let there = there
                            .read()
                            .map_err(|error| Error::Conflict(error.message))?;
                        let volumes = there.volumes.iter();
                        reserved.volumes = volumes.map(|one| one.name.to_string()).collect();
                        reserved.new_volumes = view.new_volumes(&there, choice.node);
                        reserved.owner = waiting.owner();
                        reserved.if_lost = IfLost::default();
                        return Ok(Proposal {
                            request,
                            caller: self.as_caller(),
                            command: Command::Reserve(reserved),
                            blobs: blob.into_iter().collect(),
                        });
                    }
                    Err(why) => refused = Some(why),
                }
            }
            let none = || Unplaceable::Conflict("the cluster has no nodes".to_owned());
            Err(Error::Unplaceable(refused.unwrap_or_else(none)))
        })
    }

    /// Why a task waits for a node, in the words of a refused create. `None` if it does not. Tasks of a service that can run anywhere
    /// wait for the same reason.
    pub fn why_task_waits(&self, task: &Task) -> Option<String> {
        self.task_obstacle(task).map(|obstacle| obstacle.why)
    }

    /// The same, with the reason of each node.
    pub fn task_obstacle(&self, task: &Task) -> Option<Obstacle> {
        let only = match task.slot {
            Slot::OnNode(node) => Some(node),
            Slot::Replica(_) => None,
        };
        let key = (task.service, task.spec_version, only);
        let now = clock::instant();
        let known = self.why_tasks_wait.lock().get(&key).cloned();
        if let Some((until, why)) = known.filter(|_| task.is_waiting())
            && now < until
        {
            return why;
        }
        let why = self.why_it_waits(task);
        let mut answers = self.why_tasks_wait.lock();
        answers.retain(|_, (until, _)| now < *until);
        answers.insert(key, (clock::deadline(VALID), why.clone()));
        why
    }

    fn why_it_waits(&self, task: &Task) -> Option<Obstacle> {
        let term = self.term();
        let cluster = self.cluster();
        let waiting = Waiting::find(&cluster, task.service, task.id)?;
        let request = RequestId::from_bytes([0; 16]);
        let error = self.assignment(&term, &cluster, &waiting, request).err()?;
        let why = error.to_string();
        let nodes = match error {
            Error::Unplaceable(Unplaceable::NoNode(Refusal::NoNodeFits(nodes))) => nodes.into(),
            _ => Arc::default(),
        };
        Some(Obstacle { why, nodes })
    }

    /// Records that a task has ended because an engine refused to make or start its container. Returns true if that is committed.
    pub(super) async fn end_task(
        &self,
        term: &Term,
        task: &Task,
        state: TaskState,
        why: String,
    ) -> bool {
        tracing::warn!(task = %task.id, why, "a task does not run");
        let command = self.view_of(&term.log.expected(), |view| {
            failed_task(view, task, state, why)
        });
        let ended = self.commit(command).await;
        let is_committed = ended.is_ok();
        self.log_failure(ended);
        is_committed
    }
}

/// Does something with what templates can read of a node.
pub(super) fn with_node_facts<T>(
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
    })
}

impl Waiting {
    /// The task, if it still needs a node.
    fn find(cluster: &Cluster, service: ServiceId, task: TaskId) -> Option<Self> {
        let task = cluster
            .task(service, task)
            .filter(|task| task.is_waiting())?;
        let text = cluster.spec_of(task)?;
        Some(Self {
            service: Arc::clone(cluster.service(service)?),
            task: Arc::clone(task),
            spec: ServiceSpec::parse(text).ok()?,
            text: text.to_owned(),
        })
    }

    fn owner(&self) -> Owner {
        Owner::Task {
            service: self.service.id,
            task: self.task.id,
            slot: self.task.slot,
            spec_version: self.task.spec_version,
            job_iteration: self.task.job_iteration,
        }
    }

    /// The body of the container's create.
    fn body(&self, node: NodeFacts<'_>) -> Result<Vec<u8>, Error> {
        let body = self.with_context(node, create_body);
        let body = body.map_err(|rejected| Error::Conflict(rejected.0))?;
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

    /// The published ports, with the numbers that the cluster has chosen for the current spec.
    fn ports(&self) -> Vec<PortConfig> {
        let current = &self.service.spec;
        let is_current = current.version == self.task.spec_version;
        let chosen = current.ports.iter().filter(|_| is_current);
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

    /// What the container claims: what its service reserves, not its limits. The engine chooses the ports to which the entry
    /// point leads.
    fn claims<'a>(&self, mut wanted: Create<'a>) -> Create<'a> {
        let resources = &self.spec.task.resources;
        wanted.claim.cpu_nanos = resources.reserved_cpu_nanos;
        wanted.claim.memory_bytes = resources.reserved_memory_bytes;
        let is_ingress = |private: u16| {
            let mut ports = self.spec.ports.iter();
            ports.any(|port| port.mode == PublishMode::Ingress && port.target == private)
        };
        wanted
            .host_ports
            .retain(|port| port.wanted != Wanted::Random || !is_ingress(port.private));
        wanted
    }

    /// The recipe of the container on its node.
    fn recipe(
        &self,
        view: &View<'_>,
        node: NodeId,
        image: Option<&Image>,
    ) -> Result<Recipe, Error> {
        let body = with_node_facts(view, node, |facts| self.body(facts))?;
        let known_node = view.cluster.node(node).map(AsRef::as_ref);
        let body = with_managers_socket(body, known_node, &self.spec.task.placement);
        Ok(Recipe {
            version: ApiVersion::MAX,
            query: Query::default(),
            body: body.into(),
            image: image.map(|image| image.id.clone()),
        })
    }

    /// What the task's engine must be able to do.
    fn features(&self) -> Vec<Feature> {
        let files = Feature {
            field: "a service with secrets or configs",
            since: task_files::SINCE,
        };
        has_files(&self.spec).then_some(files).into_iter().collect()
    }

    /// Ties that follow from the service.
    fn pins(&self, view: &View<'_>) -> Vec<Pin> {
        let wishes = &self.spec.task.placement;
        let mut pins = Vec::new();
        if let Slot::OnNode(node) = self.task.slot {
            pins.push(Pin {
                nodes: BTreeSet::from([node]),
                why: format!("the task's place, which is on {}", view.node_name(node)),
            });
        }
        let nodes = || view.cluster.nodes().map(|node| node.id);
        if !wishes.platforms.is_empty() {
            let unfit = view.unfit_for(wishes);
            pins.push(Pin {
                nodes: nodes().filter(|node| !unfit.contains(node)).collect(),
                why: "the platforms of the image".to_owned(),
            });
        }
        let most = wishes.max_replicas_per_node;
        if most > 0 {
            let counts = self.counts(view);
            let has_room = |node: &NodeId| counts.get(node).is_none_or(|count| *count < most);
            pins.push(Pin {
                nodes: nodes().filter(has_room).collect(),
                why: format!("the service's limit of {most} tasks on each node"),
            });
        }
        pins
    }

    /// The number of the service's live tasks on each node, without those that this one replaces.
    fn counts(&self, view: &View<'_>) -> BTreeMap<NodeId, u64> {
        let mut counts = BTreeMap::new();
        let tasks = view.cluster.tasks_of(self.service.id);
        for node in tasks
            .filter(|task| task.is_live() && task.slot != self.task.slot)
            .filter_map(|task| task.node)
        {
            *counts.entry(node).or_default() += 1;
        }
        counts
    }

    /// The nodes to leave out, attempt by attempt. One that refused the slot's last task comes last.
    fn fuller_nodes(&self, view: &View<'_>) -> Vec<BTreeSet<NodeId>> {
        if view.policy().strategy == Strategy::Binpack {
            return vec![BTreeSet::new()];
        }
        let same_slot = view.cluster.tasks_of(self.service.id);
        let same_slot = same_slot.filter(|task| task.slot == self.task.slot);
        let last = same_slot
            .filter(|task| task.has_ended())
            .max_by_key(|task| task.number);
        let refused = last.filter(|last| last.state == TaskState::Rejected);
        let refused = refused.and_then(|task| task.node);
        view.fuller_nodes(&self.spec.task.placement, &self.counts(view), refused)
    }
}
