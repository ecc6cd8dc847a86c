//! Tests which alerts follow from a state, when they begin and end, and what the webhook is told.

use flotilla_model::admin_api::{Disk, Manager, ManagerRole, VolumeStatus};
use flotilla_model::disk::DiskStatus;
use flotilla_model::monitoring_settings::AlertFormat;
use flotilla_model::policy_settings::set_policy;
use flotilla_model::{Resources, ServiceId, VolumeSpec};
use flotilla_state::Command;
use flotilla_state::monitoring::MonitoringStep;

use super::messages::{self, Notification, Writer};
use super::*;
use crate::view::testing::{World, node};

fn world() -> World {
    let mut world = World::swarm(&[Resources::ZERO; 2]);
    let mut policy = world.cluster.policy().clone();
    set_policy(&mut policy, "alert-webhook", "http://hook.test").unwrap();
    world.apply(Command::SetPolicy(policy));
    world
}

fn found(world: &World, facts: &Facts) -> Vec<String> {
    let found = world.view(|view| conditions(view, facts)).into_iter();
    let names = found.map(|it| format!("{} {}", it.alert.name, it.alert.object));
    names.collect()
}

fn lose(world: &mut World) {
    let node = node(1);
    let reason = "no response".to_owned();
    world.apply(Command::MarkNodeDown { node, reason });
}

/// Evaluates the alerts at this second of a term, and returns the number of active ones.
fn evaluate(world: &mut World, tracker: &mut Tracker, second: u64) -> usize {
    let found = world.view(|view| conditions(view, &Facts::default()));
    if let Some(step) = tracker.update(&world.cluster, found, Duration::from_secs(second)) {
        world.apply(Command::StepMonitoring { step });
    }
    world.cluster.alerts().count()
}

/// Delivers all notifications. Returns for each whether it is about an end.
fn deliver(world: &mut World) -> Vec<bool> {
    let next = || {
        let (number, notification) = messages::next(&world.cluster)?;
        let is_end = notification.ended.is_some();
        let step = MonitoringStep::MarkDelivered { number, is_end };
        world.apply(Command::StepMonitoring { step });
        Some(is_end)
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn nodes_and_services_have_alerts() {
    let mut world = world();
    let service = ServiceId::from_number(1);
    world.adds_autoscaled(service, Resources::ZERO);
    assert!(found(&world, &Facts::default()).is_empty());
    lose(&mut world);
    let status = DiskStatus {
        volumes: Some(Disk {
            used_bytes: 85,
            free_bytes: 15,
            ..Disk::default()
        }),
        ..DiskStatus::default()
    };
    let step = MonitoringStep::SetDisks {
        node: node(2),
        status,
    };
    world.apply(Command::StepMonitoring { step });
    let facts = Facts {
        without_headroom: vec![node(2)],
        pending: [(service, "no node fits".to_owned())].into(),
        ..Facts::default()
    };
    assert_eq!(
        found(&world, &facts),
        [
            "NodeLost host1",
            "DiskFilling host2",
            "NoFailoverCapacity test",
            &format!("TaskPending {service}")
        ]
    );
}

#[test]
fn every_problem_of_a_volume_has_an_alert() {
    let mut world = world();
    let spec = VolumeSpec::plain("data");
    world.apply(Command::AddVolume {
        spec,
        on: None,
        is_created: false,
    });
    let status = VolumeStatus {
        name: "data".to_owned(),
        problems: vec!["the trial restore has failed".to_owned()],
        ..VolumeStatus::default()
    };
    let facts = Facts {
        volumes: vec![status],
        ..Facts::default()
    };
    assert_eq!(found(&world, &facts), ["VolumeProblem data"]);
}

#[test]
fn the_quorum_is_at_risk_when_no_further_manager_can_be_lost() {
    let of = |all: usize, lost: usize| {
        let manager = |number: usize| Manager {
            id: number.to_string(),
            address: None,
            role: ManagerRole::Voter,
            reachable: number >= lost,
            behind: None,
            older: false,
            build: None,
        };
        let facts = Facts {
            managers: (0..all).map(manager).collect(),
            ..Facts::default()
        };
        found(&world(), &facts).join(", ")
    };
    assert_eq!(of(1, 0), "");
    assert_eq!(of(3, 1), "ManagerIsolated 0, QuorumAtRisk test");
    assert_eq!(of(5, 1), "ManagerIsolated 0");
}

#[test]
fn a_certificate_is_reported_shortly_before_it_expires() {
    let day = |number: i64| Timestamp::from_second(number * 86_400).unwrap();
    for (from, until, count) in [(-300, 15, 0), (-300, 13, 1), (-4, 2, 0), (-9, -1, 1)] {
        let from = day(from);
        let until = day(until);
        let facts = Facts {
            certificates: vec![("web".to_owned(), Expiry { from, until })],
            ..Facts::default()
        };
        assert_eq!(found(&world(), &facts).len(), count, "{from} to {until}");
    }
}

#[test]
fn a_condition_that_comes_and_goes_is_one_alert() {
    let world = &mut world();
    let tracker = &mut Tracker::default();
    let ready = || Command::MarkNodeReady { node: node(1) };
    lose(world);
    assert_eq!([0, 4, 5].map(|at| evaluate(world, tracker, at)), [0, 0, 1]);
    world.apply(ready());
    assert_eq!(evaluate(world, tracker, 7), 1);
    lose(world);
    assert_eq!(evaluate(world, tracker, 9), 1);
    world.apply(ready());
    assert_eq!([13, 14].map(|at| evaluate(world, tracker, at)), [1, 0]);
    // A webhook that was away the whole time still hears of both.
    assert_eq!(deliver(world), [false, true]);
    assert_eq!(world.cluster.alert_records().count(), 0);
}

#[test]
fn a_new_leader_neither_repeats_nor_hastily_ends_an_alert() {
    let world = &mut world();
    let first = &mut Tracker::default();
    lose(world);
    assert_eq!([0, 5].map(|at| evaluate(world, first, at)), [0, 1]);
    assert_eq!(deliver(world), [false]);
    let second = &mut Tracker::default();
    assert_eq!([0, 99].map(|at| evaluate(world, second, at)), [1, 1]);
    assert!(deliver(world).is_empty());
    world.apply(Command::MarkNodeReady { node: node(1) });
    let third = &mut Tracker::default();
    assert_eq!([29, 30].map(|at| evaluate(world, third, at)), [1, 0]);
    assert_eq!(deliver(world), [true]);
}

#[test]
fn a_message_cannot_mention_people_in_slack() {
    let now = Timestamp::UNIX_EPOCH;
    let alert = NODE_LOST.about(("node", "a"), "<!channel> & co", now).alert;
    let writer = Writer {
        format: AlertFormat::Slack,
        cluster: "test",
        now,
    };
    assert_eq!(
        writer.notification(&Notification { alert, ended: None })["text"],
        "[FIRING] NodeLost (critical) in test: &lt;!channel&gt; &amp; co"
    );
}

#[test]
fn a_restore_needs_a_confirmation_and_then_new_keys() {
    let mut world = world();
    let facts = Facts::default();
    world.cluster.suspend_credentials(1);
    assert_eq!(found(&world, &facts), ["RestoreUnconfirmed test"]);
    world.apply(Command::ConfirmRestore);
    assert_eq!(found(&world, &facts), ["KeysExposed test"]);
}

#[test]
fn a_restored_service_reports_the_node_that_it_waits_for() {
    let mut world = world();
    let facts = Facts::default();
    let web = ServiceId::from_number(1);
    let alert = format!("ServicePaused {web}");
    world.adds_autoscaled(web, Resources::ZERO);
    world.cluster.distrust_workloads(1);
    assert!(!found(&world, &facts).contains(&alert));
    world.loses(1);
    lose(&mut world);
    assert!(found(&world, &facts).contains(&alert));
}

#[test]
fn an_upgraded_repository_needs_a_key_for_the_state_and_then_new_keys() {
    use flotilla_model::{BackupRepository, Sealed};
    use flotilla_state::protection::RepositoryStep;

    let set = |state_key| {
        RepositoryStep::Set(Some(BackupRepository {
            location: "s3:example.org/backups".to_owned(),
            node: None,
            access: Sealed::new(Vec::new()),
            has_state: true,
            state_key,
            state_saved: None,
            pruned: None,
        }))
    };
    let mut world = world();
    for (step, expected) in [
        (set(None), "StateNotSaved test"),
        (RepositoryStep::StateSaved, "StateNotSaved test"),
        (set(Some(Sealed::new(Vec::new()))), "KeysExposed test"),
    ] {
        world.apply(Command::StepRepository { step });
        assert_eq!(found(&world, &Facts::default()), [expected]);
    }
}
