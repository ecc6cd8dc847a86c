use serde_json::json;

use super::*;

/// Parses `tasks` as `SLOT:STATE`. The prefix `old-` marks an outdated spec. Suffixes: `!` no running container, `~`
/// new, `=why` an error, `-remove` to be pruned. Other finished tasks have the desired state `shutdown`.
fn listed(spec: &serde_json::Value, update: &str, tasks: &str) -> (Listed, Vec<Contents>) {
    let service = Service {
        id: "api".to_owned(),
        spec: ServiceSpec::parse(&spec.to_string()).expect("a spec"),
        update: update.to_owned(),
    };
    let mut containers = Vec::new();
    let tasks = tasks.split(", ").filter(|text| !text.is_empty());
    let tasks = tasks.enumerate().map(|(number, text)| {
        let (place, text) = text.split_once(':').expect("a place");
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
        containers.push(Existing {
            name: format!("api.{place}.{id}"),
            is_up: state == TaskState::Running && !text.ends_with('!'),
            run: Some(run),
            ..Existing::default()
        });
        Task {
            id,
            service: "api".to_owned(),
            place: place.to_owned(),
            node: String::new(),
            is_current,
            cpu_nanos: 1_000_000_000,
            ports: Vec::new(),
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
    let listed = Listed {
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
fn says(spec: &serde_json::Value, update: &str, tasks: &str, expected: &str) {
    let (listed, engines) = listed(spec, update, tasks);
    let room = Room {
        node: "n1".to_owned(),
        id: "n1".to_owned(),
        cpu_nanos: 1_000_000_000,
        ..Room::default()
    };
    let wrong = check(&[], &listed, &[room], &engines);
    let words: Vec<_> = wrong.iter().map(|text| text.split(" (").next()).collect();
    let expected = Some(expected).filter(|text| !text.is_empty());
    let expected: Vec<_> = expected.into_iter().map(Some).collect();
    assert_eq!(words, expected, "{tasks}");
}

#[test]
fn each_place_has_a_task_that_runs_or_says_why_not() {
    let two = replicated(2);
    says(&two, "", "1:running, 2:running", "");
    says(&two, "", "1:running", "api has 1 places and wants 2");
    says(&two, "", "1:running, 2:running!", "api.2: t1 runs 0 times");
    says(
        &two,
        "",
        "1:running, 2:pending",
        "api.2: it waits and does not say why",
    );
    says(&two, "", "1:running, 2:pending~", "");
    says(
        &two,
        "",
        "1:running, 2:pending=no node fits",
        "api.2: it waits though n1 has room: no node fits",
    );
    says(
        &two,
        "",
        "1:running, 2:preparing",
        "api.2: it stays preparing",
    );
    says(&two, "", "1:running, 2:failed", "api.2: it has no task");
    let mut large = two;
    large["TaskTemplate"]["Resources"]["Reservations"]["NanoCPUs"] = json!(2_000_000_000_u64);
    says(&large, "", "1:running, 2:pending=no node fits", "");
}

#[test]
fn a_policy_may_give_a_place_up() {
    let restart = |policy| {
        let mut once = replicated(1);
        once["TaskTemplate"]["RestartPolicy"] = policy;
        once
    };
    says(&restart(json!({"Condition": "none"})), "", "1:failed", "");
    let on_failure = restart(json!({"Condition": "on-failure"}));
    says(&on_failure, "", "1:complete", "");
    says(&on_failure, "", "1:failed", "api.1: it has no task");
    let twice = restart(json!({"Condition": "any", "MaxAttempts": 1}));
    says(&twice, "", "1:failed, 1:failed", "");
    says(&twice, "", "1:failed", "api.1: it has no task");
}

#[test]
fn updates_end_and_history_is_short() {
    let one = replicated(1);
    says(
        &one,
        "completed",
        "1:old-running",
        "api.1: it runs from an old spec",
    );
    says(&one, "paused", "1:old-running", "");
    says(
        &one,
        "updating",
        "1:running",
        "the update of api is stuck: updating",
    );
    says(&one, "updating", "1:running~", "");
    says(&one, "", "1:failed, 1:failed, 1:running", "");
    says(
        &one,
        "",
        "1:failed, 1:failed, 1:failed, 1:running",
        "api.1 keeps 3 ended tasks instead of 2",
    );
}

#[test]
fn a_job_is_done_once() {
    let job = json!({
        "Name": "api",
        "Mode": {"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 2}},
        "TaskTemplate": {"ContainerSpec": {"Image": "busybox"}},
    });
    says(&job, "", "1:complete, 2:complete", "");
    says(
        &job,
        "",
        "1:complete, 1:complete, 2:complete",
        "api.1: the job was done twice",
    );
    says(&job, "", "1:complete", "api has 1 places and wants 2");
    says(&job, "", "1:running", "");
}

#[test]
fn one_task_waits_until_the_other_has_stopped() {
    let check = |older: (i64, Option<i64>), newer: (i64, Option<i64>), expected: &str| {
        let second = |number: i64| number * 1_000_000_000;
        let running = |name: &str, (started, leaves): (i64, Option<i64>)| Running {
            place: "api.1".to_owned(),
            name: name.to_owned(),
            started: second(started),
            leaves: leaves.map(second),
        };
        let wrong = overlaps(&[running("a", older), running("b", newer)]);
        assert_eq!(wrong.join("; "), expected);
    };
    check((0, None), (90, None), "b and a are both to run");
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
fn what_was_removed_is_gone() {
    let operation = |begun, action, made: Option<&str>| Operation {
        begun,
        ended: begun + 1,
        action: Action::Service(action),
        outcome: Outcome::Done {
            made: made.map(str::to_owned),
        },
    };
    let mark = || "a".to_owned();
    let create = || operation(1, Asked::Create { mark: mark() }, Some("api"));
    let service = || "api".to_owned();
    let check = |history: &[Operation], is_there: bool, expected: &str| {
        let (mut listed, _) = listed(&replicated(0), "", "");
        listed.services.retain(|_| is_there);
        let wrong = check(history, &listed, &[], &[]);
        assert_eq!(wrong.join("; "), expected);
    };
    check(&[create()], true, "");
    check(&[create()], false, "service api was made and is not there");
    let removal = || operation(3, Asked::Remove { service: service() }, None);
    check(&[create(), removal()], false, "");
    check(
        &[create(), removal()],
        true,
        "service api was removed and is there",
    );
    let leave = |begun| operation(begun, Asked::Leave, None);
    check(&[leave(0), create()], true, "");
    check(&[create(), leave(5)], false, "");
}

#[test]
fn an_old_task_of_a_paused_update_needs_room_for_its_own_spec() {
    // The service's spec reserves two halves of a CPU.
    let is_wrong = |update, own_halves: u64, free_halves: u64| {
        let (mut listed, engines) = listed(&replicated(1), update, "1:old-pending=no node fits");
        listed.tasks[0].cpu_nanos = own_halves * 500_000_000;
        let room = Room {
            cpu_nanos: free_halves * 500_000_000,
            ..Room::default()
        };
        let wrong = check(&[], &listed, &[room], &engines);
        wrong.iter().any(|text| text.contains("has room"))
    };
    assert!(!is_wrong("paused", 3, 2));
    assert!(is_wrong("paused", 1, 1));
    assert!(is_wrong("updating", 3, 2));
    assert!(is_wrong("completed", 3, 2));
}
