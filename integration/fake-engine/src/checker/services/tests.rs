use serde_json::json;

use super::*;

/// Parses `tasks` as `SLOT:STATE`. The prefix `old-` marks an outdated spec. Suffixes: `!` no running container, `~`
/// new, `=why` an error, `-remove` to be pruned. Other finished tasks have the desired state `shutdown`.
fn listed(spec: &serde_json::Value, update: &str, tasks: &str) -> (ServiceListing, Vec<Contents>) {
    let service = Service {
        id: "api".to_owned(),
        spec: ServiceSpec::parse(&spec.to_string()).expect("a spec"),
        update: update.to_owned(),
        is_cancelled: update == "cancelled",
    };
    let mut containers = Vec::new();
    let tasks = tasks.split(", ").filter(|text| !text.is_empty());
    let tasks = tasks.enumerate().map(|(number, text)| {
        let (slot, text) = text.split_once(':').expect("a slot");
        let (text, error) = text.split_once('=').unwrap_or((text, ""));
        let age = if text.ends_with('~') { 1 } else { 200 };
        let bare = text.trim_end_matches(['~', '!']);
        let (bare, is_forgotten) = match bare.strip_suffix("-remove") {
            Some(bare) => (bare, true),
            None => (bare, false),
        };
        let (bare, is_current) = match bare.strip_prefix("old-") {
            Some(bare) => (bare, false),
            None => (bare, true),
        };
        let state: TaskState = bare.parse().expect("a state");
        let id = format!("t{number}");
        let run = Run {
            service: "api".to_owned(),
            task: id.clone(),
            was_interrupted: false,
            started: 0,
            starts: 1,
        };
        containers.push(EngineContainer {
            name: format!("api.{slot}.{id}"),
            is_up: state == TaskState::Running && !text.ends_with('!'),
            run: Some(run),
            ..EngineContainer::default()
        });
        Task {
            id,
            service: "api".to_owned(),
            slot: slot.to_owned(),
            node: String::new(),
            is_current,
            cpu_nanos: 1_000_000_000,
            ports: Vec::new(),
            restart: None,
            is_barred: false,
            desired: match (is_forgotten, state.is_terminal()) {
                (true, _) => TaskState::Remove,
                (_, true) => TaskState::Shutdown,
                (_, false) => TaskState::Running,
            },
            state,
            error: error.to_owned(),
            idle: Duration::from_secs(age),
            age: Duration::from_secs(age),
        }
    });
    let listed = ServiceListing {
        tasks: tasks.collect(),
        services: vec![service],
        history: 2,
    };
    let engine = Contents {
        node: "n1".to_owned(),
        containers,
        ..Contents::default()
    };
    (listed, vec![engine])
}

fn replicated(replicas: u64) -> serde_json::Value {
    json!({
        "Name": "api",
        "Mode": {"Replicated": {"Replicas": replicas}},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "busybox"},
            "Resources": {"Reservations": {"NanoCPUs": 1_000_000_000_u64}},
        },
    })
}

/// Asserts the violation in a cluster of one node with one free CPU.
#[track_caller]
fn assert_violation(spec: &serde_json::Value, update: &str, tasks: &str, expected: &str) {
    let (listed, engines) = listed(spec, update, tasks);
    let capacity = FreeCapacity {
        node: "n1".to_owned(),
        id: "n1".to_owned(),
        cpu_nanos: 1_000_000_000,
        ..FreeCapacity::default()
    };
    let violations = check(&[], &listed, &[capacity], &engines);
    let words: Vec<_> = violations
        .iter()
        .map(|text| text.split(" (").next())
        .collect();
    let expected = Some(expected).filter(|text| !text.is_empty());
    let expected: Vec<_> = expected.into_iter().map(Some).collect();
    assert_eq!(words, expected, "{tasks}");
}

#[test]
fn each_slot_runs_a_task_or_reports_a_reason() {
    let two = replicated(2);
    assert_violation(&two, "", "1:running, 2:running", "");
    assert_violation(&two, "", "1:running", "api has 1 slots instead of 2");
    assert_violation(&two, "", "1:running, 2:running!", "api.2: t1 runs 0 times");
    assert_violation(
        &two,
        "",
        "1:running, 2:pending",
        "api.2: it is pending without a reason",
    );
    assert_violation(&two, "", "1:running, 2:pending~", "");
    assert_violation(
        &two,
        "",
        "1:running, 2:pending=no node fits",
        "api.2: it waits though n1 has capacity: no node fits",
    );
    assert_violation(
        &two,
        "",
        "1:running, 2:preparing",
        "api.2: it stays preparing",
    );
    assert_violation(&two, "", "1:running, 2:failed", "api.2: it has no task");
    let mut large = two;
    large["TaskTemplate"]["Resources"]["Reservations"]["NanoCPUs"] = json!(2_000_000_000_u64);
    assert_violation(&large, "", "1:running, 2:pending=no node fits", "");
}

#[test]
fn restart_policy_may_leave_a_slot_empty() {
    let restart = |policy| {
        let mut once = replicated(1);
        once["TaskTemplate"]["RestartPolicy"] = policy;
        once
    };
    assert_violation(&restart(json!({"Condition": "none"})), "", "1:failed", "");
    let on_failure = restart(json!({"Condition": "on-failure"}));
    assert_violation(&on_failure, "", "1:complete", "");
    assert_violation(&on_failure, "", "1:failed", "api.1: it has no task");
    let twice = restart(json!({"Condition": "any", "MaxAttempts": 1}));
    assert_violation(&twice, "", "1:failed, 1:failed", "");
    assert_violation(&twice, "", "1:failed", "api.1: it has no task");
}

#[test]
fn updates_finish_and_history_is_bounded() {
    let one = replicated(1);
    assert_violation(
        &one,
        "completed",
        "1:old-running",
        "api.1: it runs from an old spec",
    );
    assert_violation(&one, "paused", "1:old-running", "");
    assert_violation(
        &one,
        "updating",
        "1:running",
        "the update of api is stuck: updating",
    );
    assert_violation(&one, "updating", "1:running~", "");
    assert_violation(&one, "", "1:failed, 1:failed, 1:running", "");
    assert_violation(
        &one,
        "",
        "1:failed, 1:failed, 1:failed, 1:running",
        "api.1 keeps 3 ended tasks instead of 2",
    );
}

#[test]
fn job_slot_completes_once() {
    let job = json!({
        "Name": "api",
        "Mode": {"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 2}},
        "TaskTemplate": {"ContainerSpec": {"Image": "busybox"}},
    });
    assert_violation(&job, "", "1:complete, 2:complete", "");
    assert_violation(
        &job,
        "",
        "1:complete, 1:complete, 2:complete",
        "api.1: the job completed twice",
    );
    assert_violation(&job, "", "1:complete", "api has 1 slots instead of 2");
    assert_violation(&job, "", "1:running", "");
    assert_violation(&job, "cancelled", "1:failed", "");
    assert_violation(
        &job,
        "cancelled",
        "1:pending=no node fits",
        "api.1: the cancelled job has a waiting task",
    );
}

#[test]
fn one_task_waits_until_the_other_has_stopped() {
    let check = |older: (i64, Option<i64>), newer: (i64, Option<i64>), expected: &str| {
        let second = |number: i64| number * 1_000_000_000;
        let running = |name: &str, (started, stop_requested): (i64, Option<i64>)| Running {
            slot: "api.1".to_owned(),
            name: name.to_owned(),
            started: second(started),
            stop_requested: stop_requested.map(second),
        };
        let violations = overlaps(&[running("a", older), running("b", newer)]);
        assert_eq!(violations.join("; "), expected);
    };
    check(
        (0, None),
        (90, None),
        "b and a both have the desired state running",
    );
    check((0, Some(80)), (90, None), "b was started while a ran");
    // The older task started late, or fails to stop.
    check((89, Some(80)), (90, None), "");
    check((0, Some(10)), (90, None), "");
    check((0, None), (90, Some(80)), "");
}

#[test]
fn an_exclusive_slot_runs_one_task() {
    let overlaps = |tasks: &str, is_exclusive: bool| {
        let (_, engines) = listed(&replicated(2), "", tasks);
        exclusive_overlaps(&engines, |_| is_exclusive).len()
    };
    assert_eq!(overlaps("1:running, 1:running", true), 1);
    assert_eq!(overlaps("1:running, 1:running", false), 0);
    assert_eq!(overlaps("1:running, 2:running", true), 0);
    assert_eq!(overlaps("1:running!, 1:running", true), 0);
}

#[test]
fn service_exists_until_removed() {
    let operation = |begun, action, made: Option<&str>| Operation {
        begun,
        ended: begun + 1,
        action: Action::Service(action),
        outcome: Outcome::Done {
            made: made.map(str::to_owned),
        },
    };
    let mark = || "a".to_owned();
    let create = || operation(1, ServiceAction::Create { mark: mark() }, Some("api"));
    let service = || "api".to_owned();
    let check = |history: &[Operation], is_there: bool, expected: &str| {
        let (mut listed, _) = listed(&replicated(0), "", "");
        listed.services.retain(|_| is_there);
        let violations = check(history, &listed, &[], &[]);
        assert_eq!(violations.join("; "), expected);
    };
    check(&[create()], true, "");
    check(&[create()], false, "service api was created but is missing");
    let removal = || operation(3, ServiceAction::Remove { service: service() }, None);
    check(&[create(), removal()], false, "");
    check(
        &[create(), removal()],
        true,
        "service api was removed but still exists",
    );
    let leave = |begun| operation(begun, ServiceAction::Leave, None);
    check(&[leave(0), create()], true, "");
    check(&[create(), leave(5)], false, "");
}

#[test]
fn old_task_of_a_paused_update_is_sized_by_its_own_spec() {
    // The service's spec reserves two halves of a CPU.
    let is_wrong = |update, own_halves: u64, free_halves: u64| {
        let (mut listed, engines) = listed(&replicated(1), update, "1:old-pending=no node fits");
        listed.tasks[0].cpu_nanos = own_halves * 500_000_000;
        let capacity = FreeCapacity {
            cpu_nanos: free_halves * 500_000_000,
            ..FreeCapacity::default()
        };
        let violations = check(&[], &listed, &[capacity], &engines);
        violations.iter().any(|text| text.contains("has capacity"))
    };
    assert!(!is_wrong("paused", 3, 2));
    assert!(is_wrong("paused", 1, 1));
    assert!(is_wrong("updating", 3, 2));
    assert!(is_wrong("completed", 3, 2));
}

#[test]
fn a_task_waits_for_a_quota_only_if_it_is_used_up() {
    let is_wrong = |is_barred| {
        let tasks = "1:pending=the CPU quota of team shop is exceeded";
        let (mut listed, engines) = listed(&replicated(1), "", tasks);
        listed.tasks[0].is_barred = is_barred;
        let capacity = FreeCapacity {
            cpu_nanos: 1_000_000_000,
            ..FreeCapacity::default()
        };
        !check(&[], &listed, &[capacity], &engines).is_empty()
    };
    assert!(is_wrong(false));
    assert!(!is_wrong(true));
}

#[test]
fn a_paused_update_leaves_a_slot_empty_only_by_its_own_policy() {
    for (update, condition, expected) in [
        ("paused", RestartCondition::None, true),
        ("paused", RestartCondition::Any, false),
        ("completed", RestartCondition::None, false),
    ] {
        let (mut listed, engines) = listed(&replicated(1), update, "1:old-failed");
        let policy = listed.services[0].spec.task.restart.clone();
        listed.tasks[0].restart = Some(RestartPolicy {
            condition,
            ..policy
        });
        let violations = check(&[], &listed, &[], &engines);
        assert_eq!(violations.is_empty(), expected, "{update}: {violations:?}");
    }
}
