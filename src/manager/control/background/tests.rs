use std::collections::BTreeSet;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn failure() -> Error {
    Error::Conflict("it is broken".to_owned())
}

/// Fails in its second pass.
struct Flaky(u32);

impl Periodic for Flaky {
    const NAME: &'static str = "flaky";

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
        let (background, attempts) = (Background::default(), WorkAttempts::default());
        flotilla_runtime::wait::either(background.drive(self, &attempts), script).await;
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
