//! Services, and the records of their tasks.

use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Attempts, ServicePort, Slot, Task};

use super::*;
use crate::{connections, deferred};

pub(super) fn service(number: u8) -> ServiceId {
    ServiceId::from_number(number.into())
}

pub(super) fn wanted(spec: &str, port: u16) -> DesiredService {
    DesiredService {
        scaling: None,
        spec: spec.to_owned(),
        ports: vec![ServicePort {
            protocol: Protocol::Tcp,
            target: 80,
            published: port,
            is_ingress: true,
            is_routed: false,
        }],
        registry_auth: None,
        files: Default::default(),
        networks: Vec::new(),
    }
}

fn add(number: u8, name: &str, port: u16) -> Command {
    Command::AddService {
        service: service(number),
        name: name.to_owned(),
        wanted: wanted("one", port),
    }
}

impl World {
    pub(super) fn with_swarm() -> Self {
        let mut world = Self::new();
        world.ok(Command::RaiseFeatureLevel { level: MOVES });
        let spec = String::new();
        let version = None;
        world.ok(Command::SetSwarm { spec, version });
        world
    }

    pub(super) fn update(&mut self, change: ServiceChange) -> Result<Change, Refusal> {
        let known = self.cluster.service(service(1)).expect("exists");
        let version = known.version;
        self.apply(Command::UpdateService {
            service: service(1),
            version,
            change,
        })
    }

    pub(super) fn steps(&mut self, steps: Vec<TaskStep>) {
        let known = self.cluster.service(service(1));
        let tasks_created = known.map_or(0, |service| service.tasks_created);
        let step = Command::StepTasks {
            service: service(1),
            tasks_created,
            steps,
        };
        self.apply(step).expect("accepted");
    }

    /// Adds a task with a container on node 1.
    fn add_bound_task(&mut self, number: u8) -> TaskId {
        let task = self.add_assigned_task(number);
        self.ok(Command::Bind {
            request: request(number),
            container: container(number),
        });
        task
    }

    /// Adds a task that is assigned to node 1 but has no container yet.
    fn add_assigned_task(&mut self, number: u8) -> TaskId {
        self.steps(vec![TaskStep::Add {
            slot: Slot::Replica(number.into()),
            desired: TaskState::Running,
            not_before: None,
            attempts: Attempts::default(),
            moved: None,
            uses_previous: false,
        }]);
        let tasks = self.cluster.tasks_of(service(1));
        let task = tasks.max_by_key(|task| task.number).expect("added").clone();
        self.ok(Command::Reserve(Reservation {
            owner: task.owner(),
            ..reservation(number, &format!("web.{number}"), 1)
        }));
        task.id
    }
}

#[test]
fn a_reservation_for_another_slot_is_refused() {
    let mut world = World::with_swarm();
    world.ok(Command::RaiseFeatureLevel { level: SAFE_MOVES });
    world.ok(add(1, "web", 80));
    world.steps(vec![TaskStep::Add {
        slot: Slot::Replica(1),
        desired: TaskState::Running,
        not_before: None,
        attempts: Attempts::default(),
        moved: None,
        uses_previous: false,
    }]);
    let task = world.cluster.tasks_of(service(1)).next().expect("added");
    let task = Task::clone(task);
    let reserve = |slot| {
        let slot = Slot::Replica(slot);
        Command::Reserve(Reservation {
            owner: Task {
                slot,
                ..task.clone()
            }
            .owner(),
            ..reservation(1, "web.1", 1)
        })
    };
    let stale = Refusal::StaleTasks {
        service: service(1),
    };
    assert_eq!(world.apply(reserve(2)), Err(stale));
    world.ok(reserve(1));
}

#[test]
fn service_names_and_ports_are_unique() {
    let mut world = World::with_swarm();
    world.ok(add(1, "web", 80));
    let message = "name conflicts with an existing object: service web already exists";
    assert_eq!(world.refused(add(2, "web", 81)), message);
    let taken = world.refused(add(2, "shop", 80));
    let message = format!(
        "port '80' is already in use by service 'web' ({}) as an ingress port",
        service(1)
    );
    assert_eq!(taken, message);
    world.ok(add(2, "shop", 81));
    let taken = world.update(ServiceChange::Settings(wanted("two", 81)));
    assert!(matches!(taken, Err(Refusal::IngressTaken { port: 81, .. })));
    // Services may share a host-mode port, unless it is also an ingress port.
    let own = |number: u8, name: &str, port| {
        let mut wanted = wanted("one", port);
        wanted.ports[0].is_ingress = false;
        Command::AddService {
            service: service(number),
            name: name.to_owned(),
            wanted,
        }
    };
    let refused = world.refused(own(3, "agent", 80));
    assert!(refused.contains("as an ingress port"), "{refused}");
    world.ok(own(3, "agent", 90));
    world.ok(own(4, "other", 90));
    let refused = world.refused(add(5, "front", 90));
    assert!(refused.contains("'agent'"), "{refused}");
    assert!(refused.ends_with("as a host-published port"), "{refused}");
    for number in [3, 4] {
        world.ok(Command::RemoveService {
            service: service(number),
        });
    }
    let leave = |force| Command::LeaveSwarm { force };
    let message = "the swarm has 2 services, which would be removed: use --force to leave anyway";
    assert_eq!(world.refused(leave(false)), message);
    world.apply(leave(true)).expect("accepted");
    assert_eq!(world.cluster.services().count(), 0);
}

#[test]
fn tasks_keep_their_original_spec() {
    let mut world = World::with_swarm();
    world.ok(add(1, "web", 80));
    let refused = ServiceChange::Rollback {
        why: String::new(),
        is_automatic: false,
    };
    let none = Refusal::NoPreviousSpec {
        service: service(1),
    };
    assert_eq!(world.update(refused.clone()), Err(none));
    let task = world.add_bound_task(1);
    let spec = |world: &World| {
        let task = world.cluster.task(service(1), task).expect("exists");
        world.cluster.spec_of(task).map(str::to_owned)
    };
    world
        .update(ServiceChange::Tasks(wanted("two", 80)))
        .expect("accepted");
    assert_eq!(spec(&world).as_deref(), Some("one"));
    let update = world
        .cluster
        .service(service(1))
        .and_then(|one| one.update.clone());
    assert_eq!(update.map(|update| update.slots), Some(1));
    // Back to the spec that the task has.
    world.update(refused).expect("accepted");
    let known = world.cluster.service(service(1)).expect("exists");
    assert_eq!(known.spec.text, "one");
    assert_eq!(known.previous.as_ref().map(|spec| &*spec.text), Some("two"));
    // The state survives a snapshot.
    world
        .update(ServiceChange::Tasks(wanted("three", 80)))
        .expect("accepted");
    drop(world.cluster.released());
    let mut restored = Cluster::new();
    restored
        .restore(&Cluster::snapshot(&world.cluster))
        .expect("restored");
    assert!(restored == world.cluster);
    world
        .apply(Command::RemoveService {
            service: service(1),
        })
        .expect("accepted");
    assert_eq!(spec(&world).as_deref(), Some("one"));
    world.steps(vec![TaskStep::Forget { task }]);
    assert!(world.cluster.old_specs.is_empty());
}

#[test]
fn a_task_that_has_ended_holds_nothing() {
    let mut world = World::with_swarm();
    world.ok(add(1, "web", 80));
    let task = world.add_bound_task(1);
    let placement = |world: &World| world.cluster.placement(request(1)).cloned();
    assert!(placement(&world).is_some_and(|one| one.should_be_running()));
    let ended = || TaskStep::Ended {
        task,
        state: TaskState::Failed,
        error: None,
        exit_code: None,
        fails_update: false,
        still_runs: false,
        is_observed: false,
    };
    world.steps(vec![ended()]);
    assert!(placement(&world).is_some_and(|one| !one.holds_resources && !one.should_be_running()));
    // Observing the same exit again changes nothing.
    world.steps(vec![ended()]);
    // A lost node's containers are removed when it returns. Those that it created unnoticed are removed when they are
    // listed.
    let lost = [world.add_bound_task(2), world.add_assigned_task(3)];
    world.ok(down(1));
    let ended = lost.map(|task| TaskStep::Ended {
        task,
        state: TaskState::Orphaned,
        error: None,
        exit_code: None,
        fails_update: false,
        still_runs: false,
        is_observed: false,
    });
    world.steps(ended.to_vec());
    assert!(world.cluster.placement(request(2)).is_none());
    assert_eq!(
        deferred::deferred_removals_on(&world.cluster, node(1)).count(),
        1
    );
    let unseen = world.cluster.tombstone(request(3)).expect("known");
    assert_eq!(unseen.cause, Cause::Released);
}

#[test]
fn stopping_task_drains_its_connections() {
    let spec = |drain: &str| {
        let labels = format!(r#""Labels":{{"com.flotilla.drain":"{drain}"}}"#);
        let ports = r#""EndpointSpec":{"Ports":[{"TargetPort":80,"PublishedPort":80}]}"#;
        let task = r#""TaskTemplate":{"ContainerSpec":{"Image":"busybox"}}"#;
        wanted(&format!(r#"{{"Name":"web",{labels},{ports},{task}}}"#), 80)
    };
    let mut world = World::with_swarm();
    world.ok(Command::AddService {
        service: service(1),
        name: "web".to_owned(),
        wanted: spec("20s"),
    });
    let task = world.add_bound_task(1);
    let seconds = |world: &World| {
        let task = world.cluster.task(service(1), task).expect("exists");
        let until = connections::drains_until(&world.cluster, task)?;
        Some(until.duration_since(task.desired_since).as_secs())
    };
    assert!(world.cluster.accepts_connections(container(1)));
    let soon = connections::startup_deadline(&world.cluster, service(1));
    assert_eq!(soon, Some(Timestamp::MAX));
    assert_eq!(seconds(&world), None);
    let desired = TaskState::Shutdown;
    world.steps(vec![TaskStep::Runs { task }]);
    assert!(connections::startup_deadline(&world.cluster, service(1)) < soon);
    world.steps(vec![TaskStep::Want { task, desired }]);
    assert!(!world.cluster.accepts_connections(container(1)));
    assert_eq!(
        connections::startup_deadline(&world.cluster, service(1)),
        None
    );
    assert_eq!(seconds(&world), Some(20));
    world
        .update(ServiceChange::Settings(spec("5s")))
        .expect("taken");
    assert_eq!(seconds(&world), Some(5));
    world.ok(Command::RemoveService {
        service: service(1),
    });
    assert_eq!(seconds(&world), None);
}

#[test]
fn unhealthy_task_holds_resources_until_stopped() {
    for still_runs in [true, false] {
        let mut world = World::with_swarm();
        world.ok(add(1, "web", 80));
        let task = world.add_bound_task(1);
        world.steps(vec![TaskStep::Ended {
            task,
            state: TaskState::Failed,
            error: None,
            exit_code: None,
            fails_update: false,
            still_runs,
            is_observed: false,
        }]);
        let placement = world.cluster.placement(request(1)).expect("exists");
        assert_eq!(placement.holds_resources, still_runs);
        assert!(!placement.should_be_running());
    }
}

#[test]
fn a_repeated_create_does_not_undo_a_removal() {
    let mut world = World::with_swarm();
    world.ok(Command::RaiseFeatureLevel { level: SAFE_MOVES });
    world.ok(add(1, "web", 80));
    world.ok(Command::RemoveService {
        service: service(1),
    });
    world.ok(add(1, "web", 80));
    assert!(world.cluster.service_named("web").is_none());
    world.ok(add(2, "web", 80));
    assert!(world.cluster.service_named("web").is_some());
}

#[test]
fn only_a_deploy_resumes_a_restored_service() {
    use flotilla_model::ServiceRecovery::{Paused, Resuming, Unchecked};
    for (change, expected) in [
        (ServiceChange::Settings(wanted("one", 80)), Paused),
        (ServiceChange::Unchanged(wanted("one", 80)), Resuming),
        (ServiceChange::Tasks(wanted("two", 80)), Resuming),
    ] {
        let mut world = World::with_swarm();
        let level = FEATURE_LEVEL;
        world.ok(Command::RaiseFeatureLevel { level });
        world.ok(add(1, "web", 80));
        world.cluster.distrust_workloads(7);
        let pause = || Command::StepRecovery {
            service: service(1),
            from: Unchecked,
            to: Some(Paused),
        };
        world.ok(pause());
        world.update(change).expect("accepted");
        // A decision from before the update does not undo it.
        world.ok(pause());
        let web = world.cluster.service(service(1)).expect("exists");
        assert_eq!(web.recovery, Some(expected));
    }
}
