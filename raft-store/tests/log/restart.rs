//! Tests of an on-disk log across clean restarts and SIGKILL.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_store::sim::{SeededRng, SimulatedFile};
use raft_store::{
    Change, ClusterId, Compaction, DurableDisk, Ended, Identity, MemberId, OpenError, Options,
    ProposeError, RandomAccessFile as _, Store,
};

use crate::journal::{Journal, RETAINED, blob, command};

const IDENTITY: Identity = Identity {
    cluster: ClusterId([5; 16]),
    member: MemberId([6; 16]),
};

#[expect(clippy::disallowed_methods, reason = "these tests run in real time")]
fn now() -> Instant {
    Instant::now()
}

fn soon() -> Instant {
    now() + Duration::from_secs(20)
}

fn options() -> Options {
    Options {
        compaction: Compaction {
            entries: 60,
            bytes: 1 << 30,
        },
        ..Options::new(now)
    }
}

fn open(directory: &Path) -> Store<Journal> {
    let disk = if DurableDisk::exists(directory) {
        DurableDisk::open(directory)
    } else {
        DurableDisk::create(directory, IDENTITY)
    };
    let disk = disk.expect("opens");
    let member = disk.identity().member;
    Store::open(member, Journal::default(), disk, options()).expect("opens")
}

async fn propose(store: &Store<Journal>, writer: u64, number: u64) {
    let blobs = vec![blob(writer, number)];
    let proposed = store.propose_with([0; 16], command(writer, number), blobs, soon());
    let applied = proposed.await.expect("applied");
    assert_eq!(applied.outcome, Bytes::from(number.to_string()));
}

async fn check_blobs(store: &Store<Journal>) {
    for (writer, count) in store.view().iter() {
        for number in 0..*count {
            let expected = blob(*writer, number);
            let found = store.blob(expected.id, soon()).await.expect("reads");
            let retained = number + RETAINED >= *count;
            assert_eq!(found, retained.then_some(expected.bytes));
        }
    }
}

#[tokio::test]
async fn restart_resumes_the_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut last = 0;
    for run in 0..5u64 {
        let store = open(directory.path());
        assert_eq!(store.view().get(&0).copied(), (run > 0).then_some(run * 50));
        assert!(store.applied() >= last);
        // A membership change must not keep the next start from replaying the whole log.
        let context = Bytes::from(run.to_string());
        let member = IDENTITY.member;
        let changed = store.change(vec![Change::Add { member, context }], soon());
        changed.await.expect("changed");
        for number in run * 50..run * 50 + 50 {
            propose(&store, 0, number).await;
        }
        check_blobs(&store).await;
        last = store.applied();
        // Alternate between a clean shutdown and dropping the handle.
        if run % 2 == 0 {
            assert_eq!(store.shutdown().await, Ended::Shutdown);
        } else {
            let ended = store.ended();
            drop(store);
            ended.await;
        }
    }
}

#[tokio::test]
async fn log_rejects_a_second_open_a_second_create_and_another_member() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path();
    let missing = DurableDisk::open(path).expect_err("nothing there");
    assert!(matches!(missing, OpenError::Missing { .. }), "{missing}");
    let disk = DurableDisk::create(path, IDENTITY).expect("creates");
    let second = DurableDisk::open(path).expect_err("in use");
    assert!(matches!(second, OpenError::InUse { .. }), "{second}");
    let again = DurableDisk::create(path, IDENTITY).expect_err("exists");
    assert!(matches!(again, OpenError::Exists { .. }), "{again}");
    let other = Store::open(MemberId([9; 16]), Journal::default(), disk, options());
    let error = other.expect_err("wrong owner").to_string();
    assert!(error.contains("the log of member 0606"), "{error}");
    let disk = DurableDisk::open(path).expect("free again");
    assert_eq!(disk.identity(), IDENTITY);
}

const CHILD: &str = "RAFT_STORE_TEST_DIRECTORY";
const WRITERS: u64 = 8;

/// Runs in a child process until it is killed, appending commands and printing each acknowledgement.
#[tokio::test]
async fn child_appends_until_it_is_killed() {
    let Ok(directory) = std::env::var(CHILD) else {
        return;
    };
    let store = open(Path::new(&directory));
    let writer = |writer: u64| {
        let store = store.clone();
        async move {
            let mut number = store.view().get(&writer).copied().unwrap_or_default();
            loop {
                propose(&store, writer, number).await;
                let mut out = std::io::stdout().lock();
                writeln!(out, "\nack {writer} {number}").expect("the parent reads");
                out.flush().expect("the parent reads");
                number += 1;
            }
        }
    };
    let writers: Vec<_> = (0..WRITERS)
        .map(|number| Box::pin(writer(number)))
        .collect();
    futures(writers).await;
}

/// Polls all futures in the current task, for ever.
async fn futures<F: Future<Output = ()> + Unpin>(mut futures: Vec<F>) {
    std::future::poll_fn(|context| {
        for future in &mut futures {
            let _ = std::pin::Pin::new(future).poll(context);
        }
        std::task::Poll::<()>::Pending
    })
    .await;
}

/// Kills the child `KILLS` times, 50 by default.
#[tokio::test]
async fn acknowledged_commands_survive_sigkill() {
    let setting = |name| {
        std::env::var(name)
            .ok()
            .and_then(|text| text.parse::<u64>().ok())
    };
    let seed = setting("SEED").unwrap_or(1);
    let mut rng = SeededRng::new(seed);
    let directory = tempfile::tempdir().expect("a directory");
    let acknowledged = Arc::new(Mutex::new(BTreeMap::<u64, u64>::new()));
    let program = std::env::current_exe().expect("this program");
    for kill in 0..setting("KILLS").unwrap_or(50) {
        let mut child = Command::new(&program)
            .args([
                "--exact",
                "restart::child_appends_until_it_is_killed",
                "--nocapture",
            ])
            .env(CHILD, directory.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("starts");
        let output = BufReader::new(child.stdout.take().expect("piped"));
        let recorded = Arc::clone(&acknowledged);
        let reader = std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                let mut words = line.split(' ');
                if words.next() != Some("ack") {
                    continue;
                }
                let mut number = || words.next().and_then(|word| word.parse::<u64>().ok());
                // The last line may be truncated.
                if let (Some(writer), Some(number)) = (number(), number()) {
                    let mut recorded = recorded.lock().expect("not poisoned");
                    let count = recorded.entry(writer).or_default();
                    *count = (*count).max(number + 1);
                }
            }
        });
        std::thread::sleep(Duration::from_millis(rng.below(120)));
        child.kill().expect("SIGKILL");
        child.wait().expect("reaped");
        reader.join().expect("read all");

        // The state machine panics on lost, duplicated or reordered commands.
        let store = open(directory.path());
        let recorded = acknowledged.lock().expect("not poisoned").clone();
        for (writer, count) in recorded {
            let found = store.view().get(&writer).copied().unwrap_or_default();
            assert!(
                found >= count,
                "kill {kill} of seed {seed}: {count} of writer {writer} were acknowledged, {found} found"
            );
        }
        if kill % 10 == 9 {
            check_blobs(&store).await;
        }
        store.shutdown().await;
    }
    let total: u64 = acknowledged.lock().expect("not poisoned").values().sum();
    println!("{total} commands were acknowledged and all are there");
}

/// Checks that a real full disk behaves like the simulated one. `SMALL_DISK` names a file system of a few megabytes.
#[tokio::test]
async fn real_full_disk_rejects_writes_without_data_loss() {
    let Ok(small) = std::env::var("SMALL_DISK") else {
        return;
    };
    let directory = tempfile::tempdir_in(small).expect("a directory");
    let store = open(directory.path());
    let mut number = 0;
    for _ in 0..100 {
        propose(&store, 0, number).await;
        number += 1;
    }
    let filler = directory.path().join("filler");
    let mut file = std::fs::File::create(&filler).expect("free space");
    while file.write_all(&[1; 4096]).is_ok() {}
    let error = loop {
        let blobs = vec![blob(0, number)];
        let deadline = now() + Duration::from_millis(500);
        match store
            .propose_with([0; 16], command(0, number), blobs, deadline)
            .await
        {
            Ok(_) => number += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(error, ProposeError::NoRoom { logged: true });
    let refused = store.propose([0; 16], Bytes::from("0:0"), soon()).await;
    assert_eq!(refused, Err(ProposeError::NoRoom { logged: false }));
    drop(file);
    std::fs::remove_file(filler).expect("removed");
    // The first failed command was appended, and commits now.
    let index = store.applied() + 1;
    store
        .at_least(index, soon())
        .await
        .expect("space was freed");
    number += 1;
    for _ in 0..100 {
        propose(&store, 0, number).await;
        number += 1;
    }
    store.shutdown().await;
    let store = open(directory.path());
    assert_eq!(store.view().get(&0), Some(&number));
    check_blobs(&store).await;
}

/// A proposal waits for the two syncs of one two-phase commit, and for a third only when the file grows.
#[tokio::test]
async fn a_proposal_waits_for_two_syncs() {
    let file = Arc::new(SimulatedFile::new());
    let disk = DurableDisk::create_on(Arc::clone(&file), "test".to_owned(), IDENTITY);
    let disk = disk.expect("creates");
    let store = Store::open(IDENTITY.member, Journal::default(), disk, options()).expect("opens");
    for number in 0..40 {
        let before = file.syncs();
        let length = file.len().expect("known");
        propose(&store, 1, number).await;
        let grew = file.len().expect("known") > length;
        assert_eq!(
            file.syncs() - before,
            2 + u64::from(grew),
            "proposal {number}"
        );
    }
    store.shutdown().await;
}
