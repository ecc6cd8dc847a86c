//! Rollouts, pre-deploy commands and histories, with the repeated and late commands that a change of the leader causes.

use api_compat::extensions::labels;
use api_compat::swarm::file_spec::Kind;
use api_compat::swarm::stored_spec;
use flotilla_model::revision::{Author, KeptLog, ProjectKey, Revision};

use super::services::{service, wanted};
use super::*;
use crate::projects::{HistoryStep, NewService, PreDeployStep, Rollout, RolloutStep, StackChange};

const WITH_COMMAND: &str = r#"{"Labels":{"com.flotilla.pre-deploy":"migrate"}}"#;

fn stack(name: &str) -> ProjectKey {
    ProjectKey {
        name: name.to_owned(),
        is_stack: true,
        team: None,
    }
}

fn blob(number: u8) -> BlobId {
    BlobId::from_bytes([number; 32])
}

/// Returns a spec that has the stack's label, and this release in another.
fn in_stack(release: &str, port: u16) -> DesiredService {
    let spec = serde_json::json!({"Labels": {labels::STACK: "shop", "release": release}});
    wanted(&spec.to_string(), port)
}

fn new_service(number: u8, spec: &str, port: u16) -> NewService {
    NewService {
        id: service(number),
        name: format!("shop_{number}"),
        wanted: in_stack(spec, port),
    }
}

fn add(number: u8, port: u16) -> StackChange {
    StackChange::Add(new_service(number, "one", port))
}

fn update(number: u8, port: u16) -> StackChange {
    StackChange::Update(service(number), ServiceChange::Tasks(in_stack("two", port)))
}

fn secret(number: u8) -> NewFile {
    NewFile {
        id: FileId::from_number(number.into()),
        kind: Kind::Secret,
        name: "key".to_owned(),
        labels: BTreeMap::new(),
        is_template: false,
        data: blob(number),
    }
}

fn step(number: u8, step: RolloutStep) -> Command {
    Command::StepRollout {
        project: stack("shop"),
        id: request(number),
        step,
    }
}

fn begin(number: u8, changes: Vec<StackChange>) -> Command {
    let rollout = Rollout::new(request(number), Caller::local(), None, 300);
    step(number, RolloutStep::Begin(Box::new(rollout), changes))
}

fn revert(number: u8) -> Command {
    step(number, RolloutStep::Revert("broken".to_owned()))
}

fn finish(number: u8) -> Command {
    step(number, RolloutStep::Finish(None))
}

fn record(number: u64, specs: u8) -> Command {
    let revision = Revision {
        completed: Default::default(),
        has_worked: BTreeMap::new(),
        number,
        at: second(0),
        author: Author::default(),
        changes: BTreeMap::new(),
        services: BTreeMap::new(),
        source: flotilla_model::files::Hasher::of(""),
        specs: blob(specs),
        images: BTreeSet::new(),
        uploads: BTreeSet::new(),
        files: BTreeSet::new(),
    };
    let step = HistoryStep::Record(stack("shop"), Box::new(revision));
    Command::StepHistory { step }
}

fn keep_log(project: &str, number: u8, text: u8) -> Command {
    let step = HistoryStep::KeepLog(Box::new(KeptLog {
        project: stack(project),
        service: "web".to_owned(),
        name: "web.1".to_owned(),
        container: container(number),
        at: second(number.into()),
        text: blob(text),
    }));
    Command::StepHistory { step }
}

impl World {
    /// Creates a cluster that keeps two revisions, and has a stack with services on the ports 80 and 81.
    fn with_stack() -> Self {
        let mut world = Self::with_swarm();
        world.ok(Command::RaiseFeatureLevel { level: REVISIONS });
        world.ok(Command::SetPolicy(Policy {
            keep_revisions: Some(2),
            ..Policy::default()
        }));
        world.ok(begin(1, vec![add(1, 80), add(2, 81)]));
        world.ok(finish(1));
        world
    }

    /// Returns the release and the port of each service.
    fn specs(&self) -> String {
        let services = self.cluster.services();
        let release =
            |text: &str| stored_spec::label(text, "release").unwrap_or_else(|| text.to_owned());
        let specs =
            services.map(|it| format!("{}:{}", release(&it.spec.text), it.spec.ports[0].published));
        Vec::from_iter(specs).join(" ")
    }

    fn last_failure(&self) -> Option<String> {
        let (_, history) = self.cluster.histories().next()?;
        history.outcomes.last()?.1.clone()
    }

    fn freed(&mut self) -> Vec<u8> {
        Vec::from_iter(self.cluster.released().iter().map(|id| id.0[0]))
    }
}

#[test]
fn a_refused_change_leaves_out_all_others() {
    let mut world = World::with_stack();
    world.ok(Command::AddFile(secret(1)));
    let rotate = StackChange::Rotate(secret(2));
    world.refused(begin(2, vec![rotate, update(1, 82), add(3, 81)]));
    assert_eq!(world.specs(), "one:80 one:81");
    assert_eq!(world.freed(), [2]);
}

#[test]
fn late_steps_of_an_ended_rollout_change_nothing() {
    let mut world = World::with_stack();
    let failed = begin(2, vec![update(1, 82)]);
    for command in [failed.clone(), revert(2), finish(2)] {
        world.ok(command);
    }
    world.ok(begin(3, vec![update(2, 83)]));
    let before = world.cluster.clone();
    for command in [failed, revert(2), finish(2)] {
        world.ok(command);
        assert!(world.cluster == before);
    }
}

#[test]
fn a_revert_returns_ports_in_any_order() {
    for changes in [
        vec![update(1, 82), update(2, 80)],
        vec![update(2, 82), update(1, 81)],
        vec![update(1, 82), add(3, 80)],
        vec![
            StackChange::Remove(service(2), new_service(4, "one", 81)),
            update(1, 81),
        ],
    ] {
        let mut world = World::with_stack();
        for command in [begin(2, changes.clone()), revert(2), finish(2)] {
            world.ok(command);
        }
        assert_eq!(world.specs(), "one:80 one:81", "{changes:?}");
        assert_eq!(world.last_failure().as_deref(), Some("broken"));
    }
}

#[test]
fn a_revert_reports_a_port_that_another_service_has_taken() {
    let mut world = World::with_stack();
    world.ok(begin(2, vec![update(1, 82), update(2, 83)]));
    world.ok(Command::AddService {
        service: service(3),
        name: "other".to_owned(),
        wanted: wanted("other", 80),
    });
    world.ok(revert(2));
    world.ok(finish(2));
    assert_eq!(world.specs(), "two:82 one:81 other:80");
    let failure = world.last_failure().expect("a failure");
    assert!(
        failure.starts_with("broken\nNot everything was restored"),
        "{failure}"
    );
}

#[test]
fn only_the_due_run_of_a_command_counts() {
    let mut world = World::with_stack();
    let deploy = |world: &mut World| {
        let change = ServiceChange::Tasks(wanted(WITH_COMMAND, 80));
        world.update(change).expect("accepted");
        let command = world.cluster.pre_deploy(service(1));
        command.and_then(|it| it.due).expect("due")
    };
    let start = |job: u8| PreDeployStep::Start(Box::new(new_service(job, "job", job.into())));
    let end = |failure: Option<&str>| PreDeployStep::Finish {
        failure: failure.map(str::to_owned),
    };
    let check = |world: &mut World, run, step, job: Option<u8>, waits| {
        world.ok(Command::StepPreDeploy {
            service: service(1),
            run,
            step,
        });
        let jobs = world.cluster.services().skip(2).map(|it| it.id);
        assert_eq!(Vec::from_iter(jobs), Vec::from_iter(job.map(service)));
        assert_eq!(world.cluster.awaits_pre_deploy(service(1)), waits);
    };
    let first = deploy(&mut world);
    check(&mut world, first, start(5), Some(5), true);
    check(&mut world, first, start(6), Some(5), true);
    let next = deploy(&mut world);
    check(&mut world, next, start(6), Some(5), true);
    check(&mut world, first, end(None), None, true);
    check(&mut world, first, start(6), None, true);
    check(&mut world, next, start(7), Some(7), true);
    check(&mut world, first, end(Some("late")), Some(7), true);
    check(&mut world, next, end(None), None, false);
    check(&mut world, next, start(8), None, false);
    check(&mut world, next, end(Some("late")), None, false);
    assert_eq!(world.specs(), format!("{WITH_COMMAND}:80 one:81"));
}

#[test]
fn the_specs_of_a_revision_are_kept_or_released() {
    let mut world = World::with_stack();
    for (number, specs, is_accepted, freed) in [
        (2, 1, false, Some(1)),
        (1, 2, true, None),
        (1, 2, true, None),
        (1, 3, false, Some(3)),
        (2, 4, true, None),
        (3, 5, true, Some(2)),
    ] {
        assert_eq!(world.apply(record(number, specs)).is_ok(), is_accepted);
        assert_eq!(world.freed(), Vec::from_iter(freed), "{number} {specs}");
    }
    assert_eq!(Vec::from_iter(world.cluster.blobs()), [blob(4), blob(5)]);
}

#[test]
fn a_busy_project_evicts_only_its_own_logs() {
    let mut world = World::with_stack();
    world.ok(keep_log("blog", 0, 0));
    (1..=201).for_each(|number| world.ok(keep_log("shop", number, number)));
    assert_eq!(world.freed(), [1]);
    // A new leader has read the same log again.
    world.apply(keep_log("shop", 2, 255)).expect("accepted");
    assert_eq!(world.freed(), [255]);
    let step = HistoryStep::Expire {
        logs_before: second(3),
        removed: Vec::new(),
    };
    world.ok(Command::StepHistory { step });
    assert_eq!(world.freed(), [0, 2]);
}
