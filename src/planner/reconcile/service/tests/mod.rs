//! Tests services on a few fake engines that execute actions instantly. A slot must never have two running tasks,
//! except during a replacement.

mod backlogs;
mod moves;
mod trials;

use std::cell::RefCell;
use std::sync::Arc;

use flotilla_model::generic::Counts;
use flotilla_model::inventory::{
    Container, Details, Facts, Health, Inventory, Liveness, Node as SeenNode, NodeInfo,
};
use flotilla_model::{
    Availability, BlobId, Caller, ClusterId, ContainerId, Key, NetworkId, Overlay, Owner, Policy,
    RequestId, RescheduleInfo, Resources, UpdateState,
};
use flotilla_state::{Cluster, DeferredJob, DesiredService, Envelope, Reservation, audit};
use proptest::prelude::*;
use serde_json::json;

use self::backlogs::Incremental;
use super::*;
use crate::overlay::SwitchImage;
use crate::reconcile::{all_keys, reconcile};
use crate::view::{self, services};

const CLUSTER: ClusterId = ClusterId::from_bytes([9; 16]);

fn node(number: u8) -> NodeId {
    NodeId::from_bytes([number; 16])
}

fn web() -> ServiceId {
    ServiceId::from_number(1)
}

struct World {
    cluster: Cluster,
    inventory: Inventory,
    settings: view::Settings,
    now: Timestamp,
    tasks_created: u64,
    /// The capacity of each node, in tasks.
    capacity: usize,
    /// The tasks that found no capacity.
    unschedulable: BTreeSet<TaskId>,
    /// The peak number of running containers in one slot.
    most_at_once: usize,
    incremental: RefCell<Incremental>,
}

impl World {
    fn new(nodes: u8) -> Self {
        let mut world = Self {
            cluster: Cluster::new(),
            inventory: Inventory::default(),
            settings: view::Settings {
                cluster: CLUSTER,
                cluster_name: "test".to_owned(),
                prefix_names: false,
                configured_names: BTreeMap::new(),
                has_ingress: false,
                switch_images: SwitchImage::headers_only(),
            },
            now: Timestamp::from_second(1_000).expect("a time"),
            tasks_created: 0,
            capacity: 99,
            unschedulable: BTreeSet::new(),
            most_at_once: 0,
            incremental: RefCell::default(),
        };
        world.apply(Command::InitCluster {
            cluster: CLUSTER,
            settings: flotilla_state::Settings {
                name: "test".to_owned(),
                policy: Policy::default(),
            },
        });
        world.apply(Command::RaiseFeatureLevel {
            level: flotilla_state::SAFE_UPDATES,
        });
        for number in 1..=nodes {
            world.apply(Command::AddNode {
                node: node(number),
                name: format!("n{number}").parse().expect("a name"),
                endpoint: format!("tcp://10.0.0.{number}:2375"),
                address: None,
                labels: BTreeMap::new(),
            });
            world.is_up(number, true);
        }
        world.apply(Command::SetSwarm {
            spec: String::new(),
            version: None,
        });
        world.settle();
        world
    }

    fn apply(&mut self, command: Command) {
        let description = format!("{command:?}");
        let request = RequestId::from_bytes([0; 16]);
        let envelope = Envelope::new(request, Caller::local(), self.now, command);
        if let Err(why) = self.cluster.apply(envelope) {
            panic!("{why}: {description}");
        }
        let broken = audit(&self.cluster);
        assert!(broken.is_empty(), "{broken:?} after {description}");
    }

    fn is_up(&mut self, number: u8, is_up: bool) {
        let known = self
            .inventory
            .node(node(number))
            .map(|node| SeenNode::clone(node));
        let mut seen = known.unwrap_or_else(|| {
            let name = format!("n{number}").parse().expect("a name");
            let endpoint = format!("tcp://10.0.0.{number}:2375")
                .parse()
                .expect("an endpoint");
            let info = NodeInfo::new(node(number), name, None, endpoint, CLUSTER, false);
            let health = Health {
                liveness: Liveness::Ready,
                last_seen: self.now,
                reason: String::new(),
                may_still_run: false,
            };
            let facts = Facts::remembered(None, self.now);
            let mut node = SeenNode::new(Arc::new(info), facts, health);
            (node.is_listed, node.usage_known) = (true, true);
            node
        });
        seen.health.liveness = if is_up {
            Liveness::Ready
        } else {
            Liveness::Down
        };
        self.incremental
            .get_mut()
            .observed
            .insert(Key::Node(node(number)));
        self.inventory.put_node(Arc::new(seen));
    }

    /// Lists a container, with its status as an engine shows it.
    fn lists(&mut self, request: RequestId, state: &str, status: &str) {
        let placement = self.cluster.placement(request).expect("exists");
        let id = container(request);
        let info = Arc::clone(&self.inventory.node(placement.node).expect("exists").info);
        let item = json!({
            "Id": id,
            "Names": [format!("/{}", placement.name)],
            "Created": 100,
            "Labels": {"com.flotilla.id": request, "com.flotilla.cluster": CLUSTER},
            "State": state,
            "Status": status,
        });
        let mut seen = Container::read(item.to_string().as_bytes(), &info).expect("parses");
        seen.details = Some(Details::default());
        self.incremental
            .get_mut()
            .observed
            .insert(Key::Container(id));
        self.inventory.put(Arc::new(seen));
    }

    fn view<T>(&self, query: impl FnOnce(&View<'_>) -> T) -> T {
        query(&View {
            cluster: &Arc::new(self.cluster.clone()),
            inventory: &self.inventory,
            settings: &self.settings,
            now: self.now,
        })
    }

    fn actions(&self) -> Vec<Action> {
        let progress = Progress {
            is_busy: &|_| false,
            was_tried: &|_, _| false,
            lacks_capacity: &|_, task| self.unschedulable.contains(&task),
            in_use: &BTreeSet::new(),
            stale_tags: &BTreeSet::new(),
        };
        self.view(|view| {
            let mut keys = all_keys(view).into_iter();
            let act = |key| {
                let mut actions = reconcile(view, &progress, key);
                if key == Key::Service(web()) {
                    assert_eq!(self.incremental.borrow_mut().pass(view, &progress), actions);
                }
                actions.retain(|action| !matches!(action, Action::Requeue(_)));
                (!actions.is_empty()).then_some(actions)
            };
            keys.find_map(act).unwrap_or_default()
        })
    }

    /// Reconciles until the state converges.
    fn settle(&mut self) {
        for _ in 0..2_000 {
            let actions = self.actions();
            if actions.is_empty() {
                return;
            }
            let mut has_changed = false;
            for action in actions {
                has_changed |= self.act(action);
            }
            self.count();
            if !has_changed {
                return;
            }
        }
        panic!("did not converge: {}: {:?}", self.shown(), self.actions());
    }

    /// Executes an action as an engine would. Returns false if it made no progress.
    fn act(&mut self, action: Action) -> bool {
        match action {
            Action::Commit(command) => self.apply(command),
            Action::PlaceTasks(_, tasks) => {
                let count = tasks.len();
                let left: BTreeSet<_> = tasks
                    .into_iter()
                    .filter(|task| !self.place(*task))
                    .collect();
                let has_progressed = !left.is_subset(&self.unschedulable) || left.len() < count;
                self.unschedulable = left;
                return has_progressed;
            }
            Action::Run(_, Job::Recreate(request)) => self.make(request),
            Action::Run(_, Job::Start(id)) => {
                let request = self.cluster.placement_of(id).expect("exists").request;
                let (state, status) = match self.image_of(request).as_str() {
                    "crashes" => ("exited", "Exited (1) 1 second ago"),
                    "sick" => ("running", "Up 1 second (unhealthy)"),
                    _ => ("running", "Up 1 second"),
                };
                self.lists(request, state, status);
            }
            Action::Run(_, Job::StopTask(id)) => {
                let request = self.cluster.placement_of(id).expect("exists").request;
                self.lists(request, "exited", "Exited (143) 1 second ago");
            }
            Action::Run(_, Job::RemoveTask(id)) => {
                let request = self.cluster.placement_of(id).expect("exists").request;
                self.inventory.remove(&id);
                self.apply(Command::Remove { request });
            }
            Action::Run(node, Job::Deferred(job)) => {
                if let DeferredJob::RemoveContainer { request } = &job {
                    self.inventory.remove(&container(*request));
                }
                self.apply(Command::JobDone { node, job });
            }
            Action::Run(_, job) => panic!("{job:?}"),
            Action::MarkUnmanaged(_)
            | Action::Reclassify(_)
            | Action::FetchCreateSpec(_)
            | Action::Evacuate(..)
            | Action::Requeue(_) => panic!("unexpected action"),
        }
        true
    }

    fn image_of(&self, request: RequestId) -> String {
        let placement = self.cluster.placement(request).expect("exists");
        let Owner::Task { service, task, .. } = &placement.owner else {
            panic!("not a task");
        };
        let task = self.cluster.task(*service, *task).expect("exists");
        let spec = ServiceSpec::parse(self.cluster.spec_of(task).expect("a spec"));
        spec.expect("parses").task.container.image
    }

    fn make(&mut self, request: RequestId) {
        if self.image_of(request) == "missing" {
            let placement = self.cluster.placement(request).expect("exists").clone();
            let Owner::Task { service, task, .. } = placement.owner else {
                panic!("not a task");
            };
            let task = Arc::clone(self.cluster.task(service, task).expect("exists"));
            let why = "No such image: missing".to_owned();
            let command = self.view(|view| failed_task(view, &task, TaskState::Rejected, why));
            return self.apply(command);
        }
        self.lists(request, "created", "Created");
        self.apply(Command::Bind {
            request,
            container: container(request),
        });
    }

    fn place(&mut self, task: TaskId) -> bool {
        let task = Arc::clone(self.cluster.task(web(), task).expect("exists"));
        let load = |node: NodeId| {
            let placements = self.cluster.placements_on(node);
            placements.filter(|one| one.holds_resources).count()
        };
        let nodes = self.cluster.nodes();
        let mut fit: Vec<_> = nodes
            .filter(|node| node.is_ready() && node.availability == Availability::Active)
            .filter(|node| !matches!(task.slot, Slot::OnNode(only) if only != node.id))
            .map(|node| node.id)
            .filter(|node| task.respread_target().is_none_or(|to| to == *node))
            .filter(|node| load(*node) < self.capacity)
            .collect();
        fit.sort_by_key(|node| load(*node));
        let Some(chosen) = fit.first().copied() else {
            return false;
        };
        self.tasks_created += 1;
        let mut request = [0; 16];
        request[..8].copy_from_slice(&self.tasks_created.to_be_bytes());
        self.apply(Command::Reserve(Reservation {
            request: RequestId::from_bytes(request),
            name: format!("web.{}", task.id),
            node: chosen,
            owner: task.owner(),
            claim: Resources::ZERO,
            generic: Counts::default(),
            ports: Vec::new(),
            networks: Vec::new(),
            volumes: Vec::new(),
            new_volumes: Vec::new(),
            replaces: None,
            create_spec_id: Some(BlobId::from_bytes([1; 32])),
            if_lost: RescheduleInfo::default(),
            team: None,
        }));
        true
    }

    /// Counts the containers of each slot that run on reachable nodes.
    fn count(&mut self) {
        let mut counts: BTreeMap<Slot, usize> = BTreeMap::new();
        self.view(|view| {
            for task in view.cluster.tasks_of(web()) {
                if services::observe(view, task).is_up() {
                    *counts.entry(task.slot).or_default() += 1;
                }
            }
        });
        let most = counts.into_values().max().unwrap_or_default();
        self.most_at_once = self.most_at_once.max(most);
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.settle();
        }
    }

    /// Returns the latest task of each slot: `1@n1 running`.
    fn shown(&self) -> String {
        let tasks: Vec<_> = self.cluster.tasks_of(web()).collect();
        let mut slots: BTreeMap<Slot, Vec<&Task>> = BTreeMap::new();
        for task in tasks {
            slots.entry(task.slot).or_default().push(task);
        }
        let shown = slots.into_iter().filter_map(|(slot, tasks)| {
            let live = tasks.iter().filter(|task| task.is_live());
            let last = live.max_by_key(|task| task.number);
            let last = last.or_else(|| tasks.iter().max_by_key(|task| task.number))?;
            let slot = match slot {
                Slot::Replica(number) => number.to_string(),
                Slot::OnNode(_) => "*".to_owned(),
            };
            let node = last
                .node
                .map_or("-".to_owned(), |node| format!("n{}", node.as_bytes()[0]));
            let state = self.view(|view| services::displayed_task(view, last).state);
            Some(format!("{slot}@{node} {state}"))
        });
        shown.collect::<Vec<_>>().join(", ")
    }

    fn create(&mut self, spec: &str) {
        self.apply(Command::AddService {
            service: web(),
            name: "web".to_owned(),
            wanted: wanted(spec),
        });
        self.settle();
    }

    fn change(&mut self, change: ServiceChangeOf, spec: &str) {
        let version = self.cluster.service(web()).expect("exists").version;
        self.apply(Command::UpdateService {
            service: web(),
            version,
            change: change(wanted(spec)),
        });
        self.settle();
    }

    fn update(&self) -> Option<UpdateState> {
        let service = self.cluster.service(web())?;
        service.update.as_ref().map(|update| update.state)
    }

    fn images(&self) -> String {
        let tasks = self.cluster.tasks_of(web()).filter(|task| task.is_live());
        let mut images: Vec<_> = tasks
            .filter_map(|task| task.request)
            .map(|request| self.image_of(request))
            .collect();
        images.sort_unstable();
        images.join(" ")
    }
}

type ServiceChangeOf = fn(DesiredService) -> flotilla_state::ServiceChange;
const SETTINGS: ServiceChangeOf = flotilla_state::ServiceChange::Settings;
const TASKS: ServiceChangeOf = flotilla_state::ServiceChange::Tasks;
const JOB_RUN: ServiceChangeOf = flotilla_state::ServiceChange::JobRun;

fn container(request: RequestId) -> ContainerId {
    let mut id = [0; 32];
    id[..16].copy_from_slice(request.as_bytes());
    ContainerId::from_bytes(id)
}

/// Returns a spec from words: `3 image`, `global image`, `job 2 5 image`, followed by JSON for the service, and for its
/// template.
fn wanted(words: &str) -> DesiredService {
    let (words, more) = words.split_once(" + ").unwrap_or((words, "{}"));
    let mut spec: serde_json::Value = serde_json::from_str(more).expect(more);
    let words: Vec<_> = words.split(' ').collect();
    let number = |text: &str| text.parse::<u64>().expect("a number");
    spec["Mode"] = match words[0] {
        "global" => json!({"Global": {}}),
        "job" => json!({"ReplicatedJob": {
            "MaxConcurrent": number(words[1]), "TotalCompletions": number(words[2]),
        }}),
        replicas => json!({"Replicated": {"Replicas": number(replicas)}}),
    };
    spec["Name"] = json!("web");
    spec["TaskTemplate"]["ContainerSpec"] = json!({"Image": words[words.len() - 1]});
    DesiredService {
        scaling: None,
        spec: spec.to_string(),
        ports: Vec::new(),
        registry_auth: None,
        files: Default::default(),
        networks: Vec::new(),
    }
}

#[test]
fn task_count_follows_the_replica_count() {
    let mut world = World::new(2);
    world.create("3 it");
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running, 3@n1 running");
    // The fuller node loses a task.
    world.change(SETTINGS, "2 it");
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running");
    world.change(SETTINGS, "0 it");
    assert_eq!(world.shown(), "");
    world.change(SETTINGS, "1 it");
    assert_eq!(world.shown(), "1@n1 running");
    world.apply(Command::RemoveService { service: web() });
    world.settle();
    assert_eq!(world.cluster.tasks().count(), 0);
    assert_eq!(world.cluster.placements().count(), 0);
    assert_eq!(world.most_at_once, 1);
}

#[test]
fn task_steps_are_batched_to_fit_a_log_entry() {
    let mut world = World::new(1);
    world.apply(Command::AddService {
        service: web(),
        name: "web".to_owned(),
        wanted: wanted("100000 it"),
    });
    for made_so_far in [0, 5000] {
        let Some(Action::Commit(command)) = world.actions().pop() else {
            panic!("no command");
        };
        assert!(
            matches!(command, Command::StepTasks { tasks_created, .. } if tasks_created == made_so_far)
        );
        assert!(json!(command).to_string().len() < 1 << 20);
        world.apply(command);
    }
}

#[test]
fn a_service_has_one_address_in_a_network_for_as_long_as_it_joins_it() {
    let mut world = World::new(1);
    world.apply(Command::AddNetwork {
        network: NetworkId::from_bytes([1; 32]),
        name: "ov".to_owned(),
        spec: "{}".to_owned(),
        group: None,
        node: None,
        overlay: Some(Overlay {
            subnet: "10.9.0.0/26".parse().expect("a subnet"),
            range: None,
            vni: 9,
            mtu: 1450,
            is_encrypted: false,
            numbers: BTreeMap::new(),
            former: Vec::new(),
        }),
    });
    let address = |world: &World| {
        let service = world.cluster.service(web()).expect("exists");
        service.addresses.values().next().copied()
    };
    world.create("1 it");
    assert_eq!(address(&world), None);
    let joined = r#"{"TaskTemplate":{"Networks":[{"Target":"ov"}]}}"#;
    world.change(TASKS, &format!("1 it + {joined}"));
    let first = address(&world);
    assert!(first.is_some());
    world.change(TASKS, &format!("2 new + {joined}"));
    assert_eq!(address(&world), first);
    world.change(
        TASKS,
        r#"2 new + {"EndpointSpec":{"Mode":"dnsrr"},"TaskTemplate":{"Networks":[{"Target":"ov"}]}}"#,
    );
    assert_eq!(address(&world), None);
    // It finds the same address again, unless another service has it by now.
    world.change(TASKS, &format!("2 new + {joined}"));
    assert_eq!(address(&world), first);
    // A small network has few virtual IPs. The names of the other services resolve to their tasks.
    for number in 2..=20 {
        world.apply(Command::AddService {
            service: ServiceId::from_number(number),
            name: format!("web{number}"),
            wanted: wanted(&format!("0 it + {joined}")),
        });
    }
    world.settle();
    let services = world.cluster.services();
    let with_address = services.filter(|service| !service.addresses.is_empty());
    assert_eq!(with_address.count(), 14);
    assert_eq!(address(&world), first);
}

#[test]
fn a_global_service_has_a_task_on_each_node() {
    let mut world = World::new(3);
    world.create("global it");
    assert_eq!(world.shown(), "*@n1 running, *@n2 running, *@n3 running");
    let drain = |world: &mut World, availability| {
        world.apply(Command::UpdateNode {
            node: node(2),
            name: None,
            address: None,
            availability: Some(availability),
            labels: None,
            with_volumes: false,
        });
        world.settle();
    };
    drain(&mut world, Availability::Drain);
    assert_eq!(world.shown(), "*@n1 running, *@n2 shutdown, *@n3 running");
    drain(&mut world, Availability::Active);
    assert_eq!(world.shown(), "*@n1 running, *@n2 running, *@n3 running");
    // It waits for its node, and an update does not wait for that.
    world.is_up(3, false);
    world.settle();
    world.change(TASKS, "global new");
    world.pass(20);
    assert_eq!(world.images(), "it new new");
    assert_eq!(world.update(), Some(UpdateState::Completed));
    world.is_up(3, true);
    world.settle();
    world.pass(1);
    assert_eq!(world.images(), "new new new");
}

#[test]
fn tasks_restart_according_to_their_policy() {
    let check = |policy: &str, image: &str, seconds: u64, expected: usize| {
        let mut world = World::new(1);
        let more = format!(r#"{{"TaskTemplate":{{"RestartPolicy":{policy}}}}}"#);
        world.create(&format!("1 {image} + {more}"));
        world.pass(seconds);
        let tasks_created = world.cluster.service(web()).expect("exists").tasks_created;
        assert_eq!(tasks_created, expected as u64, "{policy} {image}");
        let kept = world.cluster.tasks_of(web()).count();
        assert!(kept <= 6, "{kept} tasks are kept");
    };
    check("{}", "crashes", 4, 2);
    check("{}", "crashes", 11, 4);
    check("{}", "missing", 11, 4);
    check("{}", "sick", 11, 4);
    check(r#"{"Condition":"none"}"#, "crashes", 60, 1);
    check(
        r#"{"Condition":"on-failure","MaxAttempts":2}"#,
        "crashes",
        60,
        3,
    );
    check(
        r#"{"Delay":1000000000,"MaxAttempts":3,"Window":60000000000}"#,
        "crashes",
        30,
        4,
    );
}

#[test]
fn restart_policy_applies_without_task_history() {
    let mut world = World::new(1);
    let version = world.cluster.swarm().map(|swarm| swarm.version);
    world.apply(Command::SetSwarm {
        spec: json!({"Orchestration": {"TaskHistoryRetentionLimit": 0}}).to_string(),
        version,
    });
    world.create(r#"1 crashes + {"TaskTemplate":{"RestartPolicy":{"Condition":"none"}}}"#);
    world.pass(20);
    assert_eq!(world.shown(), "1@n1 failed");
    assert_eq!(
        world.cluster.service(web()).expect("exists").tasks_created,
        1
    );
    world.change(TASKS, "1 it");
    world.pass(20);
    assert_eq!(world.shown(), "1@n1 running");
    assert_eq!(world.cluster.tasks().count(), 1);
}

#[test]
fn crash_loop_backs_off() {
    let mut world = World::new(1);
    world.create(r#"1 crashes + {"TaskTemplate":{"RestartPolicy":{"Delay":1000000000}}}"#);
    world.pass(600);
    let tasks_created = world.cluster.service(web()).expect("exists").tasks_created;
    assert!((15..=25).contains(&tasks_created), "{tasks_created}");
}

#[test]
fn lost_tasks_are_replaced_and_removed_when_the_node_returns() {
    let mut world = World::new(2);
    world.create("2 it");
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running");
    world.is_up(2, false);
    world.settle();
    assert_eq!(world.shown(), "1@n1 running, 2@n1 running");
    assert_eq!(world.inventory.containers().count(), 3);
    world.is_up(2, true);
    world.settle();
    assert_eq!(world.inventory.containers().count(), 2);
    assert_eq!(world.most_at_once, 1);
}

#[test]
fn a_drained_node_keeps_its_tasks_until_others_run() {
    let mut world = World::new(2);
    (world.capacity, world.most_at_once) = (1, 0);
    world.create("2 it");
    world.apply(Command::UpdateNode {
        node: node(1),
        name: None,
        address: None,
        availability: Some(Availability::Drain),
        labels: None,
        with_volumes: false,
    });
    world.settle();
    let placed = |world: &World| {
        let live = world.cluster.placements_on(node(1));
        live.filter(|one| one.holds_resources).count()
    };
    assert_eq!(placed(&world), 1, "{}", world.shown());
    world.capacity = 2;
    world.settle();
    assert_eq!(placed(&world), 0, "{}", world.shown());
    assert_eq!(world.shown(), "1@n2 running, 2@n2 running");
}

#[test]
fn an_update_replaces_one_task_after_the_other() {
    let mut world = World::new(2);
    let more = r#"{"UpdateConfig":{"Parallelism":1,"Delay":3000000000}}"#;
    world.create(&format!("3 old + {more}"));
    world.change(TASKS, &format!("3 new + {more}"));
    assert_eq!(world.images(), "new old old");
    // The first task's trial takes longer than the delay.
    world.pass(5);
    assert_eq!(world.images(), "new new old");
    world.pass(3);
    assert_eq!(world.images(), "new new new");
    assert_eq!(world.update(), Some(UpdateState::Updating));
    world.pass(5);
    assert_eq!(world.update(), Some(UpdateState::Completed));
    assert_eq!(world.most_at_once, 1);
    // The other order.
    let more = r#"{"UpdateConfig":{"Parallelism":0,"Order":"start-first"}}"#;
    world.change(TASKS, &format!("3 newest + {more}"));
    assert_eq!(world.images(), "new new new newest newest newest");
    world.pass(5);
    assert_eq!(world.images(), "newest newest newest");
    assert_eq!(world.most_at_once, 2);
}

#[test]
fn task_stops_once_its_successor_exists_or_needs_its_capacity() {
    let mut world = World::new(1);
    world.create("1 old");
    world.change(TASKS, "1 new");
    let old = |world: &World| {
        let mut tasks = world.cluster.tasks_of(web()).cloned();
        tasks.find(|task| task.number == 1).expect("kept")
    };
    let tasks_created = world
        .cluster
        .tasks_of(web())
        .find_map(|task| task.request.filter(|_| task.number == 2));
    assert!(tasks_created.is_some() && old(&world).state == TaskState::Shutdown);
    // The next one fits only once this one is gone.
    (world.capacity, world.most_at_once) = (1, 0);
    world.change(TASKS, "1 newer");
    assert_eq!(world.images(), "new");
    world.pass(2);
    assert_eq!(world.images(), "newer");
    assert_eq!(world.most_at_once, 1);
    // A task that cannot be created replaces nothing, and is dropped on rollback.
    world.capacity = 2;
    world.change(TASKS, "1 missing");
    world.pass(20);
    assert_eq!(world.images(), "newer");
    assert_eq!(world.shown(), "1@n1 running");
}

#[test]
fn failed_update_applies_its_failure_action() {
    let check = |config: &str, image: &str, expected: (&str, UpdateState)| {
        let mut world = World::new(2);
        let more = format!(r#"{{"UpdateConfig":{config}}}"#);
        world.create(&format!("3 old + {more}"));
        world.change(TASKS, &format!("3 {image} + {more}"));
        world.pass(40);
        let state = world.update().expect("an update");
        assert_eq!((&*world.images(), state), expected, "{config} {image}");
        assert!(world.most_at_once <= 2);
    };
    let paused = UpdateState::Paused;
    check(r#"{"Parallelism":1}"#, "missing", ("old old old", paused));
    check(
        r#"{"Parallelism":1,"Order":"start-first"}"#,
        "missing",
        ("old old old", paused),
    );
    let rollback = r#"{"Parallelism":1,"FailureAction":"rollback"}"#;
    let back = UpdateState::RollbackCompleted;
    check(rollback, "crashes", ("old old old", back));
    check(rollback, "sick", ("old old old", back));
    let goes_on = r#"{"Parallelism":1,"FailureAction":"continue"}"#;
    check(goes_on, "missing", ("old old old", UpdateState::Completed));
    let some = r#"{"Parallelism":1,"MaxFailureRatio":0.4}"#;
    check(some, "missing", ("old old old", paused));
}

#[test]
fn a_job_runs_until_it_is_done() {
    let mut world = World::new(2);
    let finish = |world: &mut World| {
        let running: Vec<_> = world.cluster.tasks_of(web()).cloned().collect();
        for task in running.iter().filter(|task| task.is_live()) {
            let request = task.request.expect("placed");
            world.lists(request, "exited", "Exited (0) 1 second ago");
        }
        world.settle();
    };
    world.create("job 2 3 it");
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running");
    finish(&mut world);
    assert_eq!(world.shown(), "1@n1 complete, 2@n2 complete, 3@n1 running");
    finish(&mut world);
    world.pass(30);
    assert_eq!(world.shown(), "1@n1 complete, 2@n2 complete, 3@n1 complete");
    world.change(JOB_RUN, "job 3 3 it");
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running, 3@n1 running");
    // The first run's logs are still available. The second run is abandoned.
    assert_eq!(world.cluster.tasks_of(web()).count(), 6);
    world.change(JOB_RUN, "job 3 3 it");
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running, 3@n1 running");
    assert_eq!(world.cluster.tasks_of(web()).count(), 6);
    world.change(JOB_RUN, "job 1 1 it");
    assert_eq!(world.shown(), "1@n1 running");
    assert_eq!(world.cluster.tasks_of(web()).count(), 2);
}

/// Something that happens to a service or its nodes.
#[derive(Debug, Clone)]
enum Event {
    Scale(u64),
    Image(usize, bool),
    Down(u8),
    Up(u8),
    Availability(u8, bool),
    Kill(usize),
    Removed(usize),
    Pass(u64),
}

fn any_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        (0..5u64).prop_map(Event::Scale),
        (0..4usize, any::<bool>()).prop_map(|(image, first)| Event::Image(image, first)),
        (1..4u8).prop_map(Event::Down),
        (1..4u8).prop_map(Event::Up),
        (1..4u8, any::<bool>()).prop_map(|(node, drain)| Event::Availability(node, drain)),
        (0..9usize).prop_map(Event::Kill),
        (0..9usize).prop_map(Event::Removed),
        (1..20u64).prop_map(Event::Pass),
    ]
}

impl World {
    fn happens(&mut self, event: Event, replicas: &mut u64, image: &mut &'static str) {
        const IMAGES: [&str; 4] = ["it", "new", "crashes", "missing"];
        let spec = |replicas: u64, image: &str, order: &str| {
            format!(
                r#"{replicas} {image} + {{"UpdateConfig":{{"Parallelism":1,"Order":"{order}"}}}}"#
            )
        };
        let nth = |world: &Self, at: usize| {
            let running = world.inventory.containers().filter(|one| one.state.is_up());
            let on_node = running.filter(|one| world.view(|view| view.is_up(one.host.id)));
            let ids: Vec<_> = on_node.collect();
            let id = ids.get(at).map(|one| one.id);
            id.filter(|id| world.cluster.placement_of(*id).is_some())
        };
        match event {
            Event::Scale(count) => {
                *replicas = count;
                self.change(SETTINGS, &spec(count, image, "stop-first"));
            }
            Event::Image(which, starts_first) => {
                *image = IMAGES[which];
                let order = if starts_first {
                    "start-first"
                } else {
                    "stop-first"
                };
                self.change(TASKS, &spec(*replicas, image, order));
            }
            Event::Down(node) => self.is_up(node, false),
            Event::Up(node) => self.is_up(node, true),
            Event::Availability(number, drain) => self.apply(Command::UpdateNode {
                node: node(number),
                name: None,
                address: None,
                availability: Some(match drain {
                    true => Availability::Drain,
                    false => Availability::Active,
                }),
                labels: None,
                with_volumes: false,
            }),
            Event::Kill(at) => {
                if let Some(id) = nth(self, at) {
                    let request = self.cluster.placement_of(id).expect("exists").request;
                    self.lists(request, "exited", "Exited (137) 1 second ago");
                }
            }
            Event::Removed(at) => {
                if let Some(id) = nth(self, at) {
                    let request = self.cluster.placement_of(id).expect("exists").request;
                    self.inventory.remove(&id);
                    self.apply(Command::Remove { request });
                }
            }
            Event::Pass(seconds) => self.pass(seconds),
        }
        self.settle();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// After any sequence of events the service converges, and no slot ever has three running tasks.
    #[test]
    fn service_always_converges(events in prop::collection::vec(any_event(), 1..12)) {
        let mut world = World::new(3);
        let (mut replicas, mut image) = (2, "it");
        world.create("2 it");
        for event in events {
            world.happens(event, &mut replicas, &mut image);
        }
        prop_assert!(world.most_at_once <= 2);
        for number in 1..=3 {
            let event = Event::Availability(number, false);
            world.happens(event, &mut replicas, &mut image);
            world.happens(Event::Up(number), &mut replicas, &mut image);
        }
        // A failed update stays as it is until a user changes the service.
        world.change(TASKS, &format!("{replicas} last"));
        world.pass(200);
        let expected = vec!["last"; usize::try_from(replicas).expect("a small number")];
        prop_assert_eq!(world.images(), expected.join(" "));
        let running = world.inventory.containers().filter(|one| one.state.is_up()).count();
        prop_assert_eq!(running as u64, replicas);
    }
}
