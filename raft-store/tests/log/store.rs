//! Tests of the public API: ordering, batching, deadlines and shutdown.

use std::io;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_store::{
    Applied, Blob, BlobId, Compaction, Disk, Ended, Entry, Machine, MemberId, MemoryDisk, Options,
    Payload, ProposeError, RestoreError, Stepper, Store, Stored, Volatile, WaitError, Write,
};

#[expect(clippy::disallowed_methods, reason = "these tests run in real time")]
fn now() -> Instant {
    Instant::now()
}

fn soon() -> Instant {
    now() + Duration::from_secs(20)
}

/// Records every command, and panics on the command `panic`.
#[derive(Default)]
struct Journal(Vec<String>);

impl Machine for Journal {
    type View = Vec<String>;

    fn apply(&mut self, index: u64, command: &[u8]) -> Bytes {
        let text = String::from_utf8_lossy(command).into_owned();
        assert_ne!(text, "panic", "injected panic");
        self.0.push(text);
        Bytes::from(format!("{index}"))
    }

    fn view(&self) -> Vec<String> {
        self.0.clone()
    }

    fn snapshot(view: &Vec<String>) -> Bytes {
        assert!(!view.contains(&"no snapshot".to_owned()), "injected panic");
        Bytes::from(view.join("\n"))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0 = str::from_utf8(snapshot)?
            .lines()
            .map(str::to_owned)
            .collect();
        Ok(())
    }
}

/// A disk that counts the writes with commands, and blocks each until it is released.
struct Gate {
    writes: Arc<AtomicUsize>,
    released: Arc<Mutex<Receiver<io::Result<()>>>>,
}

impl Disk for Gate {
    fn load(&mut self) -> io::Result<Stored> {
        Ok(Stored::default())
    }

    fn write(&mut self, write: &Write) -> io::Result<()> {
        let commands = |entry: &Entry| matches!(entry.payload, Payload::Command { .. });
        if !write.entries.iter().any(commands) {
            return Ok(());
        }
        self.writes.fetch_add(1, Ordering::SeqCst);
        self.released
            .lock()
            .expect("not poisoned")
            .recv()
            .unwrap_or(Ok(()))
    }

    fn blob(&mut self, _: BlobId) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    fn snapshot(&mut self, _: u64, _: u64) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    fn blobs(&mut self, _: Option<BlobId>) -> io::Result<Vec<Blob>> {
        Ok(Vec::new())
    }
}

fn gate() -> (Gate, Arc<AtomicUsize>, SyncSender<io::Result<()>>) {
    let (release, released) = sync_channel(1024);
    let writes = Arc::new(AtomicUsize::new(0));
    let released = Arc::new(Mutex::new(released));
    (
        Gate {
            writes: Arc::clone(&writes),
            released,
        },
        writes,
        release,
    )
}

fn open(disk: impl Disk) -> Store<Journal> {
    let options = Options::new(now);
    Store::open(MemberId([7; 16]), Journal::default(), disk, options).expect("opens")
}

type Proposed = tokio::task::JoinHandle<Result<Applied, ProposeError>>;

#[expect(
    clippy::disallowed_methods,
    reason = "these tests join what they spawn"
)]
fn propose(store: &Store<Journal>, text: &str, deadline: Instant) -> Proposed {
    let store = store.clone();
    let text = text.to_owned();
    tokio::spawn(async move { store.propose([0; 16], text.into(), deadline).await })
}

async fn until(condition: impl Fn() -> bool) {
    let deadline = soon();
    while !condition() {
        assert!(now() < deadline, "condition timed out");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn commands_are_applied_in_order_and_visible_before_the_reply() {
    let store = open(Volatile);
    for number in 1..=100u64 {
        let applied = store
            .propose([0; 16], number.to_string().into(), soon())
            .await;
        // The first entry is the leader's no-op.
        let index = number + 1;
        let outcome = Bytes::from(index.to_string());
        assert_eq!(applied, Ok(Applied { index, outcome }));
        assert_eq!(store.view().len() as u64, number);
        assert_eq!(store.applied(), index);
    }
    assert_eq!(store.read_index(soon()).await, Ok(101));
}

#[tokio::test]
async fn proposals_that_wait_together_share_a_write() {
    let (disk, writes, release) = gate();
    let store = open(disk);
    let first = propose(&store, "first", soon());
    until(|| writes.load(Ordering::SeqCst) == 1).await;
    let rest: Vec<_> = (0..50)
        .map(|n| propose(&store, &n.to_string(), soon()))
        .collect();
    // All fifty are queued once their tasks have run; this test's runtime has one thread.
    for _ in 0..60 {
        tokio::task::yield_now().await;
    }
    release.send(Ok(())).expect("alive");
    release.send(Ok(())).expect("alive");
    assert_eq!(first.await.expect("joins").expect("applied").index, 2);
    for proposed in rest {
        proposed.await.expect("joins").expect("applied");
    }
    assert_eq!(writes.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn a_full_queue_makes_callers_wait_no_longer_than_their_deadline() {
    let (disk, writes, release) = gate();
    let options = Options {
        queue: NonZeroUsize::MIN,
        ..Options::new(now)
    };
    let store = Store::open(MemberId([7; 16]), Journal::default(), disk, options).expect("opens");
    let first = propose(&store, "1", soon());
    until(|| writes.load(Ordering::SeqCst) == 1).await;
    let second = propose(&store, "2", soon());
    tokio::task::yield_now().await;
    let brief = now() + Duration::from_millis(20);
    assert_eq!(
        propose(&store, "3", brief).await.expect("joins"),
        Err(ProposeError::Expired)
    );
    drop(release);
    first.await.expect("joins").expect("applied");
    second.await.expect("joins").expect("applied");
    assert_eq!(*store.view(), ["1", "2"]);
}

#[tokio::test]
async fn a_deadline_during_the_write_leaves_the_outcome_unknown() {
    let (disk, writes, release) = gate();
    // The store's clock lags, so it accepts the command however late its thread runs.
    let options = Options::new(|| now() - Duration::from_secs(20));
    let store = Store::open(MemberId([7; 16]), Journal::default(), disk, options).expect("opens");
    let brief = now() + Duration::from_millis(20);
    let proposed = propose(&store, "slow", brief).await.expect("joins");
    assert_eq!(proposed, Err(ProposeError::Unknown));
    until(|| writes.load(Ordering::SeqCst) == 1).await;
    let late = store.at_least(2, now() + Duration::from_millis(5)).await;
    assert_eq!(late.expect_err("late"), WaitError::Late { index: 2 });
    release.send(Ok(())).expect("alive");
    assert_eq!(*store.at_least(2, soon()).await.expect("applied"), ["slow"]);
}

#[tokio::test]
async fn state_machine_panic_is_reported_to_all_callers() {
    let store = open(Volatile);
    let waiting = store.clone();
    let at_least = async move { waiting.at_least(9, soon()).await };
    let (proposed, waited) = tokio::join!(
        store.propose([0; 16], Bytes::from("panic"), soon()),
        at_least
    );
    let ended = store.ended().await;
    let text = ended.to_string();
    assert!(
        text.contains("panicked on entry 2") && text.contains("injected panic"),
        "{text}"
    );
    assert_eq!(proposed, Err(ProposeError::Stopped(ended.clone())));
    assert_eq!(
        waited.expect_err("ended"),
        WaitError::Stopped(ended.clone())
    );
    let later = store.propose([0; 16], Bytes::from("later"), soon()).await;
    assert_eq!(later, Err(ProposeError::Stopped(ended.clone())));
    assert_eq!(store.shutdown().await, ended);
}

#[tokio::test]
async fn disk_error_stops_the_store() {
    let (disk, _, release) = gate();
    let store = open(disk);
    release
        .send(Err(io::Error::other("no space left")))
        .expect("alive");
    let proposed = store.propose([0; 16], Bytes::from("x"), soon()).await;
    let error = proposed.expect_err("not written").to_string();
    assert_eq!(
        error,
        "the store has stopped: cannot write the log: no space left"
    );
    assert!(
        store.view().is_empty(),
        "nothing is applied that is not on disk"
    );
}

#[tokio::test]
async fn shutdown_finishes_pending_proposals_and_rejects_new_ones() {
    let (disk, writes, release) = gate();
    let store = open(disk);
    let before = propose(&store, "before", soon());
    until(|| writes.load(Ordering::SeqCst) == 1).await;
    let also = propose(&store, "also before", soon());
    tokio::task::yield_now().await;
    drop(release);
    assert_eq!(store.shutdown().await, Ended::Shutdown);
    before.await.expect("joins").expect("applied");
    also.await.expect("joins").expect("applied");
    let later = store.propose([0; 16], Bytes::from("later"), soon()).await;
    assert_eq!(later, Err(ProposeError::Stopped(Ended::Shutdown)));
    assert_eq!(store.shutdown().await, Ended::Shutdown, "twice is harmless");
}

#[tokio::test]
async fn reopened_store_resumes_the_log() {
    let disk = MemoryDisk::new();
    let store = open(disk.clone());
    for text in ["a", "b"] {
        store
            .propose([0; 16], Bytes::from(text), soon())
            .await
            .expect("applied");
    }
    store.shutdown().await;
    let store = open(disk);
    assert_eq!(*store.view(), ["a", "b"]);
    // Two commands, and one no-op per start.
    assert_eq!(store.applied(), 4);
    let applied = store
        .propose([0; 16], Bytes::from("c"), soon())
        .await
        .expect("applied");
    assert_eq!(applied.index, 5);
}

#[tokio::test]
async fn a_watcher_sees_the_index_grow() {
    let store = open(Volatile);
    let mut watch = store.watch();
    store
        .propose([0; 16], Bytes::from("x"), soon())
        .await
        .expect("applied");
    assert_eq!(
        *watch.wait_for(|index| *index == 2).await.expect("alive"),
        2
    );
}

fn short_log() -> Options {
    Options {
        compaction: Compaction {
            entries: 4,
            bytes: 1 << 20,
        },
        ..Options::new(now)
    }
}

#[tokio::test]
async fn snapshot_replaces_earlier_entries() {
    let mut disk = MemoryDisk::new();
    let open = |disk: &MemoryDisk| {
        let journal = Journal::default();
        Store::open(MemberId([7; 16]), journal, disk.clone(), short_log()).expect("opens")
    };
    let store = open(&disk);
    let mut texts = Vec::new();
    // Snapshots are encoded and written in the background.
    until_async(async || {
        let text = texts.len().to_string();
        store
            .propose([0; 16], text.clone().into(), soon())
            .await
            .expect("applied");
        texts.push(text);
        disk.load().expect("loads").snapshot.is_some()
    })
    .await;
    store.shutdown().await;
    let stored = disk.load().expect("loads");
    let snapshot = stored.snapshot.expect("made").index;
    let first = stored.entries.first().map(|entry| entry.index);
    assert!(first.is_none_or(|first| first == snapshot + 1));
    let store = open(&disk);
    assert_eq!(*store.view(), texts);
}

async fn until_async(mut condition: impl AsyncFnMut() -> bool) {
    let deadline = soon();
    while !condition().await {
        assert!(now() < deadline, "condition timed out");
    }
}

#[tokio::test]
async fn snapshot_panic_stops_the_store() {
    let journal = Journal::default();
    let store = Store::open(MemberId([7; 16]), journal, Volatile, short_log()).expect("opens");
    for _ in 0..4 {
        let text = Bytes::from("no snapshot");
        let _ = store.propose([0; 16], text, soon()).await;
    }
    let ended = store.ended().await.to_string();
    assert!(
        ended.contains("panicked while encoding the snapshot at entry"),
        "{ended}"
    );
}

#[tokio::test]
async fn a_command_that_is_too_large_is_refused() {
    let store = open(Volatile);
    let command = Bytes::from(vec![b'x'; (8 << 20) + 1]);
    let refused = store.propose([0; 16], command, soon()).await;
    let error = refused.expect_err("too large").to_string();
    assert_eq!(
        error,
        "a command of 8388609 bytes is too large: the limit is 8388608"
    );
    assert!(store.view().is_empty());
}

/// A disk that loads the given state and panics on its second write.
struct Broken(Option<Stored>);

impl Disk for Broken {
    fn load(&mut self) -> io::Result<Stored> {
        Ok(self.0.clone().unwrap_or_default())
    }

    fn write(&mut self, write: &Write) -> io::Result<()> {
        assert!(write.sequence < 2, "a disk that does not work");
        Ok(())
    }

    fn blob(&mut self, _: BlobId) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    fn snapshot(&mut self, _: u64, _: u64) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    fn blobs(&mut self, _: Option<BlobId>) -> io::Result<Vec<Blob>> {
        Ok(Vec::new())
    }
}

#[tokio::test]
async fn driver_panic_is_reported_to_all_callers() {
    let store = open(Broken(None));
    let waiting = store.clone();
    let (proposed, waited) = tokio::join!(
        store.propose([0; 16], Bytes::from("x"), soon()),
        waiting.at_least(9, soon())
    );
    let ended = store.ended().await;
    assert_eq!(
        ended.to_string(),
        "the store panicked: a disk that does not work"
    );
    assert_eq!(proposed, Err(ProposeError::Stopped(ended.clone())));
    assert_eq!(waited.expect_err("ended"), WaitError::Stopped(ended));
}

#[test]
fn inconsistent_log_is_rejected() {
    let entry = Entry {
        index: 5,
        term: 1,
        payload: Payload::Empty,
    };
    let stored = Stored {
        entries: vec![entry],
        ..Stored::default()
    };
    let disk = Broken(Some(stored));
    let journal = Journal::default();
    let opened = Store::open(MemberId([7; 16]), journal, disk, Options::new(now));
    let error = opened.expect_err("refused").to_string();
    assert!(error.contains("a gap in the log"), "{error}");
}

/// Drives the stepper until the store stops.
async fn drive<D: Disk>(mut stepper: Stepper<Journal, D>) -> Ended {
    loop {
        stepper.until_due().await;
        stepper = match stepper.turn() {
            Ok(stepper) => stepper,
            Err(ended) => return ended,
        };
    }
}

#[tokio::test]
async fn stepped_store_is_idle_between_steps() {
    let disk = MemoryDisk::new();
    let member = MemberId([7; 16]);
    let mut options = Options::new(now);
    options.compaction.entries = 2;
    let open =
        || Store::open_stepped(member, Journal::default(), disk.clone(), options).expect("opens");
    let (store, mut stepper) = open();
    let first = propose(&store, "first", soon());
    stepper.until_due().await;
    tokio::task::yield_now().await;
    assert!(store.view().is_empty());
    stepper = stepper.turn().expect("still running");
    assert_eq!(*store.view(), ["first"]);
    first.await.expect("joined").expect("committed");
    let second = propose(&store, "second", soon());
    stepper.until_due().await;
    drop(stepper);
    let second = second.await.expect("joined");
    assert!(matches!(second, Err(ProposeError::Stopped(_))));

    // The unwritten command was lost with the stepper. The next commands trigger snapshots.
    let (store, stepper) = open();
    assert_eq!(*store.view(), ["first"]);
    let (ended, ()) = tokio::join!(drive(stepper), async {
        for number in 0..8 {
            let command = format!("command {number}");
            let applied = store.propose([0; 16], command.into(), soon()).await;
            applied.expect("committed");
        }
        assert_eq!(store.shutdown().await, Ended::Shutdown);
    });
    assert_eq!(ended, Ended::Shutdown);
    assert!(disk.clone().load().expect("loads").snapshot.is_some());
    let (store, stepper) = open();
    assert_eq!(store.view().len(), 9);
    // Dropping the last handle stops the store.
    let (ended, ()) = tokio::join!(drive(stepper), async { drop(store) });
    assert_eq!(ended, Ended::Shutdown);
}
