use std::collections::BTreeSet;

use flotilla_runtime::wait::either;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::*;
use crate::Error;

const SECOND: Duration = Duration::from_secs(1);

fn failure() -> Error {
    Error::Conflict("it is broken".to_owned())
}

/// Fails in its second pass.
struct Flaky(u32);

impl Periodic for Flaky {
    const NAME: &'static str = "flaky";
    type Error = Error;

    fn pause(&self) -> Duration {
        SECOND * 10
    }

    async fn run(&mut self) -> Result<(), Error> {
        self.0 += 1;
        if self.0 == 2 { Err(failure()) } else { Ok(()) }
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_continues_after_a_failure_and_keeps_its_last_error() {
    let background = Background::default();
    let _ = timeout(SECOND * 35, background.repeat(Flaky(0))).await;
    let [task] = &background.list()[..] else {
        panic!("expected one task");
    };
    assert_eq!(
        (task.name.as_str(), task.runs, task.failures),
        ("flaky", 3, 1)
    );
    let message = task.last_failure.as_ref().map(|failure| &failure.message);
    assert_eq!(message, Some(&failure().to_string()));
}

#[tokio::test(start_paused = true)]
async fn a_task_is_listed_before_its_first_run() {
    let background = Background::default();
    let _ = timeout(SECOND, background.repeat(Flaky(0))).await;
    let runs = Vec::from_iter(background.list().iter().map(|task| task.last_run));
    assert_eq!(runs, [None]);
}

/// Items whose names begin with `slow` take a minute, and `broken` always fails.
struct Items {
    due: Mutex<BTreeSet<&'static str>>,
    changed: Notify,
    /// Each attempt, with the second in which it began.
    log: Mutex<Vec<(&'static str, u64)>>,
    began: Instant,
}

impl Items {
    fn new(due: &[&'static str]) -> Self {
        Self {
            due: Mutex::new(due.iter().copied().collect()),
            changed: Notify::new(),
            log: Mutex::default(),
            began: clock::instant(),
        }
    }

    fn set_due(&self, due: &[&'static str]) {
        *self.due.lock() = due.iter().copied().collect();
        self.changed.notify_waiters();
    }

    /// Drives the items while `script` runs, and returns the log.
    async fn during(&self, script: impl Future<Output = ()>) -> Vec<(&'static str, u64)> {
        let background = Background::default();
        let attempts = WorkAttempts::default();
        either(background.drive(self, &attempts), script).await;
        self.log.lock().clone()
    }
}

impl Concurrent for Items {
    const NAME: &'static str = "items";
    const MAX_CONCURRENCY: usize = 2;
    type Work = &'static str;

    fn changed(&self) -> impl Future<Output = ()> + Send {
        self.changed.notified()
    }

    fn due(&self) -> Vec<&'static str> {
        self.due.lock().iter().copied().collect()
    }

    async fn perform(&self, work: &&'static str) -> Result<(), Error> {
        let second = clock::instant().duration_since(self.began).as_secs();
        self.log.lock().push((work, second));
        if *work == "broken" {
            return Err(failure());
        }
        if work.starts_with("slow") {
            sleep(SECOND * 60).await;
        }
        self.due.lock().remove(work);
        Ok(())
    }

    fn delay(&self, _: &&'static str, _: &Result<(), Error>, previous: &Attempt) -> Duration {
        (previous.delay * 2).max(SECOND)
    }
}

#[tokio::test(start_paused = true)]
async fn a_failing_item_backs_off_beside_a_slow_one() {
    let log = Items::new(&["broken", "slow"])
        .during(sleep(SECOND * 10))
        .await;
    let expected = [
        ("broken", 0),
        ("slow", 0),
        ("broken", 1),
        ("broken", 3),
        ("broken", 7),
    ];
    assert_eq!(log, expected);
}

#[tokio::test(start_paused = true)]
async fn items_beyond_the_limit_wait_for_a_free_place() {
    let items = Items::new(&["slow 1", "slow 2", "slow 3"]);
    let log = items.during(sleep(SECOND * 100)).await;
    assert_eq!(log, [("slow 1", 0), ("slow 2", 0), ("slow 3", 60)]);
}

#[tokio::test(start_paused = true)]
async fn an_item_that_is_due_again_loses_its_delay_but_never_runs_twice_at_once() {
    let items = Items::new(&["broken", "slow"]);
    let script = async {
        sleep(SECOND * 4).await;
        items.set_due(&[]);
        sleep(SECOND).await;
        items.set_due(&["broken", "slow"]);
        sleep(SECOND / 2).await;
    };
    let expected = [
        ("broken", 0),
        ("slow", 0),
        ("broken", 1),
        ("broken", 3),
        ("broken", 5),
    ];
    assert_eq!(items.during(script).await, expected);
}

/// Takes a second for each attempt. Target 0 fails, and is retried after ten seconds.
#[derive(Default)]
struct Settings {
    targets: Targets<char, u8>,
    applied: Mutex<Vec<(char, u8)>>,
}

impl Converging for Settings {
    const NAME: &'static str = "settings";
    type Object = char;
    type Target = u8;
    type Progress = ();

    async fn apply(&self, object: &char, target: &u8) -> Result<(), Error> {
        sleep(SECOND).await;
        self.applied.lock().push((*object, *target));
        if *target == 0 { Err(failure()) } else { Ok(()) }
    }

    fn delay(&self, _: &u8, outcome: &Result<(), Error>, _: Duration) -> Option<Duration> {
        outcome.is_err().then_some(SECOND * 10)
    }
}

impl Settings {
    /// Runs the task beside a script, and returns its attempts.
    async fn during(&self, script: impl Future) -> Vec<(char, u8)> {
        let background = Background::default();
        either(background.converge(self, &self.targets), script).await;
        self.applied.lock().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_target_is_retried_until_a_new_one_ends_the_delay() {
    let task = Settings::default();
    let script = async {
        task.targets.set('a', 0);
        sleep(SECOND * 15).await;
        task.targets.set('a', 1);
        sleep(SECOND * 2).await;
        assert_eq!(task.targets.get(&'a'), None);
    };
    assert_eq!(task.during(script).await, [('a', 0), ('a', 0), ('a', 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_wait_covers_its_own_targets_and_no_later_ones() {
    let task = Settings::default();
    let changes = async {
        for target in 3..100 {
            sleep(SECOND * 3 / 4).await;
            task.targets.set('a', target);
        }
    };
    let script = async {
        task.targets.set('a', 1);
        sleep(SECOND / 2).await;
        task.targets.set('a', 2);
        task.targets.set('b', 0);
        either(task.targets.until_attempted(|_| true), changes).await;
    };
    assert_eq!(task.during(script).await, [('a', 1), ('b', 0), ('a', 2)]);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_target_finishes_its_attempt_and_gets_no_other() {
    let task = Settings::default();
    let script = async {
        task.targets.set('a', 0);
        sleep(SECOND / 2).await;
        task.targets.retain(.., |_| false);
        sleep(SECOND * 30).await;
    };
    assert_eq!(task.during(script).await, [('a', 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_when_its_target_is_dropped_during_a_retry() {
    let task = Settings::default();
    let script = async {
        task.targets.set('a', 0);
        sleep(SECOND * 23 / 2).await;
        task.targets.set('a', 1);
        let wait = tokio::time::timeout(SECOND, task.targets.until_attempted(|_| true));
        let (waited, ()) = tokio::join!(biased; wait, async { task.targets.retain(.., |_| false) });
        assert!(waited.is_ok());
    };
    assert_eq!(task.during(script).await, [('a', 0), ('a', 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_wait_covers_a_running_retry_of_the_same_target() {
    let task = Settings::default();
    let script = async {
        task.targets.set('a', 0);
        sleep(SECOND * 23 / 2).await;
        task.targets.set_unless_running('a', 0, u8::eq);
        task.targets.until_attempted(|_| true).await;
    };
    assert_eq!(task.during(script).await, [('a', 0), ('a', 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_round_serves_only_the_requests_before_it() {
    let rounds = Rounds::default();
    let planner = async {
        loop {
            rounds.until_requested().await;
            rounds.run(sleep(SECOND)).await;
        }
    };
    let began = clock::instant();
    let script = async {
        rounds.request();
        sleep(SECOND / 2).await;
        rounds.until_planned().await;
    };
    either(planner, script).await;
    assert_eq!(clock::instant() - began, SECOND * 2);
}
